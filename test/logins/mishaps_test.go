package logins

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"quorate/test/eventually"
)

// steadyRules let every certificate of a pki decide alone, and admit the roles of the directory.
var steadyRules = rules{
	"pg_hba.conf": ownLine + "\nlocal all svc peer map=sidecar\nlocal all dora,erin ldap " + ldapOptions[0] +
		"\nhostssl all svc all cert map=people\nhostssl all dora,erin all ldap " + ldapOptions[0] + "\n",
	"pg_ident.conf": "sidecar postgres svc\npeople /^svc svc\n",
}

// loadEverywhere returns when each sidecar has seen the reload, which a login makes it do.
func (j *judge) loadEverywhere(files rules) {
	for _, r := range j.regions {
		j.load(r, files)
		_, through := j.compare(login{role: role{name: "ghost"}, database: "app", from: office, tls: true}, r, false, "")
		through.close()
	}
}

func (j *judge) tryClients(d dice, p *pki, when string) {
	for _, client := range p.clients {
		direct, through := j.compare(login{role: role{name: "svc"}, database: "app", from: office, tls: true, certificate: client.key}, pick(d, j.regions...), d.chance(50), when)
		through.close()
		j.tally[fmt.Sprintf("drawn certificates%s, admitted %t", when, direct.admitted)]++
	}
}

// replaceCAs gives the servers drawn CAs and lists, and then others in a reload that fails.
func (j *judge) replaceCAs(d dice) {
	defer func() {
		j.pkis = nil
		j.writePKI(j.ca.usualCAs, j.ca.usualLists)
	}()
	var former *pki
	for _, ofRoot := range [][]oddity{{ofPartner}, nil, nil} {
		former = j.ca.drawPKI(d, ofRoot...)
		j.pkis = []*pki{former}
		j.writePKI(former.caFile, former.lists)
		j.loadEverywhere(steadyRules)
		j.tryClients(d, former, "")
	}
	next := j.ca.drawPKI(d)
	if d.chance(60) { // a handshake does not show new lists
		*next = *former
		next.lists = next.drawLists(d, listsInFile)
	}
	if former.lists.place == listsInDir { // these would count without a reload
		next.lists = former.lists
	}
	checks := map[*region]string{}
	for _, r := range j.regions {
		checks[r] = j.check(r) // of the files that stay in force
	}
	j.pkis = append(j.pkis, next)
	j.writePKI(next.caFile, next.lists)
	repair := j.spoilTLS(d)
	j.loadEverywhere(steadyRules)
	for _, r := range j.regions {
		if j.loaded[r].check = checks[r]; !strings.Contains(read(j.t, r.server.LogFile()), "SSL configuration was not reloaded") {
			j.t.Fatalf("round %d: the server of %s has loaded the spoilt files", j.round, r.name)
		}
	}
	j.tryClients(d, former, " after a failed reload")
	repair()
	j.tryClients(d, next, " after a failed reload")
	j.loadEverywhere(steadyRules)
	j.tryClients(d, next, "")
}

// spoilTLS makes the servers' next reload of TLS fail.
func (j *judge) spoilTLS(d dice) (repair func()) {
	path := j.path(pick(d, "company-key.pem", "company-key.pem", "company-key.pem", "company-cert.pem", "company-ca.pem"))
	text := read(j.t, path)
	switch isKey := strings.Contains(text, "PRIVATE"); {
	case isKey && d.chance(50):
		must(j.t, os.Chmod(path, pick[os.FileMode](d, 0o644, 0o640, 0)))
	case isKey && d.chance(70):
		j.write(path, j.ca.keyOf(j.ca.root))
	case d.chance(50):
		must(j.t, os.Remove(path))
	default:
		j.write(path, text[:len(text)/3]+"\n"+text[len(text)-27:]+"-----BEGIN CERTIFICATE-----\n")
	}
	return func() {
		must(j.t, os.RemoveAll(path))
		j.write(path, text)
	}
}

// relink points pg_hba.conf at a file that is older than the last reload, as a deployment that is rolled back does.
func (j *judge) relink(d dice) {
	point := func(r *region, target string) {
		path := filepath.Join(r.server.DataDir(), "pg_hba.conf")
		must(j.t, errors.Join(os.Symlink(target, path+".new"), os.Rename(path+".new", path)))
	}
	for _, r := range j.regions {
		j.writeFiles(r, rules{"earlier.conf": ownLine + "\nhost all all all scram-sha-256\n", "later.conf": ""})
		point(r, "later.conf") // later rounds write through the link
	}
	j.loadEverywhere(drawRules(d, j.major))
	for _, r := range j.regions {
		j.check(r)
		point(r, "earlier.conf")
		defer point(r, "later.conf")
	}
	j.restartSidecars(func(*region) {}) // they read the files when they start
	j.tryLogins(d, loginsInRound/2, " after a change of a link")
}

// restartSidecars does something in each region while its sidecar is stopped, and waits until a region leads again.
func (j *judge) restartSidecars(meanwhile func(*region)) {
	for _, r := range j.regions {
		must(j.t, r.sidecar.Signal(syscall.SIGTERM))
		r.sidecar.wait(j.t)
	}
	for _, r := range j.regions {
		meanwhile(r)
		r.sidecar = j.start(r.sidecar.log, j.command("quorate", "run", "--config", r.path("region.yaml")))
	}
	eventually.True(j.t, patience, "a region leads", func() bool {
		at := slices.IndexFunc(j.regions, func(r *region) bool { return probe(j.t.Context(), r, "/leader") == nil })
		j.leader = j.regions[max(at, 0)]
		return at >= 0
	})
	for _, r := range j.regions {
		j.awaitProbe(r, "/readyz")
	}
}

// editAtOnce writes new files again after their reload, which hides from a stopped sidecar what the server has loaded.
// The gateway may then refuse more clients than the server, if it says so.
func (j *judge) editAtOnce(d dice) {
	j.restartSidecars(func(r *region) {
		files := drawRules(d, j.major)
		j.load(r, files)
		j.writeFiles(r, files)
	})
	j.inDoubt = true
	defer func() { j.inDoubt = false }()
	j.tryLogins(d, loginsInRound/2, " after an edit that hides a reload")
}

// interruptDirectory transfers leadership while the directory is down, and twice more when it is back. Then the
// directory takes longer for a bind than the gateway waits for a silent server.
func (j *judge) interruptDirectory(d dice) {
	j.loadEverywhere(steadyRules)
	who := pick(d, role{name: "dora"}, role{name: "erin"})
	l := login{role: who, database: "app", from: office, tls: true, password: who.password(inPeople)}
	open := func() (movers []mover) {
		for range 1 + d.IntN(3) {
			gateway := pick(d, j.regions...)
			if direct, through := j.compare(l, gateway, true, ""); through.conn != nil {
				movers = append(movers, mover{l, gateway, direct, through})
			}
		}
		return movers
	}
	movers := open()
	j.directory.kill()
	j.move(movers)
	j.directory = j.runDirectory()
	j.move(nil)
	j.move(open())

	must(j.t, j.directory.Signal(syscall.SIGSTOP))
	resume := time.AfterFunc(pick(d, 12*time.Second, 14*time.Second), func() { _ = j.directory.Signal(syscall.SIGCONT) }) // it cannot have ended
	through := l.try(j.t.Context(), j.ca, pick(d, j.regions...).gatewayPort(true))
	if through.close(); resume.Stop() {
		must(j.t, j.directory.Signal(syscall.SIGCONT))
	}
	if through.conn == nil {
		j.disagree("gave up on a slow directory", j.leader, through.String())
	}
	j.tally["outages of the directory"]++
}
