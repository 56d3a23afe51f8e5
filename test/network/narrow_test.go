package network

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/paxosgroup/peer"
	"quorate/test/cluster"
	"quorate/test/eventually"
	"quorate/test/packets"
)

// judgeEqualLinks has an upload cross links that are all alike, beside small commits from another region.
func (s *scene) judgeEqualLinks(link packets.Link, rows, kilobytes int) {
	s.t.Helper()
	before, conn, stop := s.ballot(), s.client("r1"), s.writeSmall("r2")
	s.Shape(link)
	s.upload(conn, rows, kilobytes)
	if err := stop(); err != nil {
		s.t.Errorf("a small commit beside the upload: %v", err)
	}
	s.AwaitEqual()
	s.Shape(packets.Link{})
	if after := s.ballot(); after != before {
		s.t.Errorf("the ballot went from %s to %s", before, after)
	}
}

// The file needs longer than a leader may wait for a confirmation.
func TestLargeFileOnNarrowLinks(t *testing.T) {
	const kilobytes = 30_000
	s := start(t, "cubic", cluster.Options{SteadyLeader: true})
	before := map[string]int64{"r2": s.Network.Carried("r1", "r2"), "r3": s.Network.Carried("r1", "r3") + s.Network.Carried("r2", "r3")}
	s.judgeEqualLinks(packets.Link{Mbit: 20}, 1, kilobytes)
	for region, carried := range map[string]int64{"r2": s.Network.Carried("r1", "r2"), "r3": s.Network.Carried("r1", "r3") + s.Network.Carried("r2", "r3")} {
		times := float64(carried-before[region]) / (kilobytes << 10)
		if t.Logf("%s got %.2f times the file", region, times); times > 1.3 {
			t.Errorf("that is more than 1.3")
		}
	}
}

// floorMbit is the narrowest link on which a large transaction is promised to cause no election with the default lease.
const floorMbit = 2

// Each entry of the file takes longer to cross a link than a lease lasts.
func TestFileOnTheNarrowestLinks(t *testing.T) {
	s := start(t, "cubic", cluster.Options{})
	s.judgeEqualLinks(packets.Link{Mbit: floorMbit}, 1, 3000)
}

// The survivors hold entries that take a link far longer than an election may. These cross it in a promise, and again
// when the next leader proposes them.
func TestLeaderDiesDuringAnUpload(t *testing.T) {
	failOverDuringUpload(t, "cubic", packets.Link{Mbit: floorMbit}, 10)
}

func TestLeaderDiesDuringOtherUploads(t *testing.T) {
	onlyWithAll(t)
	t.Run("bbr", func(t *testing.T) { failOverDuringUpload(t, "bbr", packets.Link{Mbit: floorMbit, Loss: 0.005}, 10) })
	// One entry of the large file takes longer than a new leader can do without a lease.
	t.Run("one file", func(t *testing.T) { failOverDuringUpload(t, "lock cubic", packets.Link{Mbit: floorMbit}, 1) })
}

func failOverDuringUpload(t *testing.T, congestion string, link packets.Link, rows int) {
	s := start(t, congestion, cluster.Options{})
	conn, uploaded, before := s.client("r1"), make(chan error, 1), s.Network.Carried("r1", "r2")
	s.Shape(link)
	go func() { uploaded <- upload(t.Context(), conn, rows, 2000/rows) }()
	eventually.True(t, 2*time.Minute, "most of the upload", func() bool { return s.Network.Carried("r1", "r2") > before+1_300_000 })
	s.SetDark("r1", true)
	s.KillNow("r1", sandbox.Both)
	began, between := time.Now(), func() int64 { return s.Network.Carried("r2", "r3") + s.Network.Carried("r3", "r2") }
	before = between()
	s.Eventually(3*time.Minute, "a region that takes writes", func(context.Context) error {
		if !s.Region("r2").Writable && !s.Region("r3").Writable {
			return fmt.Errorf("%d kB have crossed the link between the survivors", (between()-before)/1000)
		}
		return nil
	})
	s.Exec(s.Leader("r2", "r3"), "INSERT INTO small DEFAULT VALUES")
	t.Logf("writes go on after %v, at ballot %s; %d kB have crossed the link; the upload: %v", time.Since(began).Round(time.Second), s.ballot(), (between()-before)/1000, <-uploaded)
	s.Shape(packets.Link{})
	s.AwaitEqual("r2", "r3")
}

