package feed

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"quorate/test/eventually"
)

var externalURL = flag.String("nats.url", "", "an empty NATS server of another version, for the test of streams without metadata")

func TestStreamUpkeep(t *testing.T) {
	db := openDatabase(t)
	fresh := func(t *testing.T) *counter {
		t.Helper()
		db.exec(t, "DROP TABLE IF EXISTS t", "CREATE TABLE t (id int PRIMARY KEY, body text)")
		return &counter{db: db}
	}

	t.Run("a row larger than the stream", func(t *testing.T) {
		fresh(t)
		l, s := newLog(), startServer(t)
		cfg := configOf(s, l)
		cfg.MaxBytes = 1 << 20
		for i, size := range []int{1<<20 - 300, 1 << 20, 3 << 20, 500_000} {
			l.add(db.exec(t, fmt.Sprintf("INSERT INTO t VALUES (%d, repeat('x', %d))", i+1, size))...)
			p, stop := start(t, cfg)
			waitFor(t, p, uint64(i+2))
			stop()
			all := readAll(t, s.URL())
			if len(all) != i+1 || (all[i].Omitted["body"] == size) != (size > 1<<19) {
				t.Fatalf("after a value of %d bytes the stream has %v", size, ids(all))
			}
		}
	})

	t.Run("a limit lowered below the last message", func(t *testing.T) {
		fresh(t)
		l, s := newLog(), startServer(t)
		cfg := configOf(s, l)
		l.add(db.exec(t, "INSERT INTO t VALUES (1, repeat('x', 2000000))")...)
		p, stop := start(t, cfg)
		waitFor(t, p, 2)
		stop()
		cfg.MaxBytes = 1 << 20
		l.add(db.exec(t, "INSERT INTO t VALUES (2)")...)
		p, _ = start(t, cfg)
		waitFor(t, p, 3)
		eventually.True(t, 2*time.Minute, "the lower limit applies", func() bool { return held(t, s.URL()) == 1 })
	})

	t.Run("a TRUNCATE of more tables than fit a message", func(t *testing.T) {
		var names []string
		for i := range 40 {
			names = append(names, fmt.Sprintf("many_%050d", i))
			db.exec(t, "CREATE TABLE "+names[i]+" (id int PRIMARY KEY)")
		}
		item := &Item{Slot: 1, Payload: db.exec(t, "TRUNCATE "+strings.Join(names, ","))[0]}
		n := 0
		err := newRenderer(newSubjects("c", "main"), 1024).render(item, func(m message) error {
			if n++; len(m.body) > 1024 || !strings.Contains(string(m.body), `"omitted":{"tables":40}`) {
				t.Errorf("%s", m.body)
			}
			return nil
		})
		if err != nil || n != len(names) {
			t.Errorf("%d messages, %v", n, err)
		}
	})

	t.Run("messages expire while the log is idle", func(t *testing.T) {
		rows, l, s := fresh(t), newLog(), startServer(t)
		cfg := configOf(s, l)
		cfg.MaxAge = 400 * time.Millisecond
		l.add(rows.transactions(t, 2, 4)...)
		p, _ := start(t, cfg)
		waitFor(t, p, 3)
		eventually.True(t, 2*time.Minute, "only the last message is left", func() bool { return held(t, s.URL()) == 1 })
	})

	t.Run("an idle publisher notices an outage and its end", func(t *testing.T) {
		dir := t.TempDir()
		launch := func(addr string) *Server {
			s, err := StartServer(ServerConfig{ListenAddr: addr, StoreDir: dir, ServerName: "external", Logger: quiet()})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(s.Close)
			return s
		}
		s := launch(reservedAddress(t))
		cfg := configOf(nil, newLog())
		cfg.URL = s.URL()
		p, _ := start(t, cfg)
		working := func() bool { st := p.Status(); return st.Running && st.Err == nil && st.Lag(time.Now()) == 0 }
		eventually.True(t, 2*time.Minute, "no lag", working)
		s.Close()
		eventually.True(t, 2*time.Minute, "a lag and its cause", func() bool { st := p.Status(); return st.Err != nil && st.Lag(time.Now()) > 0 })
		launch(strings.TrimPrefix(cfg.URL, "nats://"))
		eventually.True(t, 2*time.Minute, "no lag again", working)
	})

	// NATS before 2.10 drops metadata, where earlier releases kept the cluster id.
	t.Run("a stream without metadata", func(t *testing.T) {
		rows, l := fresh(t), newLog()
		cfg := configOf(nil, l)
		if cfg.URL = *externalURL; cfg.URL == "" {
			cfg.URL = startServer(t).URL()
		}
		publish := func() {
			l.add(rows.transactions(t, 1, 1)...)
			l.void(600) // so that the stream ends with a position message
			p, stop := start(t, cfg)
			waitFor(t, p, l.next)
			stop()
		}
		describe := func(description string) {
			nc, err := nats.Connect(cfg.URL)
			if err != nil {
				t.Fatal(err)
			}
			defer nc.Close()
			js, err := jetstream.New(nc)
			if err != nil {
				t.Fatal(err)
			}
			stream := streamOf(t, cfg.URL).CachedInfo().Config
			stream.Metadata, stream.Description = nil, description
			if _, err := js.UpdateStream(t.Context(), stream); err != nil {
				t.Fatal(err)
			}
		}
		other := cfg
		otherLog := newLog()
		otherLog.add(db.exec(t, "INSERT INTO t VALUES (-1)")...)
		other.ClusterID, other.Source = "decaf", otherLog

		publish()
		describe("changes of shard main in commit order")
		p, stop := start(t, other)
		wantState(t, p, "is not in this cluster's log")
		stop()
		publish()
		describe(streamOf(t, cfg.URL).CachedInfo().Config.Description)
		p, stop = start(t, other)
		wantState(t, p, `belongs to cluster id "c0ffee"`)
		stop()
		publish()
		wantCount(t, values(readAll(t, cfg.URL)), 3)
	})
}

