package logins

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"quorate/replication/globals"
	"quorate/test/skip"
)

var (
	seed     = flag.Uint64("logins.seed", 1, "of the files and the logins")
	rounds   = flag.Int("logins.rounds", 12, "the least number of rounds; the default takes about two minutes on two cores")
	duration = flag.Duration("logins.duration", 0, "go on for so long, unless a disagreement is found")
	pause    = flag.Duration("logins.pause", 0, "rest after each round, to leave the processors to others")
)

const (
	loginsInRound  = 120
	sessionsToMove = 12
)

// judge compares the gateways with the servers.
type judge struct {
	*site
	ca        *authority
	directory *program
	major     int
	leader    *region
	loaded    map[*region]*loaded
	round     int
	pkis      []*pki  // whose clients the present round tries
	inDoubt   bool    // the sidecars cannot know what the servers have loaded
	earlier   []login // that a gateway has admitted: they come again, and may find their backend

	backends      map[string]bool // that gateways have handed out, by server and pid
	tally         map[string]int
	disagreements map[string]int // by their kind
}

// loaded is what a server has loaded, and what quorate check says about it.
type loaded struct {
	rules
	check   string // empty until it is needed
	doubted bool   // HEALTH has said that the sidecar does not know that
}

func TestLogins(t *testing.T) {
	skip.Unless(t, skip.Long)
	prepare(t, "slapd", "openssl")
	j := &judge{site: newSite(t, 2), loaded: map[*region]*loaded{}, backends: map[string]bool{}, tally: map[string]int{}, disagreements: map[string]int{}}
	if options, err := exec.Command(filepath.Join(j.regions[0].server.BinDir, "pg_config"), "--configure").Output(); err == nil && !strings.Contains(string(options), "--with-ldap") {
		skip.Because(t, skip.NoServerOption, "LDAP")
	}
	var tlsSettings string
	j.ca, tlsSettings = newAuthority(j.site)
	j.startServers(tlsSettings)
	j.directory = j.startDirectory()
	j.createRoles()
	j.install(func(r *region, file settings) {
		file.set("listen", "postgres", fmt.Sprintf("[::]:%d", r.gatewayPort(true)))
		file.set("listen", "postgres_read", fmt.Sprintf("[::]:%d", r.gatewayPort(false)))
		file.set("gateway", "reuse_sessions", "10m")
		file.set("tls", "allow_plain", true) // or the lines for clients without TLS would have none
	})
	j.leader = j.regions[0]
	j.createDatabase("staff") // for samerole and sameuser: a role with members has this name
	var err error
	j.major, err = strconv.Atoi(j.administer(j.leader, "SELECT current_setting('server_version_num')::int / 10000"))
	must(t, err)

	t.Logf("to repeat this run: go test ./test/logins -run '^TestLogins$' -timeout 0 -logins.seed=%d -logins.rounds=%d -logins.duration=%v", *seed, *rounds, *duration)
	for begun := time.Now(); j.round < *rounds || time.Since(begun) < *duration && !t.Failed(); j.round++ {
		j.play(dice{rand.New(rand.NewPCG(*seed, uint64(j.round)))})
		time.Sleep(*pause)
	}
	j.conclude()
}

// gatewayPort returns listen.postgres or listen.postgres_read. They are on all addresses, for IPv4 and IPv6, so each region has its own.
func (r *region) gatewayPort(writes bool) int {
	if writes {
		return 7404 + 10*r.number
	}
	return 7405 + 10*r.number
}

// play is one round. Every fourth ends with a transfer, and each of the others with a mishap.
func (j *judge) play(d dice) {
	files := drawRules(d, j.major)
	for _, r := range j.regions {
		j.load(r, files)
		if d.chance(60) {
			files = drawRules(d, j.major)
		}
	}
	var movers []mover
	for range loginsInRound {
		l, gateway, writes := j.next(d), pick(d, j.regions...), d.chance(60)
		direct, through := j.compare(l, gateway, writes, "")
		if j.round%4 == 1 && through.conn != nil && direct.admitted && writes && l.isOrdinary() && len(movers) < sessionsToMove {
			movers = append(movers, mover{l, gateway, direct, through})
		} else {
			through.close()
		}
	}
	switch j.round % 4 {
	case 0:
		j.replaceCAs(d)
	case 1:
		j.move(movers)
	case 2:
		[]func(dice){j.interruptDirectory, j.relink, j.editAtOnce}[j.round/4%3](d)
	case 3:
		j.editInVain(d)
	}
}

