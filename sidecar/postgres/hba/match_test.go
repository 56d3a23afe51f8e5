package hba

import (
	"errors"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// world has the role ann in the group staff, and a machine at 10.1.0.5/24.
type world struct{}

func (world) IsMember(role, group string) (bool, error) {
	return role == group || role == "ann" && group == "staff", nil
}

func (world) Match(pattern, text string) (matches bool, first *string, _ error) {
	found := regexp.MustCompile(pattern).FindStringSubmatch(text)
	if len(found) > 1 {
		first = &found[1]
	}
	return found != nil, first, nil
}

func (world) HostName(a netip.Addr) (string, error) {
	switch a.String() {
	case "10.9.0.7":
		return "App.example.com", nil
	case "10.9.0.66":
		return "", errors.New("the resolver does not answer")
	case "10.9.0.67":
		return "", ErrSlowResolver
	}
	return "", nil
}

func (world) Interfaces() ([]netip.Prefix, error) {
	return []netip.Prefix{netip.MustParsePrefix("10.1.0.5/24")}, nil
}

// rulesOf takes lines of five fields, separated by semicolons. The Place of each is its number.
func rulesOf(text string) *Rules {
	r := &Rules{Patterns: true}
	for i, line := range strings.Split(text, ";") {
		f := strings.Fields(strings.ReplaceAll(line, `"`, ""))
		l := Line{Place: strconv.Itoa(i + 1), Type: f[0], Databases: strings.Split(f[1], ","), Roles: strings.Split(f[2], ","), Method: Method(f[len(f)-1])}
		if len(f) == 5 {
			l.Host = f[3]
		}
		if network, err := netip.ParsePrefix(l.Host); err == nil {
			l.Host, l.Network = "", network.Addr()
			l.Mask, _ = netip.AddrFromSlice(net.CIDRMask(network.Bits(), network.Addr().BitLen()))
		}
		if parts := strings.Split(line, `"`); len(parts) > 1 {
			l.Quoted = parts[1:2]
		}
		r.Lines = append(r.Lines, l)
	}
	return r
}

func TestFirst(t *testing.T) {
	const none, undecided = "none", "undecided"
	for _, tc := range []struct{ name, lines, client, want string }{
		{"the first match decides", "host all bob all reject; host all all all md5; host all ann all reject", "10.9.0.7 ann app", "2"},
		{"another network", "host all all 10.20.0.0/24 md5", "10.9.0.7 ann app", none},
		{"bits beyond the mask do not count", "host all all 10.9.0.200/24 md5", "10.9.0.7 ann app", "1"},
		{"IPv4 is not in ::/0", "host all all ::/0 md5; host all all ::ffff:10.9.0.7/128 md5; host all all 0.0.0.0/0 md5", "::ffff:10.9.0.7 ann app", "3"},
		{"IPv6 is not in 0.0.0.0/0", "host all all 0.0.0.0/0 md5; host all all fe80::/64 md5", "fe80::1%eth0 ann app", "2"},
		{"the socket", "host all all all md5; local all all peer", "socket ann app", "2"},
		{"without TLS", "local all all peer; hostssl all all all md5; hostgssenc all all all md5; hostnossl all all all md5", "10.9.0.7 ann app", "4"},
		{"with TLS", "hostnossl all all all md5; hostssl all all all md5", "10.9.0.7 ann app tls", "2"},
		{"hostnogssenc", "hostnogssenc all all all md5", "10.9.0.7 ann app tls", "1"},
		{"all is not physical replication", "host all,app,sameuser,/. all all md5; host replication all all md5", "10.9.0.7 app app physical", "2"},
		{"replication is no database", "host replication all all md5", "10.9.0.7 ann replication", none},
		{"sameuser", "host sameuser all all md5", "10.9.0.7 ann ann", "1"},
		{"samerole", "host sameuser all all md5; host samerole all all md5", "10.9.0.7 ann staff", "2"},
		{"groups", "host all staff,+other all md5; host all +staff all md5", "10.9.0.7 ann app", "2"},
		{"a keyword of another field is a name", "host +staff all all md5; host all sameuser all md5; host all replication all md5", "10.9.0.7 replication app", "3"},
		{"patterns", "host all /^b all md5; host /p$ /^a all md5", "10.9.0.7 ann app", "2"},
		{"samehost", "host all all samehost md5; host all all samenet md5", "10.1.0.9 ann app", "2"},
		{"the machine itself", "host all all samehost md5", "10.1.0.5 ann app", "1"},
		{"a domain", "host all all example.com md5; host all all .ample.com md5; host all all .EXAMPLE.com md5", "10.9.0.7 ann app", "3"},
		{"an address without a name", "host all all .example.com reject", "10.9.0.8 ann app", none},
		{"a failed lookup passes a line that admits", "host all all .example.com md5; host all all all cert", "10.9.0.66 ann app", "2"},
		{"and no rejection", "host all all .example.com reject; host all all all md5", "10.9.0.66 ann app", undecided},
		{"a slow lookup passes a line with the same demands", "host all all .example.com md5; host all all all scram-sha-256", "10.9.0.67 ann app", "2"},
		{"and none with others", "host all all .example.com cert; host all all all md5", "10.9.0.67 ann app", undecided},
		{"nor a rejection", "host all all .example.com reject; host all all all md5", "10.9.0.67 ann app", undecided},
		{"a slow lookup does not matter to another role", "host all bob .example.com cert; host all all all md5", "10.9.0.67 ann app", "2"},
		{"an empty address", `host all all "" md5`, "10.9.0.7 ann app", none},
		{"quotes that matter", `host "all" ann all reject; host all all all md5`, "10.9.0.7 ann app", undecided},
		{"quotes for another role", `host "all" bob all reject; host all all all md5`, "10.9.0.7 ann app", "2"},
		{"quotes beside a match", `host "replication",app ann all md5`, "10.9.0.7 ann app", "1"},
		{"a quoted group", `host app "+staff" all md5`, "10.9.0.7 ann app", undecided},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := strings.Fields(tc.client)
			c := Client{Role: f[1], Database: f[2], TLS: slices.Contains(f, "tls"), Physical: slices.Contains(f, "physical")}
			c.Address, _ = netip.ParseAddr(f[0])
			got := none
			if line, err := rulesOf(tc.lines).First(c, world{}); err != nil {
				got = undecided
			} else if line != nil {
				got = line.Place
			}
			if got != tc.want {
				t.Errorf("got %s, want %s", got, tc.want)
			}
		})
	}
}

