package wait

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"quorate/replication/entry"
)

func at(ms int) time.Time { return time.Unix(1000, 0).Add(time.Duration(ms) * time.Millisecond) }

// commitAt returns a small commit that was committed, sent, captured, chosen and confirmed at these milliseconds.
func commitAt(xid uint64, committed, sent, captured, chosen, confirmed int) *Commit {
	return &Commit{
		Header:    entry.Header{Xid: xid, EndLSN: entry.LSN(100 * xid), Changes: 1},
		Committed: at(committed), Sent: at(sent), Received: at(sent), Captured: at(captured), Proposed: at(captured), Chosen: at(chosen), Confirmed: at(confirmed),
	}
}

func enlarged(c *Commit) *Commit {
	c.Header.BodyBytes = largeBytes
	return c
}

func piece(xid uint64, number uint32) *entry.Payload {
	return &entry.Payload{Type: entry.TypePiece, Header: entry.Header{Xid: xid, Changes: 10}, Fragment: number, Body: make([]byte, 1000)}
}

func describeMain(parts Parts) string {
	main := parts.Main()
	return fmt.Sprintf("%s %s %v %s%d", main.Stage, main.Cause, parts.Took(main.Cause), main.Region, main.Behind.Header.Xid)
}

func TestEachWaitNamesItsCause(t *testing.T) {
	for _, tc := range []struct {
		name, want string // the stage, cause, time and transaction of the main part
		story      func(r *Recorder) *Commit
	}{
		{"nothing tells the flush from the decoder", "server server 2s 0", func(*Recorder) *Commit { return commitAt(5, 0, 2000, 2001, 2010, 2010) }},
		{"the record is not on disk", "server server_flush 1.95s 0", func(r *Recorder) *Commit {
			r.Flushed(499, at(10), at(11))
			r.Flushed(499, at(1950), at(1951))
			r.Flushed(500, at(2001), at(2002))
			return commitAt(5, 0, 2000, 2001, 2010, 2010)
		}},
		{"the record is on disk", "server decoder 1.96s 0", func(r *Recorder) *Commit {
			r.Flushed(400, at(-10), at(-9))
			r.Flushed(500, at(39), at(40))
			r.Flushed(900, at(1000), at(1001))
			return commitAt(5, 0, 2000, 2001, 2010, 2010)
		}},
		{"the decoder sends a large commit", "server earlier_commit 1.9s 4", func(r *Recorder) *Commit {
			r.Captured(enlarged(commitAt(4, -10, 500, 1900, 1950, 1950)))
			r.Captured(enlarged(commitAt(6, 10, 2002, 2005, 2010, 2010)))
			return commitAt(5, 0, 2000, 2001, 2010, 2010)
		}},
		{"another database sends a large commit", "capture earlier_commit 1.948s 4", func(r *Recorder) *Commit {
			r.Captured(enlarged(commitAt(4, -10, -5, 1900, 1950, 1950)))
			c := commitAt(5, 0, 1, 1902, 1950, 1950)
			c.Merged = at(1901)
			return c
		}},
		{"the decoder of another database is behind", "capture decoder 1.9s 0", func(*Recorder) *Commit {
			c := commitAt(5, 0, 1, 1902, 1950, 1950)
			c.Merged = at(1901)
			return c
		}},
		{"a small commit before it is not to blame", "server server 2s 0", func(r *Recorder) *Commit {
			r.Captured(commitAt(4, -10, 1999, 2000, 2010, 2010))
			return commitAt(5, 0, 2000, 2001, 2010, 2010)
		}},
		{"the decoder sends a running transaction", "server decoder 2s 9", func(r *Recorder) *Commit {
			r.Piece(piece(9, 1), at(-500))
			r.Piece(piece(9, 2), at(1500))
			return commitAt(5, 0, 2000, 2001, 2010, 2010)
		}},
		{"the stream was opened again", "server reconnection 1.99s 0", func(r *Recorder) *Commit {
			r.StreamOpened(at(1990))
			return commitAt(5, 0, 2000, 2001, 2010, 2010)
		}},
		{"the region had no term", "server election 1.9s 0", func(r *Recorder) *Commit {
			r.TermOpened(at(1900))
			r.StreamOpened(at(1990))
			return commitAt(5, 0, 2000, 2001, 2010, 2010)
		}},
		{"the commit is large", "capture own_size 2s 0", func(*Recorder) *Commit { return enlarged(commitAt(5, 0, 1, 2001, 2010, 2010)) }},
		{"the other regions are slow", "chosen quorum 2s 0", func(*Recorder) *Commit { return commitAt(5, 0, 1, 2, 2002, 2003) }},
		{"the leader stalls after it has sent the entry", "chosen stall 1.942s 0", func(r *Recorder) *Commit {
			r.Running(at(10))
			r.Running(at(2003))
			return commitAt(5, 0, 1, 2, 2002, 2003)
		}},
		{"a large commit fills the network", "chosen earlier_commit 1.9s 4", func(r *Recorder) *Commit {
			r.Captured(enlarged(commitAt(4, -10, -5, -1, 1902, 1902)))
			return commitAt(5, 0, 1, 2, 2002, 2003)
		}},
		{"a commit of another shard is not chosen", "release earlier_commit 2s 4", func(r *Recorder) *Commit {
			r.Hold(EarlierCommit, commitAt(3, 0, 0, 0, 0, 0), at(-5))
			r.Hold(EarlierCommit, commitAt(4, 0, 0, 0, 0, 0), at(20))
			return commitAt(5, 0, 1, 2, 10, 2010)
		}},
		{"sequences take longer than the throttle", "release sequences 1.5s 0", func(r *Recorder) *Commit {
			c := commitAt(5, 0, 1, 2, 10, 2010)
			r.Hold(EarlierCommit, c, at(2))
			r.Hold(Throttle, nil, at(11))
			r.Hold(Sequences, nil, at(510))
			return c
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var r Recorder
			c := tc.story(&r)
			r.Captured(c)
			if got := describeMain(r.Explain(nil, c)); got != tc.want {
				t.Errorf("the main part is %q, want %q", got, tc.want)
			}
		})
	}
}

