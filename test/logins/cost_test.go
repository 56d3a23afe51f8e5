package logins

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"quorate/test/skip"
)

var costLogins = flag.Int("logins.cost", 0, "measure the processor time of so many logins of each kind")

// TestCostOfALogin prints what the sidecars and servers of two regions spend on a login with TLS and SCRAM, and its end.
// QUORATE_BUILT names the directory of other programs to compare with.
func TestCostOfALogin(t *testing.T) {
	skip.Unless(t, skip.Long)
	if *costLogins == 0 {
		skip.Because(t, skip.NotAsked, "-logins.cost=1000 runs it")
	}
	prepare(t)
	s := newSite(t, 2)
	ca, _ := newAuthority(s)
	s.startServers("log_connections = off\n")
	alice := role{name: "alice"}
	s.administer(s.regions[0], "CREATE ROLE alice LOGIN PASSWORD '"+verifier(alice.password(inServer))+"'")
	s.install(func(r *region, file settings) {
		file.set("listen", "postgres", fmt.Sprintf("[::]:%d", r.gatewayPort(true)))
		file.set("listen", "postgres_read", fmt.Sprintf("[::]:%d", r.gatewayPort(false)))
		if r.number == 2 {
			file.set("gateway", "reuse_sessions", "10m")
		}
	})
	l := login{role: alice, database: "app", from: office, tls: true, password: alice.password(inServer)}
	for _, kind := range []struct {
		name        string
		port, times int
	}{
		{"at the leader", s.regions[0].gatewayPort(true), *costLogins},
		{"through another region", s.regions[1].gatewayPort(true), *costLogins},
		{"reused", s.regions[1].gatewayPort(false), 5 * *costLogins}, // it is that much cheaper
	} {
		t.Run(kind.name, func(t *testing.T) {
			logIn := func(times int) {
				for range times {
					a := l.try(t.Context(), ca, kind.port)
					must(t, a.refusal)
					a.close()
				}
			}
			logIn(20)
			sample := func() [2]time.Duration {
				return [2]time.Duration{processorTime(t, "quorate"), processorTime(t, "postgres")}
			}
			begun, before := time.Now(), sample()
			logIn(kind.times)
			took, after := time.Since(begun), sample()
			time.Sleep(took / 2) // shows what the cluster spends without clients
			rested := sample()
			each := func(i int) time.Duration {
				return (after[i] - before[i] - 2*(rested[i]-after[i])) / time.Duration(kind.times)
			}
			t.Logf("sidecars %v, servers %v, together %v", each(0), each(1), each(0)+each(1))
		})
	}
}

// processorTime returns that of all processes of a program so far, with that of their children that have ended.
func processorTime(t *testing.T, program string) (total time.Duration) {
	files, err := filepath.Glob("/proc/[0-9]*/stat") // of this namespace
	must(t, err)
	for _, file := range files {
		stat, _ := os.ReadFile(file) // the process may have ended
		name, rest, _ := strings.Cut(string(stat), ") ")
		if !strings.HasSuffix(name, "("+program) {
			continue
		}
		for _, field := range strings.Fields(rest)[11:15] { // utime, stime, cutime, cstime
			ticks, err := strconv.Atoi(field)
			must(t, err)
			total += time.Duration(ticks) * 10 * time.Millisecond
		}
	}
	return total
}

// TestCostOfOtherMethods compares a login by certificate or LDAP through a gateway with a direct one. Both count the
// sidecar, the server and the directory, less what these spend without clients. The turns alternate, so that a change of
// the machine's load meets both.
func TestCostOfOtherMethods(t *testing.T) {
	skip.Unless(t, skip.Long)
	prepare(t, "slapd")
	s := newSite(t, 2)
	r := s.regions[0]
	ca, tlsSettings := newAuthority(s)
	s.startServers(tlsSettings)
	s.startDirectory()
	s.createRoles()
	s.install(func(r *region, file settings) {
		file.set("listen", "postgres", fmt.Sprintf("[::]:%d", r.gatewayPort(true)))
		file.set("listen", "postgres_read", fmt.Sprintf("[::]:%d", r.gatewayPort(false)))
	})
	s.writeFiles(r, steadyRules)
	s.writeFiles(r, rules{"pg_hba.conf": steadyRules["pg_hba.conf"] + "host all alice all scram-sha-256\n"})
	s.reload(r)
	logIn := func(l login, port, times int) {
		l.database, l.from, l.tls = "app", office, true
		for range times {
			a := l.try(t.Context(), ca, port)
			must(t, a.refusal)
			a.close()
		}
	}
	alice, erin := role{name: "alice"}, role{name: "erin"}
	var report string
	for name, l := range map[string]login{"certificate": {role: role{name: "svc"}, certificate: certificate{"svc", valid}}, "ldap": {role: erin, password: erin.password(inPeople)}} {
		logIn(login{role: alice, password: alice.password(inServer)}, r.gatewayPort(true), 1) // it goes another way to the server
		must(t, os.Truncate(r.server.LogFile(), 0))
		const times = 30
		logIn(l, r.gatewayPort(true), times)
		log := read(t, r.server.LogFile())
		if started := strings.Count(log, "connection received") - strings.Count(log, "connection authorized: user=postgres"); started > times+2 { // the sidecar's own may be half way
			t.Errorf("%d logins by %s have started %d processes", times, name, started)
		}
		if *costLogins == 0 {
			continue
		}
		sample := func() time.Duration {
			return processorTime(t, "quorate") + processorTime(t, "postgres") + processorTime(t, "slapd")
		}
		const turns = 4
		var spent [2]time.Duration
		for turn := range 2 * turns {
			begun, before := time.Now(), sample()
			logIn(l, []int{r.gatewayPort(true), r.server.Port}[turn%2], *costLogins/turns)
			took, after := time.Since(begun), sample()
			time.Sleep(took / 2)
			spent[turn%2] += after - before - 2*(sample()-after)
		}
		each := func(i int) float64 { return spent[i].Seconds() * 1000 / float64(*costLogins) }
		report += fmt.Sprintf("bench login_by_%s quorate=%.2f peer=%.2f ratio=%.3f target=<=1.4 unit=cpu_ms\n", name, each(0), each(1), each(0)/each(1))
	}
	fmt.Print(report)
}
