package cluster

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
)

var busyDuration = flag.Duration("busy.duration", 0, "TestBusyIsNotDead: repeat heavier loads for so long, with the default stall_timeout; 0: each load once, briefly")

// busyLeader is a leader under loads that are no fault.
type busyLeader struct {
	*Cluster
	leader  string
	hold    time.Duration // how long a load lasts: longer than a leader may be silent
	rows    int           // of the large transaction
	burners int           // sessions that only use processors
	round   int
}

// TestBusyIsNotDead puts loads on the leader that delay its proofs, and wants no election.
func TestBusyIsNotDead(t *testing.T) {
	t.Parallel() // it mostly waits
	b := &busyLeader{hold: 20 * time.Second, rows: 3_000_000, burners: 40}
	// The lease is long, because an overloaded machine may pause a sidecar, which is another reason for an election.
	o := Options{Regions: 3, Postgres: map[string]string{"max_connections": "100"}, Settings: map[string]string{"consensus.lease_duration": "5s"}}
	if *busyDuration == 0 {
		b.hold, b.rows, b.burners = 7*time.Second, 100_000, 6
		o.Settings["stall_timeout"] = "7500ms"
	}
	b.Cluster = Start(t, o)
	b.leader = b.Leader()
	b.Exec(b.leader, "CREATE TABLE bulk (id int PRIMARY KEY, v text)")
	clients := StartLoad(b.Cluster, Load{Clients: 2, Pause: 100 * time.Millisecond})
	sameBallot := b.keepsBallot(t, "main", b.leader)
	loads := []struct {
		name string
		run  func(*testing.T)
	}{
		{"a large transaction and a checkpoint", b.largeTransaction},
		{"max_connections", b.crowd},
		{"a long lock", b.longLock},
		{"saturated processors", b.saturate},
	}
	for begun := time.Now(); b.round == 0 || time.Since(begun) < *busyDuration; b.round++ {
		for _, load := range loads {
			clients.Forget()
			load.run(t)
			clients.AwaitProgress(t, 2, 2*time.Minute)
			t.Logf("%s: the longest pause between two commits was %v", load.name, clients.Gap().Round(time.Millisecond))
			if sameBallot(); t.Failed() {
				t.FailNow()
			}
		}
	}
	clients.Finish()
	b.AwaitEqual()
	clients.Check(t)
}

func (b *busyLeader) largeTransaction(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	conn := b.Connect(b.leader)
	defer conn.Close(ctx)
	insert := fmt.Sprintf("INSERT INTO bulk SELECT i, repeat('x', 100) FROM generate_series(1, %d) i", b.rows)
	for _, sql := range []string{insert, "CHECKPOINT", "TRUNCATE bulk"} {
		if _, err := conn.Exec(ctx, sql); err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
	}
}

// crowd takes all connections, also those that are reserved for superusers.
func (b *busyLeader) crowd(t *testing.T) {
	var crowd []*pgx.Conn
	defer func() {
		for _, conn := range crowd {
			conn.Close(context.Background())
		}
	}()
	for until := (time.Time{}); until.IsZero() || time.Now().Before(until); {
		conn, err := pgx.Connect(t.Context(), b.DSN(b.leader))
		switch {
		case err == nil:
			crowd = append(crowd, conn)
			continue
		case sqlState(err) != "53300":
			t.Fatal(err)
		case until.IsZero():
			until = time.Now().Add(b.hold)
		}
		time.Sleep(500 * time.Millisecond)
	}
}

// longLock holds up the walsender, and so every commit: to send a value of a table's row type, it needs a lock on that table.
func (b *busyLeader) longLock(t *testing.T) {
	locker, writer := b.Connect(b.leader), b.Connect(b.leader)
	defer locker.Close(context.Background())
	defer writer.Close(context.Background())
	shape, holder := fmt.Sprint("shape", b.round), fmt.Sprint("holder", b.round)
	insert := "INSERT INTO " + holder + " VALUES (1, '(1)')"
	must(t, writer, "CREATE TABLE "+shape+" (x int)", "CREATE TABLE "+holder+" (id int PRIMARY KEY, v "+shape+")", "BEGIN", insert)
	// A client would have to give way within three seconds. A session of the sidecar's name stays, as a process of the server does.
	must(t, locker, "SET application_name = 'quorate doctor'", "BEGIN", "LOCK "+shape)
	committed := make(chan error, 1)
	go func() {
		_, err := writer.Exec(t.Context(), "COMMIT")
		committed <- err
	}()
	b.Eventually(2*time.Minute, "the confirmation is older than a silent leader's may be", func(context.Context) error {
		_, age, _ := strings.Cut(MetricsAt(t, b.Region(b.leader).Addresses["probes"]), `quorate_proof_age_seconds{proof="confirmation"} `)
		age, _, _ = strings.Cut(age, "\n")
		if seconds, err := strconv.ParseFloat(age, 64); err != nil || seconds < b.hold.Seconds() {
			return errors.Join(fmt.Errorf("its age is %q", age), err)
		}
		return nil
	})
	must(t, locker, "ROLLBACK")
	if err := <-committed; err != nil {
		t.Errorf("the COMMIT behind the lock: %v", err)
	}
}

// saturate has the leader's server compete for processors at a low priority, so that other tests suffer less than it does.
func (b *busyLeader) saturate(t *testing.T) {
	postmaster := b.Region(b.leader).PostgresPID
	renice := func(priority int) {
		children, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", postmaster))
		for _, process := range append(strings.Fields(string(children)), strconv.Itoa(postmaster)) {
			if pid, _ := strconv.Atoi(process); pid > 0 {
				_ = syscall.Setpriority(syscall.PRIO_PROCESS, pid, priority) // it may have ended, and only root may raise a priority
			}
		}
	}
	conns := make([]*pgx.Conn, b.burners)
	for i := range conns {
		conns[i] = b.Connect(b.leader)
		must(t, conns[i], fmt.Sprint("SET statement_timeout = ", b.hold.Milliseconds()))
	}
	renice(8)
	defer renice(0)
	var burning sync.WaitGroup
	for _, conn := range conns {
		burning.Go(func() {
			defer conn.Close(context.Background())
			if _, err := conn.Exec(t.Context(), "DO $$ BEGIN LOOP END LOOP; END $$"); sqlState(err) != "57014" {
				t.Errorf("a session ended with %v, not by its timeout", err)
			}
		})
	}
	burning.Wait()
}