func TestBlame(t *testing.T) {
	parts := new(Recorder).Explain(nil, commitAt(5, 0, 1, 2, 2002, 2003))
	for want, last := range map[string]LastOfQuorum{
		"chosen disk 1.9s r20":    {"r2", at(50), at(1950)},
		"chosen network 1.9s r30": {"r3", at(1000), at(1100)},
	} {
		if got := describeMain(parts.Blame(last)); got != want {
			t.Errorf("the main part is %q, want %q", got, want)
		}
	}
}

func TestWaitsOutsideTheStream(t *testing.T) {
	answer := func(remote bool, arrived, forwarded, answered int) Answer {
		return Answer{Gateway: "r2", Remote: remote, Arrived: at(arrived), Forwarded: at(forwarded), Answered: at(answered)}
	}
	for _, tc := range []struct {
		name, want string
		outside    Outside
		total      int
	}{
		{"a direct COMMIT runs triggers", "request deferred_triggers 2s 0", Outside{Begun: at(-2000)}, 2010},
		{"so does one of the leader's gateway", "request deferred_triggers 2s 0", Outside{Answer: answer(false, -2001, -2000, 11)}, 2012},
		{"nothing tells the network from triggers", "request request 2s 0", Outside{Answer: answer(true, -2001, -2000, 11)}, 2012},
		{"the server has begun late", "request gateway 1.997s r20", Outside{Answer: answer(true, -2001, -2000, 11), Begun: at(-5)}, 2012},
		{"the gateway's clock is behind", "request gateway 2s r20", Outside{Answer: answer(true, -2050, -50, -30)}, 2020},
		{"the gateway answers before the release", "answer gateway 890ms r20", Outside{Answer: Answer{Gateway: "r2", Answered: at(900)}}, 900},
		{"the gateway answers after the release", "remote_apply remote_apply 990ms r30", Outside{Answer: Answer{Gateway: "r2", Answered: at(1001)}}, 1001},
		{"a direct session waits for the release", "remote_apply remote_apply 990ms r30", Outside{Waiting: at(960)}, 1000},
		{"a direct session gives up", "remote_apply remote_apply 290ms r30", Outside{Waiting: at(300)}, 300},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var r Recorder
			r.Applied(400, "", at(-100))
			r.Applied(500, "r3", at(1000))
			r.Applied(600, "r4", at(1050))
			c := commitAt(5, 0, 1, 2, 9, 10)
			parts := r.Surround(r.Explain(nil, c), c, tc.outside)
			if got, total := describeMain(parts), parts[len(parts)-1].To.Sub(parts[0].From); got != tc.want || total != time.Duration(tc.total)*time.Millisecond {
				t.Errorf("the main part of %v is %q, want %q of %d ms", total, got, tc.want, tc.total)
			}
		})
	}
}

