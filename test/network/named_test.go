package network

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/test/cluster"
	"quorate/test/packets"
)

func TestFollowerBehindANarrowLink(t *testing.T) {
	onlyWithAll(t)
	s := start(t, "cubic", cluster.Options{})
	conn, files := s.client("r1"), 0
	s.Shape(packets.Link{Mbit: 2}, "r3")
	for range 5 {
		s.upload(conn, 40, 100)
		files += 40
	}
	verified := make(chan error, 1)
	go func() { // it waits for r3 as long as entries arrive there
		said, err := s.Paxosctl("verify")
		if err != nil {
			err = fmt.Errorf("%w: %s", err, said)
		}
		verified <- err
	}()
	time.Sleep(20 * time.Second) // the link needs 90 s

	var has int
	var inSQL float64
	if err := s.Connect("r3").QueryRow(t.Context(), "SELECT (SELECT count(*) FROM files), lag_seconds FROM quorate.status").Scan(&has, &inSQL); err != nil || has == files {
		t.Fatalf("r3 has %d files of %d: %v", has, files, err)
	}
	if inMetric := s.metric("r3", "quorate_replay_lag_seconds"); min(inSQL, inMetric) < 18 || max(inSQL, inMetric) > 90 {
		t.Errorf("r3 lacks commits that are 20 s old, and its lag is %.1f s in SQL and %.1f s in its metric", inSQL, inMetric)
	}
	s.awaitHealth("r3", "the log has not arrived")
	s.Eventually(30*time.Second, "a report of the region from which r3 catches up", func(context.Context) error {
		if said := s.Region("r1").Health + "; " + s.Region("r2").Health; !strings.Contains(said, "the link to region r3 is full") {
			return fmt.Errorf("%s, after %d and %d bytes", said, s.Network.Carried("r1", "r3"), s.Network.Carried("r2", "r3"))
		}
		return nil
	})
	if full := s.metric("r1", `quorate_link_full{peer_region="r2"}`); full != 0 {
		t.Error("the link to r2 counts as full too")
	}

	// A read that allows a lag of 5 s either sees all files, or is refused.
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	reader, err := pgx.Connect(ctx, s.GatewayAt("r3", "gateway_read", "bounded:5s"))
	if err == nil {
		defer reader.Close(ctx)
		err = reader.QueryRow(ctx, "SELECT count(*) FROM files").Scan(&has)
	}
	if t.Logf("the bounded read: %d files, %v", has, err); err == nil && has != files {
		t.Error("it has missed commits that are 20 s old")
	}

	time.Sleep(10 * time.Second) // verify gives up a region that has not advanced for 30 s
	s.Shape(packets.Link{})
	if err := <-verified; err != nil {
		t.Errorf("verify: %v", err)
	}
	s.AwaitEqual()
	if err := s.open(s.GatewayAt("r3", "gateway_read", "bounded:5s")).QueryRow(t.Context(), "SELECT count(*) FROM files").Scan(&has); err != nil || has != files {
		t.Errorf("the bounded read afterwards: %d files, %v", has, err)
	}
	s.Eventually(time.Minute, "no lag", func(context.Context) error {
		if lag := s.metric("r3", "quorate_replay_lag_seconds"); lag > 1 {
			return fmt.Errorf("%.1f s", lag)
		}
		return nil
	})
}

func TestLagOfARegionThatIsCutOff(t *testing.T) {
	onlyWithAll(t)
	s := start(t, "cubic", cluster.Options{})
	s.Shape(packets.Link{MTU: 1300}, "r3")
	s.upload(s.client("r1"), 1, 200)
	s.Eventually(time.Minute, "a lag in paxosctl status", func(context.Context) error {
		said, err := s.Paxosctl("status")
		if !regexp.MustCompile(`(?m)^r3 .* slots?, ([5-9]|\d\d)\.\d s`).MatchString(said) {
			return fmt.Errorf("%s, %v", said, err)
		}
		return nil
	})
}

// Neither region can know whether it lacks commits. The first was a follower, and the second was the leader.
func TestRegionWithoutALeaderClaimsNoLagOfZero(t *testing.T) {
	onlyWithAll(t)
	s := start(t, "cubic", cluster.Options{})
	for _, region := range []string{"r3", "r1"} {
		conn := s.Connect(region)
		awaitLag := func(what string, holds func(seconds float64) bool) {
			s.Eventually(time.Minute, what+" in "+region, func(ctx context.Context) error {
				var inSQL float64
				if conn.IsClosed() { // a leader ends its sessions when it steps down
					conn = s.Connect(region)
				}
				if err := conn.QueryRow(ctx, "SELECT lag_seconds FROM quorate.status").Scan(&inSQL); err != nil {
					return err
				}
				inMetric, ofShard := s.metric(region, "quorate_replay_lag_seconds"), s.metric(region, `quorate_shard_replay_lag_seconds{shard="main"}`)
				if !holds(inSQL) || !holds(inMetric) || !holds(ofShard) {
					return fmt.Errorf("%.1f s in SQL, and %.1f and %.1f s in the metrics", inSQL, inMetric, ofShard)
				}
				return nil
			})
		}
		cut := time.Now()
		s.SetDark(region, true)
		awaitLag("the time since the cut as the lag", func(seconds float64) bool { return seconds > 11 && seconds < time.Since(cut).Seconds()+2 })
		if s.metric(region, `quorate_health_problem{code="replay_behind",severity="note"}`) != 0 {
			t.Errorf("HEALTH of %s blames replay", region)
		}
		s.SetDark(region, false)
		awaitLag("no lag", func(seconds float64) bool { return seconds == 0 })
	}
}

func TestLossIsNamed(t *testing.T) {
	onlyWithAll(t)
	for congestion, advice := range map[string]string{"bbr": "ss -tin", "lock cubic": "modprobe tcp_bbr"} {
		t.Run(congestion, func(t *testing.T) {
			s := start(t, congestion, cluster.Options{SteadyLeader: true})
			s.writeSmall("r1")
			s.Shape(packets.Link{Loss: 0.05}, "r1", "r2")
			s.awaitHealth("r1", "the link to region r2 loses")
			s.Eventually(time.Minute, "a finding", func(context.Context) error {
				said, _ := s.Paxosctl("doctor") // it fails, because it has findings
				if !strings.Contains(said, "the link to region r2 loses") || !strings.Contains(said, advice) || strings.Contains(said, "link to region r3") {
					return fmt.Errorf("doctor says %s", said)
				}
				return nil
			})
			if s.metric("r1", `quorate_link_retransmitted_segments_total{peer_region="r2"}`) == 0 {
				t.Error("the metric has no retransmission")
			}
			page, err := http.Get(s.Console() + "api/links")
			if err != nil {
				t.Fatal(err)
			}
			defer page.Body.Close()
			var links map[string]map[string]struct{ Loss float64 }
			if err := json.NewDecoder(page.Body).Decode(&links); err != nil || links["r1"]["r2"].Loss == 0 {
				t.Errorf("the console has no loss: %v, %v", links, err)
			}
		})
	}
}
