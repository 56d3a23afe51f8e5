package network

import (
	"context"
	"fmt"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/test/cluster"
	"quorate/test/eventually"
	"quorate/test/packets"
)

// One client of the dead region is idle in its transaction, one waits for a long statement, and one listens.
func TestFollowerLosesItsPower(t *testing.T) {
	s := start(t, "cubic", cluster.Options{SteadyLeader: true})
	s.Exec("r1", "INSERT INTO small VALUES (-1), (-2)")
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
	s.SetDark("r3", false)
	s.StartAgain("r3")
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