// watchedStream records the deadlines of requests for messages.
type watchedStream struct {
	jetstream.Stream
	deadlines map[time.Time]bool
}

func (s watchedStream) GetMsg(ctx context.Context, sequence uint64, options ...jetstream.GetMsgOpt) (*jetstream.RawStreamMsg, error) {
	deadline, _ := ctx.Deadline()
	s.deadlines[deadline] = true
	return s.Stream.GetMsg(ctx, sequence, options...)
}

func TestExpiryHasADeadlineForEachRequest(t *testing.T) {
	l, s := newLog(), startServer(t)
	l.void(100 * markEvery)
	p, stop := start(t, configOf(s, l))
	waitFor(t, p, l.next)
	stop()
	p.cfg.MaxAge, p.cfg.AckTimeout = time.Nanosecond, time.Minute
	stream := watchedStream{streamOf(t, s.URL()), map[time.Time]bool{}}
	nc, err := s.connect()
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	if err := (&run{publisher: p, conn: nc, stream: stream}).expire(t.Context(), stream.CachedInfo().State); err != nil {
		t.Fatal(err)
	}
	if n := held(t, s.URL()); n != 1 || len(stream.deadlines) < 5 {
		t.Errorf("%d messages left after a search with %d deadlines", n, len(stream.deadlines))
	}
}

// A stream of two replicas gains a third when its server appears. Then one server is replaced
// by another, and the feed still survives a loss, which it would not with the old one's vote.
func TestServersComeAndGo(t *testing.T) {
	t.Parallel()
	db := openDatabase(t)
	db.exec(t, "CREATE TABLE t (id int PRIMARY KEY)")
	rows, l, dir := &counter{db: db}, newLog(), t.TempDir()
	addrs := map[string]string{}
	for _, name := range []string{"r1", "r2", "r3", "r4"} {
		addrs[name] = reservedAddress(t)
	}
	launch := func(name string, others ...string) *Server { return startMember(t, dir, addrs, name, others...) }
	r1, r2 := launch("r1", "r2"), launch("r2", "r1")
	cfg := configOf(r1, l)
	cfg.Replicas = ReplicasFor(3)
	p, _ := start(t, cfg)
	publish := func() {
		t.Helper()
		l.add(rows.transactions(t, 5, 2)...)
		waitFor(t, p, l.next)
	}
	heldBy := func(names ...string) {
		t.Helper()
		eventually.True(t, 2*time.Minute, fmt.Sprint("current replicas on ", names), func() bool {
			info := streamOf(t, r1.URL()).CachedInfo()
			have := []string{info.Cluster.Leader}
			for _, peer := range info.Cluster.Replicas {
				if !peer.Current {
					return false
				}
				have = append(have, peer.Name)
			}
			slices.Sort(have)
			return slices.Equal(have, names) && p.Status().Replicas == len(names)
		})
	}
	publish()
	heldBy("r1", "r2")
	r3 := launch("r3", "r1", "r2")
	heldBy("r1", "r2", "r3")

	members, departures := []string{"r1", "r3", "r4"}, Departures{Server: r1}
	launch("r4", "r1", "r2", "r3")
	eventually.True(t, 2*time.Minute, "r4 has a vote", func() bool { ids, _ := r1.peers(); return len(ids) == 4 })
	if id, err := departures.RemoveOne(t.Context(), time.Now(), members); id != "" || err != nil {
		t.Fatalf("removed %q although it is connected: %v", id, err)
	}
	r2.Close()
	if n, err := r1.Survives(members); n != 0 || err != nil {
		t.Errorf("with the vote of a departed server: survives %d, %v", n, err)
	}
	eventually.True(t, 2*time.Minute, "r2 has no vote", func() bool {
		if _, err := departures.RemoveOne(t.Context(), time.Now(), members); err != nil {
			t.Log(err)
		}
		n, _ := r1.Survives(members)
		return n == 1
	})
	reader, err := nats.Connect(r1.URL(), nats.NoReconnect())
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	if err := errors.Join(r1.SetRoutes([]string{addrs["r3"], addrs["r4"]}), reader.Flush()); err != nil {
		t.Fatalf("a change of routes beside a client: %v", err)
	}
	heldBy(members...)
	r3.Close()
	publish()
	wantCount(t, values(readAll(t, r1.URL())), 20)
}