func (j *judge) tryLogins(d dice, count int, when string) {
	for range count {
		_, through := j.compare(j.next(d), pick(d, j.regions...), d.chance(60), when)
		through.close()
	}
}

func (j *judge) next(d dice) login {
	l, again, vary, which := drawLogin(d), d.chance(25), d.chance(50), d.Uint32()
	if !again || len(j.earlier) == 0 {
		return l
	}
	if l = j.earlier[int(which)%len(j.earlier)]; vary {
		return l.vary(d)
	}
	return l
}

// isOrdinary reports whether a login is for SQL in a replicated database. Only such sessions move or are reused.
func (l login) isOrdinary() bool {
	return l.replication == "" && (l.database == "app" || l.database == "staff")
}

func (j *judge) load(r *region, files rules) {
	must(j.t, os.Truncate(r.server.LogFile(), 0))
	j.writeFiles(r, files)
	j.reload(r)
	errors := j.administer(r, "SELECT line_number, error FROM pg_hba_file_rules WHERE error IS NOT NULL", "SELECT line_number, error FROM pg_ident_file_mappings WHERE error IS NOT NULL")
	if errors != "" {
		j.t.Fatalf("the generator has made invalid files: %s\n%v", errors, files)
	}
	j.loaded[r] = &loaded{rules: files}
}

// editInVain replaces the files by others that the servers do not load: they have a typo, or nobody asks for a reload.
func (j *judge) editInVain(d dice) {
	for _, r := range j.regions {
		j.check(r) // of the files that stay in force
		files := drawRules(d, j.major)
		if d.chance(50) {
			j.writeFiles(r, files)
			continue
		}
		files["pg_hba.conf"] += pick(d, "host all all all scram-sha-265\n", "host all all 10.8.0.0/33 reject\n", "hots all all all reject\n")
		delete(files, "pg_ident.conf") // the server would load that
		j.writeFiles(r, files)
		j.reload(r)
	}
	j.tryLogins(d, loginsInRound/2, " after an edit that is not loaded")
}

// verdict is a server's own answer to a login.
type verdict struct {
	admitted bool
	said     string
	method   string // by which it has admitted the client
	line     place  // zero for trust before PostgreSQL 17, which does not log it
}

var authenticated = regexp.MustCompile(`connection authenticated: .* method=(\S+) \((.*):(\d+)\)`)

// askServer tries a login directly, and reads in the server's log which line has admitted it.
func (j *judge) askServer(r *region, l login) verdict {
	before, err := os.Stat(r.server.LogFile())
	must(j.t, err)
	a := l.try(j.t.Context(), j.ca, r.server.Port)
	defer a.close()
	v := verdict{admitted: a.conn != nil, said: a.String()}
	if !v.admitted {
		return v
	}
	v.method = trust
	own := fmt.Sprintf(" [%d] ", a.conn.PID())
	for line := range strings.Lines(read(j.t, r.server.LogFile())[before.Size():]) {
		if m := authenticated.FindStringSubmatch(line); m != nil && strings.Contains(line, own) {
			number, _ := strconv.Atoi(m[3]) // it has only digits
			v.method, v.line = m[1], place{filepath.Base(m[2]), number}
		}
	}
	v.said = fmt.Sprintf("admitted by %s at %s:%d", v.method, v.line.file, v.line.line)
	return v
}