func TestPiecesOutlastOtherLargeTransactions(t *testing.T) {
	var r Recorder
	for i := range 1000 {
		r.Piece(piece(7, uint32(i+1)), at(i))
		r.Braked([]uint64{uint64(7 + i%2)}, at(i), at(i+1), "replay")
		r.Captured(enlarged(commitAt(uint64(10+i), i, i, i, i, i)))
	}
	c := commitAt(7, 1000, 1000, 1000, 1000, 1000)
	if r.Captured(c); c.Pieces.Count != 1000 || c.Pieces.Bytes != 1_000_000 || !c.Pieces.First.Equal(at(0)) || !c.Pieces.Last.Equal(at(999)) {
		t.Errorf("its pieces are %+v", c.Pieces)
	}
	if want := (Brake{at(0), 500 * time.Millisecond, "replay"}); c.Pieces.Brake != want {
		t.Errorf("its time under the brake is %+v, want %+v", c.Pieces.Brake, want)
	}
}

// Evidence and stamps come in any order here, as they do when clocks are set.
func TestPartsLeaveNoGap(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	ms := func() int { return random.IntN(1000) }
	var r Recorder
	for n := range uint64(20_000) {
		c := commitAt(n+1, ms(), ms(), ms(), ms(), ms())
		c.Received, c.Proposed, c.Reelected = at(ms()), at(ms()), n%7 == 0
		switch random.IntN(8) {
		case 0:
			r.Piece(piece(n+uint64(random.IntN(9)), uint32(random.IntN(3))), at(ms()))
		case 1:
			r.Hold(Cause(random.IntN(int(causes))), enlarged(c), at(ms()))
		case 2:
			r.TermOpened(at(ms()))
		case 3:
			r.StreamOpened(at(ms()))
		case 4:
			r.Running(at(ms()))
		case 5:
			r.Applied(c.Header.EndLSN+entry.LSN(ms())-500, "r3", at(ms()))
		default:
			r.Flushed(c.Header.EndLSN+entry.LSN(ms())-500, at(ms()), at(ms()))
		}
		r.Captured(c)
		parts := r.Explain(nil, c).Blame(LastOfQuorum{"r2", at(ms()), at(ms())})
		var stages []Stage
		end := c.Committed
		for _, p := range parts {
			if !p.From.Equal(end) || p.Took() < 0 {
				t.Fatalf("commit %d: a part does not begin where the one before ends: %+v", n, parts)
			}
			end, stages = p.To, append(stages, p.Stage)
		}
		if end.Sub(c.Committed) != c.Wait() || !slices.Equal(slices.Compact(stages), []Stage{InServer, Capturing, Proposing, Choosing, Releasing}) {
			t.Fatalf("commit %d has waited %v, and its parts are %+v", n, c.Wait(), parts)
		}
		maybe := func() time.Time { return []time.Time{{}, at(ms())}[random.IntN(2)] }
		whole := r.Surround(parts, c, Outside{Answer{Remote: n%2 == 0, Arrived: maybe(), Forwarded: maybe(), Answered: maybe()}, maybe(), maybe()})
		for i, p := range whole {
			if i > 0 && !p.From.Equal(whole[i-1].To) || p.Took() < 0 {
				t.Fatalf("commit %d: the whole wait has a gap: %+v", n, whole)
			}
		}
	}
	if len(r.large) > largeMax || len(r.holds) > holdsMax || len(r.flushes) > flushesMax {
		t.Errorf("the recorder has %d large transactions, %d holds and %d flushes", len(r.large), len(r.holds), len(r.flushes))
	}
}
