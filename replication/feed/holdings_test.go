package feed

import (
	"context"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"quorate/test/eventually"
)

// catchUpSubjects are where a replica asks the leader of its stream for the messages behind a snapshot.
const catchUpSubjects = "$JSC.SYNC.>"

// denyOnRoutes keeps the messages of some subjects from passing between a server and the others. A denial
// is reliable only for routes that are opened later.
func denyOnRoutes(t *testing.T, s *Server, subjects ...string) {
	t.Helper()
	o := s.options.Load().Clone()
	o.Cluster.Permissions = &server.RoutePermissions{
		Import: &server.SubjectPermission{Deny: subjects},
		Export: &server.SubjectPermission{Deny: subjects},
	}
	if err := s.server.ReloadOptions(o); err != nil {
		t.Fatal(err)
	}
	s.options.Store(o)
}

// startAlone starts a server without a cluster, on the store that startMember would give it.
func startAlone(t *testing.T, dir, name string) *Server {
	t.Helper()
	s, err := StartServer(ServerConfig{ListenAddr: "127.0.0.1:0", StoreDir: filepath.Join(dir, name), ServerName: name, Logger: quiet()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	return s
}

// startMembers starts the servers of a cluster, whose stores lie in dir.
func startMembers(t *testing.T, dir string, names ...string) map[string]*Server {
	t.Helper()
	addrs, servers := map[string]string{}, map[string]*Server{}
	for _, name := range names {
		addrs[name] = reservedAddress(t)
	}
	for _, name := range names {
		servers[name] = startMember(t, dir, addrs, name, names...)
	}
	return servers
}

// fillAlone leaves a stream with messages and a durable consumer in the store of a server that runs alone.
// It returns the ids of the messages.
func fillAlone(t *testing.T, dir, name string) []string {
	t.Helper()
	s := startAlone(t, dir, name)
	defer s.Close()
	l := newLog()
	l.void(2 * markEvery)
	p, stop := start(t, configOf(s, l))
	defer stop()
	waitFor(t, p, l.next)
	if _, err := streamOf(t, s.URL()).CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "reader"}); err != nil {
		t.Fatal(err)
	}
	return ids(readAll(t, s.URL()))
}

// A replica whose request for the messages is lost is current for JetStream, and empty. Until it has the messages,
// the store that was put aside stays, and so does the vote of the server that has them.
func TestEmptyReplicaIsNoCopy(t *testing.T) {
	t.Parallel()
	dir, stream := t.TempDir(), StreamName("test", "main")
	want := fillAlone(t, dir, "r1")
	addrs := map[string]string{"r1": reservedAddress(t), "r2": reservedAddress(t)}
	r1 := startMember(t, dir, addrs, "r1", "r2")
	denyOnRoutes(t, r1, catchUpSubjects)
	r2 := startMember(t, dir, addrs, "r2", "r1")
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	carried := make(chan error, 1)
	go func() { carried <- r1.Carry(ctx) }()

	full, empty := r1, r2 // or the reverse: JetStream chooses where the stream is restored
	eventually.True(t, time.Minute, "a replica that has the consumer, and no message", func() bool {
		full, empty = empty, full
		first, _ := r1.holdingsOf(ctx, full.cfg.ServerName) // an error leaves nothing that would pass
		second, _ := r1.holdingsOf(ctx, empty.cfg.ServerName)
		return first[stream].last > 0 && second[stream].last == 0 && slices.Equal(second[stream].consumers, []string{"reader"})
	})
	for range 2 { // the first attempt may have begun before
		last := r1.carrying.obstacle.Load()
		eventually.True(t, time.Minute, "another attempt of Carry", func() bool { return len(carried) > 0 || r1.carrying.obstacle.Load() != last })
	}
	if !exists(filepath.Join(dir, "r1", aloneDir)) {
		t.Fatal("the streams count as copied while the second server has no message")
	}
	departures := Departures{Server: empty}
	for _, now := range []time.Time{time.Now(), time.Now().Add(evacuationMax)} {
		if id, err := departures.RemoveOne(ctx, now, nil, full.cfg.ServerName); id != "" || err == nil || !strings.Contains(err.Error(), "no server that stays") {
			t.Fatalf("the removal of the only server with the messages returns %q and %v", id, err)
		}
	}

	denyOnRoutes(t, r1)
	if err := <-carried; err != nil || r1.carrying.pending() {
		t.Fatal(err, r1.carryStatus())
	}
	r1.Close()
	r2.Close()
	alone := startAlone(t, dir, empty.cfg.ServerName)
	if got := ids(readAll(t, alone.URL())); !slices.Equal(got, want) {
		t.Errorf("the second server has %v, want %v", got, want)
	}
	if _, err := streamOf(t, alone.URL()).Consumer(ctx, "reader"); err != nil {
		t.Errorf("the consumer on the second server: %v", err)
	}
}

// A copy is spare only on the word of the servers that would remain.
func TestSpareReplica(t *testing.T) {
	t.Parallel()
	l, names, stream := newLog(), []string{"r1", "r2", "r3"}, StreamName("test", "main")
	servers := startMembers(t, t.TempDir(), names...)
	l.void(2 * markEvery)
	cfg := configOf(servers["r1"], l)
	cfg.Replicas = len(names)
	p, _ := start(t, cfg)
	waitFor(t, p, l.next)
	var spare []string
	eventually.True(t, 2*time.Minute, "each copy but the leader's is spare", func() bool {
		spare = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !servers[name].isSpare(t.Context(), stream) })
		return len(spare) == 2
	})
	servers[spare[0]].Close()
	if servers[spare[1]].isSpare(t.Context(), stream) {
		t.Errorf("the copy of %s is spare although %s has stopped", spare[1], spare[0])
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if holdings, err := servers[spare[1]].holdingsOf(ctx, spare[0]); err == nil {
		t.Errorf("another server answers for %s: %v", spare[0], holdings)
	}
}