// Each upload keeps its links busy for about 15 s.
func TestNarrowestLinks(t *testing.T) {
	onlyWithAll(t)
	for _, congestion := range []string{"bbr", "lock cubic"} {
		t.Run(congestion, func(t *testing.T) {
			s := start(t, congestion, cluster.Options{})
			for i, link := range []packets.Link{{Mbit: floorMbit, Loss: 0.01}, {Mbit: floorMbit, Queue: 500 * time.Millisecond}} {
				t.Logf("%+v", link)
				rows := []int{1, 10}[i%2]
				s.judgeEqualLinks(link, rows, floorMbit*110*15/rows)
			}

			// r3 fetches what it has missed over the links that carry the upload.
			link := packets.Link{Mbit: floorMbit}
			s.SetDark("r3", true)
			time.Sleep(2 * peer.DeadAfter) // so that no connection keeps the file for it
			s.upload(s.client("r1"), 1, 2400)
			s.Shape(link)
			s.SetDark("r3", false)
			s.judgeEqualLinks(link, 1, 3000)
		})
	}
}

// HEALTH names a lease while the cluster has a shorter one. With that lease, an upload causes no election.
func TestNarrowerLinksWithTheLeaseThatHealthNames(t *testing.T) {
	onlyWithAll(t)
	for _, congestion := range []string{"bbr", "lock cubic"} {
		t.Run(congestion, func(t *testing.T) {
			s := start(t, congestion, cluster.Options{SteadyLeader: true})
			conn, uploaded := s.client("r1"), make(chan error, 1)
			s.Shape(packets.Link{Mbit: 0.5})
			go func() { uploaded <- upload(t.Context(), conn, 1, 1200) }()
			s.awaitHealth("r1", "unless consensus.lease_duration is 6s")
			s.Shape(packets.Link{})
			if err := <-uploaded; err != nil {
				t.Fatal(err)
			}
			s.Command("cluster", "adopt")
			for _, narrow := range []struct {
				mbit  float64
				lease string
			}{{1, "3s"}, {0.5, "6s"}, {0.256, "12s"}} {
				t.Logf("%+v", narrow)
				s.Command("cluster", "set", "consensus.lease_duration="+narrow.lease)
				s.judgeEqualLinks(packets.Link{Mbit: narrow.mbit}, 1, int(narrow.mbit*110*15))
			}
		})
	}
}

// The file crosses the link three times: to the leader, back in the log, and back as a result. Each takes 12 s.
func TestFileThroughAFarGateway(t *testing.T) {
	onlyWithAll(t)
	s := start(t, "cubic", cluster.Options{})
	before, conn, stop := s.ballot(), s.client("r2"), s.writeSmall("r2")
	s.Shape(packets.Link{Mbit: 3})
	file, back := make([]byte, 4<<20), []byte(nil)
	rand.NewChaCha8([32]byte{}).Read(file)
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	_, err := conn.Exec(ctx, "INSERT INTO files (body) VALUES ($1)", file)
	if err == nil {
		err = conn.QueryRow(ctx, "SELECT body FROM files").Scan(&back)
	}
	if err = errors.Join(err, stop()); err != nil || !bytes.Equal(back, file) {
		t.Errorf("%d bytes of %d came back: %v", len(back), len(file), err)
	}
	if after := s.ballot(); after != before {
		t.Errorf("the ballot went from %s to %s", before, after)
	}
}