func TestBeforePatternsASlashIsPartOfAName(t *testing.T) {
	r := rulesOf("host all /^a all md5")
	r.Patterns = false
	for role, want := range map[string]bool{"ann": false, "/^a": true} {
		if line, err := r.First(Client{Address: Loopback, Role: role}, world{}); err != nil || (line != nil) != want {
			t.Errorf("%s: %v, %v", role, line, err)
		}
	}
}

func TestMaps(t *testing.T) {
	for _, tc := range []struct {
		name, lines, holder, role string
		old, want                 bool
	}{
		{name: "names", lines: "other a ann; m b ann; m a ann", holder: "a", role: "ann", want: true},
		{name: "another map", lines: "other a ann", holder: "a", role: "ann"},
		{name: "equal names need a line too", lines: "m a ann", holder: "ann", role: "ann"},
		{name: "a reference", lines: `m /^(.*)@x$ app_\1`, holder: "ann@x", role: "app_ann", want: true},
		{name: "what it gives is no keyword", lines: `m /^(.*)$ \1`, holder: "all", role: "ann"},
		{name: "a reference to nothing ends the search", lines: `m /^a \1; m a ann`, holder: "a", role: "ann"},
		{name: "all", lines: "m a all", holder: "a", role: "ann", want: true},
		{name: "all before 16", lines: "m a all", holder: "a", role: "ann", old: true},
		{name: "a group", lines: "m /^a +staff", holder: "a", role: "ann", want: true},
		{name: "a pattern of roles", lines: "m a /^an", holder: "a", role: "ann", want: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			r := &Rules{Patterns: !tc.old}
			for line := range strings.SplitSeq(tc.lines, ";") {
				f := strings.Fields(line)
				r.Mappings = append(r.Mappings, Mapping{Map: f[0], System: f[1], Role: f[2]})
			}
			if got, err := r.Maps("m", tc.holder, tc.role, world{}); got != tc.want || err != nil {
				t.Errorf("got %t, %v", got, err)
			}
		})
	}
}

func TestAdmitsOthers(t *testing.T) {
	for lines, want := range map[string]bool{
		"local all all peer; host all all 127.0.0.1/32 md5; host all all ::1/128 md5; host all all samehost md5": false,
		"hostssl app shop 10.9.0.0/24 scram-sha-256":                                                             true,
		"host replication all 10.9.0.0/24 md5":                                                                   false,
		`host all all "" md5`:                                                                                    false,
		"host all all all gss":                                                                                   false,
		"host all all 10.0.0.0/8 reject; hostssl all all 10.9.0.0/24 md5":                                        false,
		"hostnossl all all all reject; host all postgres all reject; host all all 0.0.0.0/0 cert":                true,
	} {
		if got := rulesOf(lines).AdmitsOthers(); got != want {
			t.Errorf("%s: got %t", lines, got)
		}
	}
}
