package network

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
	"quorate/test/cluster"
	"quorate/test/eventually"
	"quorate/test/packets"
)

// One client of the dead region is idle in its transaction, one waits for a long statement, one listens, and one reads a replication slot.
func TestFollowerLosesItsPower(t *testing.T) {
	s := start(t, "cubic", cluster.Options{SteadyLeader: true})
	s.Exec("r1", "INSERT INTO small VALUES (-1), (-2)")
	s.AllowSlots("copier", "--tables", "by-name")
	s.Exec("r1", "CREATE PUBLICATION news FOR TABLE small")
	s.Do("read a slot through r3", func(ctx context.Context) error { return s.readSlot(ctx, "r3", true) })
	idle, busy, listening, leader := s.client("r3"), s.client("r3"), s.client("r3"), s.Connect("r1")
	s.Do("take locks through r3", func(ctx context.Context) (err error) {
		if _, err = idle.Exec(ctx, "SET application_name = lost; BEGIN; DELETE FROM small WHERE id = -1"); err == nil {
			_, err = busy.Exec(ctx, "SET application_name = lost; BEGIN; DELETE FROM small WHERE id = -2")
		}
		if err == nil {
			_, err = listening.Exec(ctx, "SET application_name = lost; SELECT pg_advisory_lock(1); LISTEN news")
		}
		return err
	})
	slept := make(chan error, 1)
	go func() {
		_, err := busy.Exec(t.Context(), "SELECT pg_sleep(600)")
		slept <- err
	}()
	sessions := func(want int, where string) func(context.Context) error {
		return func(ctx context.Context) error {
			var n int
			if err := leader.QueryRow(ctx, "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'lost' AND "+where).Scan(&n); err != nil || n != want {
				return fmt.Errorf("%d sessions, %v", n, err)
			}
			return nil
		}
	}
	s.Eventually(time.Minute, "the long statement", sessions(1, "wait_event = 'PgSleep'"))

	s.SetDark("r3", true)
	s.KillNow("r3", sandbox.Both)
	began := time.Now()
	<-slept
	s.Eventually(time.Minute, "the end of the sessions of r3", sessions(0, "true")) // the kernel alone takes minutes
	t.Logf("they ended after %v", time.Since(began).Round(time.Second))
	s.Exec("r1", "DELETE FROM small WHERE id < 0", "SELECT pg_advisory_lock(1)")
	s.Do("read the slot through r2", func(ctx context.Context) error { return s.readSlot(ctx, "r2", false) })
	s.Eventually(time.Minute, "a lag of the silent region", func(ctx context.Context) error {
		var lag float64
		if err := leader.QueryRow(ctx, "SELECT lag_seconds FROM quorate.regions WHERE region = 'r3'").Scan(&lag); err != nil || lag < 4 {
			return fmt.Errorf("%.1f s, %v", lag, err)
		}
		return nil
	})
	s.SetDark("r3", false)
	s.StartAgain("r3")
	s.AwaitEqual()
}

// readSlot begins to read a replication slot through a region's gateway, which fails while the slot is in use.
func (s *scene) readSlot(ctx context.Context, region string, create bool) error {
	conn, err := pgconn.Connect(ctx, s.ConsumerDSN("copier", region)+"&replication=database")
	if err != nil {
		return err
	}
	s.t.Cleanup(func() { conn.Conn().Close() })
	if create {
		if _, err := pglogrepl.CreateReplicationSlot(ctx, conn, "news", "pgoutput", pglogrepl.CreateReplicationSlotOptions{SnapshotAction: "NOEXPORT_SNAPSHOT"}); err != nil {
			return err
		}
	}
	return pglogrepl.StartReplication(ctx, conn, "news", 0, pglogrepl.StartReplicationOptions{PluginArgs: []string{"proto_version '1'", "publication_names 'news'"}})
}

// The next leader inherits a backlog of large entries, and must get its lease past them.
func TestLeaderLosesItsPowerDuringAnUpload(t *testing.T) {
	onlyWithAll(t)
	s := start(t, "cubic", cluster.Options{AllowCopies: true})
	conn, before, uploaded := s.client("r1"), s.Network.Carried("r1", "r2"), make(chan error, 1)
	s.Shape(packets.Link{Mbit: 2})
	go func() { uploaded <- upload(t.Context(), conn, 1, 10_000) }()
	eventually.True(t, time.Minute, "a part of the file in r2", func() bool { return s.Network.Carried("r1", "r2") > before+2<<20 })
	s.SetDark("r1", true)
	s.KillNow("r1", sandbox.Both)
	began := time.Now()
	if <-uploaded == nil {
		t.Error("the upload was acknowledged")
	}
	s.Exec(s.Leader("r2", "r3"), "INSERT INTO small DEFAULT VALUES")
	t.Logf("writes go on after %v, at ballot %s", time.Since(began).Round(100*time.Millisecond), s.ballot())
	s.SetDark("r1", false)
	s.StartAgain("r1")
	s.AwaitEqual()
}

func TestSeedingOutlastsABreak(t *testing.T) {
	s := start(t, "cubic", cluster.Options{SteadyLeader: true})
	seedAcrossBreaks(s, 8*time.Second)
}

func TestSeedingOfTwoDatabasesOutlastsLongBreaks(t *testing.T) {
	onlyWithAll(t)
	s := start(t, "cubic", cluster.Options{})
	seedAcrossBreaks(s, 15*time.Second, 2*time.Minute)
}

// seedAcrossBreaks gives r3 one database for each break. Each break comes in the middle of a large table.
func seedAcrossBreaks(s *scene, breaks ...time.Duration) {
	const rows, kilobytes = 150, 200
	databases := []*cluster.Cluster{s.Cluster}
	for i := range breaks[1:] {
		further := s.InFurther(fmt.Sprint("further", i))
		further.Exec("r1", "CREATE TABLE files (id bigserial PRIMARY KEY, body bytea)")
		databases = append(databases, further)
	}
	for _, d := range databases {
		s.upload(d.Connect("r1"), rows, kilobytes)
		d.AwaitEqual()
	}
	s.Do("wipe r3", func(ctx context.Context) error { return s.Wipe(ctx, "r3") })
	s.Shape(packets.Link{Mbit: 40})
	carried := func() int64 { return s.Network.Carried("r1", "r3") + s.Network.Carried("r2", "r3") }
	before := carried()
	tables := func() float64 { return float64(carried()-before) / (rows * kilobytes << 10) }
	s.StartAgain("r3")
	for i, length := range breaks {
		eventually.True(s.t, 3*time.Minute, "most of a table in r3", func() bool { return tables() > float64(i)+0.7 })
		s.SetDark("r3", true)
		s.Exec("r1", "INSERT INTO small DEFAULT VALUES")
		time.Sleep(length)
		s.SetDark("r3", false)
	}
	for _, d := range databases {
		d.AwaitEqual()
	}
	times := tables() / float64(len(databases))
	if s.t.Logf("r3 got %.2f times the tables", times); times > 1.45 {
		s.t.Error("it has begun again")
	}
}
