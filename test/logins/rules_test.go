package logins

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// dice draws the judge's inputs.
type dice struct{ *rand.Rand }

func (d dice) chance(percent int) bool { return d.IntN(100) < percent }

// pick returns one of the choices. A choice that is given twice is twice as likely.
func pick[T any](d dice, choices ...T) T { return choices[d.IntN(len(choices))] }

// list returns a field of pg_hba.conf with one entry or several.
func (d dice) list(choices ...string) string {
	entries := []string{pick(d, choices...)}
	for d.chance(20) {
		entries = append(entries, pick(d, choices...))
	}
	return strings.Join(entries, ",")
}

// rules are the files of one server, by their names.
type rules map[string]string

// drawRules draws valid files for a major version of PostgreSQL.
func drawRules(d dice, major int) rules {
	lines := d.linesForSidecar()
	for range 4 + d.IntN(10) {
		at := len(lines)
		if d.chance(8) {
			at = d.IntN(len(lines) + 1)
		}
		lines = slices.Insert(lines, at, d.line())
	}
	if d.chance(30) {
		lines = slices.Insert(lines, d.IntN(len(lines)+1), "host all postgres all reject")
	}
	if d.chance(70) {
		lines = append(lines, "hostssl replication all "+d.address()+" "+scram, "hostssl all all 10.0.0.0/8 "+scram)
	}
	if d.chance(10) {
		d.Shuffle(len(lines), func(i, j int) { lines[i], lines[j] = lines[j], lines[i] })
	}
	files := rules{
		"roles.list":     d.list("alice", `"Carol Smith"`, "+team", "dora", "backup") + "\n# a comment\n" + pick(d, "svc", "paul", "@more.list") + "\n",
		"more.list":      d.list("bob", "erin", "billing", "postgres") + "\n",
		"databases.list": d.list("app", "staff", "postgres", "sameuser", "replication") + "\n",
		"pg_ident.conf":  d.maps(),
	}
	if from := d.IntN(len(lines)); major >= 16 && d.chance(30) {
		to := from + 1 + d.IntN(len(lines)-from)
		files["included.conf"] = strings.Join(lines[from:to], "\n") + "\n"
		lines = slices.Replace(lines, from, to, "include_if_exists missing.conf", "include included.conf")
	}
	files["pg_hba.conf"] = ownLine + "\n" + strings.Join(lines, "\n") + "\n"
	return files
}

// linesForSidecar returns lines that the sidecar's own connections meet.
func (d dice) linesForSidecar() []string {
	loopback := func(kind string) []string {
		return []string{kind + " all all 127.0.0.1/32 " + scram, kind + " replication all 127.0.0.1/32 " + scram}
	}
	switch n := d.IntN(100); {
	case n < 65: // as the manual asks for each method
		return append([]string{
			"local all,replication svc,billing peer map=sidecar",
			"local all dora,erin ldap " + ldapOptions[0],
			"local all paul,veteran password",
		}, loopback(pick(d, "host", "host", "hostssl"))...)
	case n < 75: // Debian's default
		return append([]string{"local all all peer", "local replication all peer"}, loopback("host")...)
	case n < 88: // every TCP connection needs TLS
		return append([]string{"local all all peer"}, loopback("hostssl")...)
	case n < 94:
		return []string{"local all,replication all " + pick(d, trust, scram, "md5", "peer map=sidecar")}
	}
	return []string{"host all,replication all samehost " + pick(d, trust, "md5", cleartext, "ldap "+ldapOptions[1])}
}