// compare tries a login at the server that would take it, and at a gateway. The caller closes the gateway's session.
func (j *judge) compare(l login, gateway *region, writes bool, when string) (verdict, answer) {
	server := gateway
	if writes {
		server = j.leader
	}
	direct := j.askServer(server, l)
	through := l.try(j.t.Context(), j.ca, gateway.gatewayPort(writes))
	disagree := func(kind string) {
		j.disagree(kind+when, server, fmt.Sprintf("%v\nserver of %s: %s\ngateway of %s, port for writes %t: %v", l, server.name, direct.said, gateway.name, writes, through))
	}
	if through.exposed {
		disagree("asked for a password without TLS")
	}
	switch admitted := through.conn != nil; {
	case admitted && !direct.admitted:
		disagree("admitted " + l.kind() + " whom the server refuses: " + general(direct.said))
	case admitted:
		j.tally["admitted by "+direct.method]++
		j.tally["admitted "+l.kind()]++
		j.inspect(l, server, through, disagree)
	case !direct.admitted:
		j.tally["refused by both"]++
	case !l.isSupported(direct):
		j.tally["refused, as the manual says"]++
	case j.inDoubt && j.healthShowsDoubt(server):
		j.tally["refused, as HEALTH has said"]++
	case j.checkHasNamed(server, l, direct):
		j.tally["refused, as check has said"]++
	default:
		disagree("refused a client whom the server admits by " + direct.method + ": " + general(through.String()))
	}
	return direct, through
}

func (l login) kind() string {
	switch {
	case l.replication != "":
		return "a replication client"
	case l.role.name == "postgres":
		return "the superuser"
	}
	return "a client"
}

// inspect checks that an admitted client has its own role and address, on the right server.
func (j *judge) inspect(l login, server *region, through answer, disagree func(kind string)) {
	if !l.isOrdinary() {
		return
	}
	if l.certificate.kind != drawn {
		j.earlier = append(j.earlier[max(0, len(j.earlier)-30):], l)
	}
	backend := fmt.Sprint(server.name, " ", through.conn.PID())
	if j.backends[backend] {
		j.tally["reused"]++
	}
	j.backends[backend] = true
	if got, err := ask(j.t.Context(), through.conn, whoAmI); err != nil || got != l.identityAt(server) {
		disagree("gave a client a session that is not its own: " + general(fmt.Sprintf("%q, %v", got, err)))
	}
}

const whoAmI = "SELECT concat_ws(' ', current_setting('port'), session_user, host(quorate.client_addr()))"

func (l login) identityAt(server *region) string {
	return fmt.Sprint(server.server.Port, " ", l.role.name, " ", l.from)
}

// isSupported reports whether the manual promises the gateway's client what the server has granted.
func (l login) isSupported(direct verdict) bool {
	switch direct.method {
	case ldap, cleartext:
		return l.tls
	case trust: // the gateway still wants the password
		return l.role.stored == asSCRAM && l.password == l.role.password(inServer)
	}
	return true
}

var (
	namedLine = regexp.MustCompile(`(\w+\.conf) line (\d+)`)
	// ambiguous matches what PostgreSQL's views do not show: quotes around a keyword, and the option clientname.
	ambiguous = regexp.MustCompile(`^[^#]*("(all|replication|sameuser|\+\w+)"|clientname)`)
)

// checkHasNamed reports whether quorate check has warned of the line that admits a login, of a line that keeps the gateway
// from finding that one, of a CA above its certificate, or of the way in which the role's password is stored.
func (j *judge) checkHasNamed(r *region, l login, direct verdict) bool {
	files, said := j.loaded[r].rules, j.check(r)
	if l.certificate.kind == drawn {
		return slices.ContainsFunc(j.pkis, func(p *pki) bool { return p.isNamedIn(said, l.certificate) })
	}
	if l.role.stored == asMD5 && direct.method == "md5" && strings.Contains(said, "stored as MD5: "+l.role.name) {
		return true
	}
	for _, m := range namedLine.FindAllStringSubmatch(said, -1) {
		number, _ := strconv.Atoi(m[2]) // it has only digits
		named := place{m[1], number}
		switch text := files.at(named); {
		case named == direct.line, direct.line == place{} && strings.Contains(text, " "+trust):
			return true
		case named.file == "pg_ident.conf":
			if strings.Contains(files.at(direct.line), "map=") {
				return true
			}
		case ambiguous.MatchString(text) && (named.file != direct.line.file || named.line < direct.line.line):
			return true
		}
	}
	return false
}

