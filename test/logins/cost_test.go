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
	logIn := func(port, times int) {
		for range times {
			a := l.try(t.Context(), ca, port)
			must(t, a.refusal)
			a.close()
		}
	}
	for _, kind := range []struct {
		name string
		port int
	}{{"at the leader's gateway", s.regions[0].gatewayPort(true)}, {"through another region", s.regions[1].gatewayPort(true)}, {"with a reused session", s.regions[1].gatewayPort(false)}} {
		logIn(kind.port, 20)
		begun, before := time.Now(), s.processorTime()
		logIn(kind.port, *costLogins)
		took, after := time.Since(begun), s.processorTime()
		const rest = 3 * time.Second // shows what the cluster spends without clients
		time.Sleep(rest)
		idle := time.Duration(float64(s.processorTime()-after) * float64(took) / float64(rest))
		t.Logf("%-24s %v", kind.name, ((after - before - idle) / time.Duration(*costLogins)).Round(10*time.Microsecond))
	}
}

// processorTime returns that of the sidecars and servers so far, with that of the backends that have ended.
func (s *site) processorTime() (total time.Duration) {
	files, err := filepath.Glob("/proc/[0-9]*/stat") // of this namespace
	must(s.t, err)
	for _, file := range files {
		stat, _ := os.ReadFile(file) // the process may have ended
		name, rest, _ := strings.Cut(string(stat), ") ")
		if !strings.HasSuffix(name, "(quorate") && !strings.HasSuffix(name, "(postgres") {
			continue
		}
		for _, field := range strings.Fields(rest)[11:15] { // utime, stime, cutime, cstime
			ticks, err := strconv.Atoi(field)
			must(s.t, err)
			total += time.Duration(ticks) * 10 * time.Millisecond
		}
	}
	return total
}