// Each upload keeps its links busy for 12 to 20 s.
func TestDrawnLinks(t *testing.T) {
	onlyWithAll(t)
	for i, congestion := range []string{"cubic", "lock cubic"} {
		t.Run(congestion, func(t *testing.T) {
			s, random := start(t, congestion, cluster.Options{}), rand.New(rand.NewPCG(*seed, uint64(i)))
			for _, mbit := range []float64{2, 5, 30} {
				link := packets.Link{Mbit: mbit, Loss: []float64{0, 0.001, 0.005}[random.IntN(3)], Queue: time.Duration(20+random.IntN(200)) * time.Millisecond}
				if congestion == "lock cubic" && link.Loss > 0 {
					mbit = min(mbit, 3) // about what cubic makes of it
				}
				rows := []int{1, 10, 500}[random.IntN(3)]
				kilobytes := max(1, int(mbit*110*float64(12+random.IntN(8)))/rows)
				t.Logf("-network.seed=%d: %+v", *seed, link)
				s.judgeEqualLinks(link, rows, kilobytes)
			}
		})
	}
}

// The leader's links alone are narrow for 7 s, and then all links lose packets for 2 s. Entries wait both times.
func TestLeaderOutlastsPassingTrouble(t *testing.T) {
	onlyWithAll(t)
	s := start(t, "cubic", cluster.Options{SteadyLeader: true})
	before, conn, sound := s.ballot(), s.client("r1"), packets.Link{Mbit: 30}
	for _, trouble := range []struct {
		link    packets.Link
		regions []string
		lasts   time.Duration
	}{{packets.Link{Mbit: floorMbit}, []string{"r1"}, 7 * time.Second}, {packets.Link{Mbit: 30, Loss: 0.3}, nil, 2 * time.Second}} {
		s.Shape(sound)
		uploaded, carried := make(chan error, 1), s.Network.Carried("r1", "r2")
		go func() { uploaded <- upload(t.Context(), conn, 20, 1000) }()
		eventually.True(t, time.Minute, "the start of the upload", func() bool { return s.Network.Carried("r1", "r2") > carried+500_000 })
		s.Shape(trouble.link, trouble.regions...)
		time.Sleep(trouble.lasts)
		s.Shape(sound)
		if err, after := <-uploaded, s.ballot(); err != nil || after != before {
			t.Fatalf("after %+v the ballot went from %s to %s; the upload: %v", trouble, before, after, err)
		}
	}
}

func TestLeaderWithBadLinksGivesWay(t *testing.T) {
	onlyWithAll(t)
	for name, link := range map[string]packets.Link{"narrow": {Mbit: 2}, "trickle": {Mbit: 0.1}, "MTU": {MTU: 1400}} {
		t.Run(name, func(t *testing.T) {
			s := start(t, "cubic", cluster.Options{AllowCopies: true})
			conn, uploaded := s.client("r1"), make(chan error, 1)
			s.Shape(link, "r1")
			began, carried := time.Now(), s.Network.Carried("r1", "r2")
			go func() { uploaded <- upload(t.Context(), conn, 1, 20_000) }()
			if link.Mbit >= floorMbit { // the server takes seconds to make and decode the file
				eventually.True(t, time.Minute, "the file on the link", func() bool { return s.Network.Carried("r1", "r2") > carried+40_000 })
				began = time.Now()
			}
			next := s.Leader("r2", "r3")
			took := time.Since(began)
			if t.Logf("%s leads after %v", next, took.Round(100*time.Millisecond)); took > 15*time.Second {
				t.Error("that is longer than stall_timeout")
			}
			if link.Mbit >= floorMbit && took < 10*time.Second { // on the other links the lease may run out
				t.Error("the leader has given way on too little evidence")
			}
			s.Exec(next, "INSERT INTO small DEFAULT VALUES")
			if link.MTU != 0 {
				s.awaitHealth("r1", "the link to region "+next+" drops large packets")
				time.Sleep(15 * time.Second)    // a proof would be overdue by now
				said, _ := s.Paxosctl("doctor") // it fails, because it has findings
				if strings.Contains(said, "its PostgreSQL") || !strings.Contains(said, "drops large packets") {
					t.Errorf("doctor does not blame the link alone: %s", said)
				}
			}
			s.Shape(packets.Link{})
			t.Logf("the upload: %v", <-uploaded)
			s.AwaitEqual()
		})
	}
}
