package profile

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/checks/profile/profilepb"
	"quorate/sidecar/status/health"
)

// rulesMax bounds the rules of one file, so that a profile fits into a message. Later ones are not compared.
const rulesMax = 5000

// invalidLine stands for a line that the server cannot read. The server's error could quote a secret.
const invalidLine = "a line with an error"

// publicOptions are the options of pg_hba.conf that cannot hold a secret. Of the others only the name is kept.
var publicOptions = strings.Fields(`clientcert clientname delegate_ident_mapping include_realm issuer krb_realm ldapbasedn ldapport ldapprefix
	ldapscheme ldapsearchattribute ldapsearchfilter ldapserver ldapsuffix ldaptls map pamservice radiusports radiusservers scope validator`)

// readHBA returns the rules of pg_hba.conf. own are the addresses of this machine's interfaces.
func readHBA(ctx context.Context, conn *pgx.Conn, own []net.Addr) ([]*profilepb.Rule, error) {
	rows, err := conn.Query(ctx, `SELECT type IS NULL, concat_ws(' ', type, array_to_string(database, ','), array_to_string(user_name, ',')),
		coalesce(address, ''), coalesce(netmask, ''), coalesce(auth_method, ''), coalesce(options, '{}') FROM pg_hba_file_rules LIMIT $1`, rulesMax)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) (*profilepb.Rule, error) {
		var invalid bool
		var who, address, netmask, method string
		var options []string
		if err := row.Scan(&invalid, &who, &address, &netmask, &method, &options); err != nil || invalid {
			return &profilepb.Rule{Text: invalidLine}, err
		}
		for _, option := range options {
			if name, _, _ := strings.Cut(option, "="); !slices.Contains(publicOptions, name) {
				option = name + "=…"
			}
			method += " " + option
		}
		with := func(address string) string { return strings.TrimSpace(who+" "+address) + " " + method }
		network := networkOf(address, netmask)
		if network == nil { // a local rule, a keyword or a host name
			return &profilepb.Rule{Text: with(address)}, nil
		}
		rule := &profilepb.Rule{Text: with(network.String())}
		if keyword := ownAs(network, own); keyword != "" {
			rule.Portable = with(keyword)
		}
		return rule, nil
	})
}

// networkOf returns the range of addresses that a rule names; nil if it names none.
func networkOf(address, netmask string) *net.IPNet {
	ip, mask := net.ParseIP(address), net.ParseIP(netmask)
	switch {
	case ip == nil || mask == nil:
		return nil
	case !strings.Contains(netmask, ":"):
		ip, mask = ip.To4(), mask.To4()
	}
	return &net.IPNet{IP: ip.Mask(net.IPMask(mask)), Mask: net.IPMask(mask)}
}

// ownAs returns the keyword of pg_hba.conf for a range that is an address of this machine, or the network
// of one of its interfaces. It is empty for any other range.
func ownAs(network *net.IPNet, own []net.Addr) string {
	ones, bits := network.Mask.Size()
	for _, a := range own {
		in, ok := a.(*net.IPNet)
		if !ok || in.IP.IsLoopback() || !network.Contains(in.IP) {
			continue
		}
		switch size, all := in.Mask.Size(); {
		case ones == bits:
			return "samehost"
		case bits-ones == all-size:
			return "samenet"
		}
	}
	return ""
}

func readIdent(ctx context.Context, conn *pgx.Conn) ([]*profilepb.Rule, error) {
	rows, err := conn.Query(ctx, `SELECT CASE WHEN error IS NULL THEN concat_ws(' ', map_name, sys_name, pg_username) ELSE $2 END
		FROM pg_ident_file_mappings LIMIT $1`, rulesMax, invalidLine)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) (*profilepb.Rule, error) {
		rule := &profilepb.Rule{}
		return rule, row.Scan(&rule.Text)
	})
}

// compareRules names the first rule of a file that differs. The order counts, because the first match decides.
// Only the fix quotes the rule: every role can read the text in quorate.regions, and PostgreSQL shows rules only to superusers.
func (c comparison) compareRules(file string, here, there []*profilepb.Rule) health.Problem {
	if c.intended(file) {
		return health.Problem{}
	}
	i := 0
	for i < len(here) && i < len(there) && sameRule(here[i], there[i]) {
		i++
	}
	if i == len(here) && i == len(there) {
		return health.Problem{}
	}
	if slices.ContainsFunc(there, func(r *profilepb.Rule) bool { return r.GetText() == invalidLine }) { // nobody should copy that file
		return health.Of(fmt.Sprintf("%s differs from that of the leader %s, which has %s", file, c.leader, invalidLine),
			fmt.Sprintf("SELECT pg_reload_conf(); -- in region %s, after you have corrected its %s", c.leader, file))
	}
	show := func(rules []*profilepb.Rule) string {
		if i == len(rules) {
			return "missing"
		}
		return `"` + rules[i].GetText() + `"`
	}
	return health.Of(fmt.Sprintf("%s differs from that of the leader %s in rule %d, which paxosctl doctor shows: use the same rules, or list %[1]s in %[4]s",
		file, c.leader, i+1, intendedKey),
		fmt.Sprintf("SELECT pg_reload_conf(); -- after you have copied the rules of %s from region %s: rule %d is %s here and %s there",
			file, c.leader, i+1, show(here), show(there)))
}

func sameRule(a, b *profilepb.Rule) bool {
	return a.GetText() == b.GetText() || a.GetPortable() != "" && a.GetPortable() == b.GetPortable()
}