func (d dice) line() string {
	kind := pick(d, "host", "host", "host", "host", "hostssl", "hostssl", "hostssl", "hostssl", "hostssl", "hostssl", "hostnossl", "hostnogssenc", "hostgssenc", "local")
	databases := d.list("all", "all", "all", "all", "all", "all", "app", "app", "app", "app", "postgres", "staff", "replication", "replication", "sameuser", "samerole", "samegroup",
		"@databases.list", `"app"`, "APP", "/^(app|staff)$")
	users := d.list("all", "all", "all", "+staff", "+team", "+nobody", "@roles.list", "/^[a-d]", `"Carol Smith"`, "Alice", "postgres", "backup")
	method := pick(d, scram, scram, scram, scram, "md5", "reject", "reject", trust, cleartext, ldap, cert, "gss", "ident")
	if d.chance(50) { // the roles of one method, with that method
		users, method = pick(d, "dora", "erin", "dora,erin"), ldap
		if n := d.IntN(10); n < 4 {
			users, method = pick(d, "svc", "billing", "svc,billing"), cert
		} else if n < 6 {
			users, method = "paul,veteran", cleartext
		}
	}
	if d.chance(2) {
		databases = pick(d, `"all"`, `"replication"`, `"sameuser",app`)
	} else if d.chance(2) {
		users = pick(d, `"all"`, `"+staff"`)
	}
	if kind == "local" {
		return fmt.Sprintf("local %s %s %s", databases, users, pick(d, "peer", "reject", trust, scram, cleartext))
	}
	var options string
	switch {
	case method == ldap:
		options = " " + pick(d, ldapOptions[0], ldapOptions[0], pick(d, ldapOptions...))
	case method == cert:
		kind, options = "hostssl", pick(d, "", "", "", " map=people", " map=people", " map=missing", " map=people clientname=DN")
	}
	if kind == "hostssl" && method != cert && d.chance(20) {
		options += pick(d, " clientcert=verify-ca", " clientcert=verify-full")
	}
	return fmt.Sprintf("%s %s %s %s %s%s%s", kind, databases, users, d.address(), method, options, pick(d, "", "", "", `  # not "all" of them`))
}

func (d dice) address() string {
	if d.chance(55) {
		return pick(d, "all", "all", "0.0.0.0/0", "10.0.0.0/8", "10.8.0.0/16")
	}
	return pick(d, "10.8.0.2/32", "10.8.0.77/24", "10.20.0.0 255.255.0.0", "10.0.0.5 255.0.0.255", "10.30.0.1/32", "10.16.0.0/12",
		"::/0", "fd00:8::/64", "fd00:20::5 ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff", "::ffff:10.8.0.0/112", "127.0.0.1/32", "::1/128",
		"samehost", "samenet", "localhost", "app1.corp.example", ".corp.example", "pay.branch.EXAMPLE", ".example", "corp.example")
}

// maps returns a pg_ident.conf.
func (d dice) maps() string {
	lines := []string{"sidecar postgres svc", "sidecar postgres billing"}
	for range 1 + d.IntN(4) {
		lines = append(lines, "people "+pick(d, `/^(.*)\.corp\.example$ \1`, `/^(.*)\.corp\.example$ \1`, "svc svc", "svc.corp.example svc", "admin billing", "admin all",
			"admin +team", "admin /^s", `admin "all"`, `/^ADMIN$ svc`, `/corp svc`, `/^(.)vc$ \1vc`, `/^admin$ \1`, `"CN=svc,O=Corp" svc`))
	}
	return strings.Join(lines, "\n") + "\n"
}

func (r rules) String() string {
	var text strings.Builder
	for _, name := range []string{"pg_hba.conf", "included.conf", "pg_ident.conf", "roles.list", "more.list", "databases.list"} {
		for n, line := range strings.Split(r[name], "\n") {
			if line != "" {
				fmt.Fprintf(&text, "\t%s:%d: %s\n", name, n+1, line)
			}
		}
	}
	return text.String()
}

// place is a line of one of the files.
type place struct {
	file string
	line int
}

func (r rules) at(p place) string {
	if lines := strings.Split(r[p.file], "\n"); p.line >= 1 && p.line <= len(lines) {
		return lines[p.line-1]
	}
	return ""
}