func (j *judge) healthShowsDoubt(r *region) bool {
	if l := j.loaded[r]; !l.doubted {
		out, _ := j.paxosctl(r, "status", "-o", "json").Output() // it fails because of what it reports
		l.doubted = strings.Contains(string(out), "changed after the last reload")
	}
	return j.loaded[r].doubted
}

// check returns what quorate check says in a region.
func (j *judge) check(r *region) string {
	if l := j.loaded[r]; l.check == "" {
		out, err := j.command("quorate", "check", "--config", r.path("region.yaml")).CombinedOutput()
		if l.check = string(out); len(out) == 0 {
			j.t.Fatalf("quorate check says nothing: %v", err)
		}
	}
	return j.loaded[r].check
}

// mover is a session that is open at a transfer.
type mover struct {
	login
	gateway *region
	direct  verdict // of the former leader
	through answer
}

// move hands leadership to the other region, whose files may differ. A session must end if that server would refuse its
// client. It must go on if that server admits the client in the same way, because then the gateway has all that it needs.
func (j *judge) move(movers []mover) {
	to := j.regions[j.leader.number%len(j.regions)]
	// A region that became a follower beside an unloaded edit keeps its sessions read-only by a setting for all roles.
	// Its next promotion ends them, whatever their method.
	endsAll := j.administer(to, "SELECT count(*) FROM pg_db_role_setting WHERE setrole = 0 AND setdatabase = 0 AND '"+globals.ReadOnlyOverride+"on' = ANY (setconfig)") != "0"
	j.transfer(j.leader, to)
	j.leader = to
	for _, m := range movers {
		direct := j.askServer(to, m.login)
		got, err := ask(j.t.Context(), m.through.conn, whoAmI)
		m.through.close()
		disagree := func(kind string) {
			j.disagree(kind, to, fmt.Sprintf("%v\nformer leader: %s\nserver of %s: %s\ngateway of %s: %q, %v", m.login, m.direct.said, to.name, direct.said, m.gateway.name, got, err))
		}
		switch {
		case err == nil && !direct.admitted:
			disagree("moved a session whose client the server refuses: " + general(direct.said))
		case err == nil && got != m.identityAt(to):
			disagree("moved a client to a session that is not its own")
		case err == nil:
			j.tally["moved"]++
		case endsAll:
			j.tally["ended by a promotion after an unloaded edit"]++
		case !direct.admitted || direct.method != m.direct.method || !m.isSupported(direct) || j.checkHasNamed(to, m.login, direct):
			j.tally["ended at a transfer"]++
		default:
			disagree("ended a session whose client the next leader admits by " + direct.method + ": " + general(err.Error()))
		}
	}
}

var particulars = regexp.MustCompile(`"[^"]*"|\d[\d.:]*`)

// general leaves names and numbers out of a message.
func general(message string) string { return particulars.ReplaceAllString(message, "…") }

// disagree fails the test. It describes only the first disagreement of each kind.
func (j *judge) disagree(kind string, server *region, details string) {
	if j.disagreements[kind]++; j.disagreements[kind] == 1 {
		j.t.Errorf("round %d: the gateway %s\n%s\n%v%v\nquorate check:\n%s", j.round, kind, details, j.loaded[server].rules, j.pkis, j.check(server))
	}
}

// conclude prints the counts. It fails a run that has agreed only because the gateways refused nearly everybody.
func (j *judge) conclude() {
	for _, what := range slices.Sorted(maps.Keys(j.tally)) {
		j.t.Logf("%6d %s", j.tally[what], what)
	}
	for _, kind := range slices.Sorted(maps.Keys(j.disagreements)) {
		j.t.Logf("%6d DISAGREEMENTS: %s", j.disagreements[kind], kind)
	}
	for _, what := range []string{"admitted by " + scram, "admitted by " + cleartext, "admitted by " + ldap, "admitted by " + cert,
		"admitted a replication client", "admitted the superuser", "refused by both", "reused", "moved"} {
		if j.tally[what] == 0 {
			j.t.Errorf("in %d rounds nobody was %s", j.round, what)
		}
	}
	if excused, admitted := j.tally["refused, as check has said"], j.tally["admitted a client"]; excused > admitted/2 {
		j.t.Errorf("quorate check has excused %d refusals, beside only %d admissions", excused, admitted)
	}
}
