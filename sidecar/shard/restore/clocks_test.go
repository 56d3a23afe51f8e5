package restore

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// dated returns an archive with one commit in each object, dated that many seconds after the image.
// The objects are ten minutes apart.
func dated(start time.Time, seconds ...int) history {
	h := history{image: backup.Image{ID: "image", Time: start, Logs: []backup.ImageLog{{Group: mainLog, Shard: mainShard}}}}
	var log []paxosgroup.Delivered
	for i, after := range seconds {
		at, written := start.Add(time.Duration(after)*time.Second), start.Add(time.Duration(10*i+9)*time.Minute)
		p := entry.Payload{Type: entry.TypeTransaction, Header: entry.Header{CommitTime: at, Checksum: entry.Checksum(0, []byte("x")), BodyBytes: 1}, Body: []byte("x")}
		log = append(log, paxosgroup.Delivered{Slot: slot(i + 1), Verdict: paxosgroup.Effective, Entry: paxosgroup.Entry{Kind: paxosgroup.KindData, Payload: p.Append(nil)}})
		h.objects = append(h.objects, backup.LogObject{
			Name: fmt.Sprint("log/", i), Written: written, Complete: written,
			Pieces: []backup.Piece{{Group: mainLog, Shard: mainShard, After: slot(i), Last: slot(i + 1), Earliest: at, Latest: at}},
		})
	}
	h.read = func(_ group, from slot, _ int) ([]paxosgroup.Delivered, error) { return log[from-1:], nil }
	return h
}

func TestNoClockEndsARestoreSilently(t *testing.T) {
	const month = 30 * 86400
	start := time.Unix(1_800_000_000, 0).UTC()
	for name, tc := range map[string]struct {
		commits        []int
		target         int
		noted, refused bool
	}{
		"a right clock":                     {commits: []int{10, 700, 1300}, target: 600},
		"commits that overtake each other":  {commits: []int{10, 601, 600}, target: 600},
		"a clock that was set back by 20 s": {commits: []int{10, 610, 590}, target: 600, noted: true},
		"a wrong clock after the target":    {commits: []int{10, 700, month, 1900}, target: 600},
		"a commit of next month":            {commits: []int{10, month, 1300}, target: 1700, refused: true},
		"the same, for a long time":         {commits: []int{10, month, month, month, month, 100}, target: 600, refused: true},
	} {
		h := dated(start, tc.commits...)
		plan, err := choose(h, Target{Kind: AtTime, Time: start.Add(time.Duration(tc.target) * time.Second)})
		unreachable, refused := errors.AsType[*UnreachableError](err)
		if refused {
			nearest := unreachable.Nearest
			nearest.group = mainLog
			plan, err = choose(h, nearest)
		}
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if refused != tc.refused || (len(plan.Notes) > 0) != tc.noted || plan.Cut[mainLog] != 1 {
			t.Errorf("%s: refused is %v, the cut is %v, and the notes are %q", name, refused, plan.Cut, plan.Notes)
		}
	}
}

func TestShardsThatEndByAWrongClock(t *testing.T) {
	h := dated(time.Unix(1_800_000_000, 0).UTC(), 10, 700, 20)
	h.image.Logs = append(h.image.Logs, backup.ImageLog{Group: 2, Shard: "eu"})
	for at, notes := range map[slot]int{2: 0, 3: 1} {
		plan, err := choose(h, Target{Kind: AtSlot, Slot: at, group: mainLog})
		if err != nil || len(plan.Notes) != notes {
			t.Errorf("to slot %d: %+v, %v", at, plan, err)
		}
	}
}
