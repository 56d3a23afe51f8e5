package shardlog

import (
	"fmt"
	"testing"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

func TestFindCommit(t *testing.T) {
	const old, now = paxosgroup.Incarnation(1), paxosgroup.Incarnation(2)
	log := []struct { // the newest first
		slot paxosgroup.Slot
		in   paxosgroup.Incarnation
		xid  uint64
		end  entry.LSN
	}{
		{9, now, 1<<32 + 800, 300},
		{8, now, 1<<32 + 801, 200},
		{7, old, 900, 5000},
		{6, old, 800, 4000},
		{5, old, 799, 250},
	}
	for name, tc := range map[string]struct {
		f    Finder
		want paxosgroup.Slot
	}{
		"a transaction id":                     {Finder{Xid: 900}, 7},
		"of two equal ones the newest":         {Finder{Xid: 800}, 9},
		"with its epoch":                       {Finder{Xid: 1<<32 + 801}, 8},
		"of another epoch":                     {Finder{Xid: 2<<32 + 801}, 0},
		"an unknown one":                       {Finder{Xid: 77}, 0},
		"the end of a commit":                  {Finder{LSN: 300}, 9},
		"within a commit":                      {Finder{LSN: 201}, 9},
		"in another database":                  {Finder{LSN: 4500}, 7},
		"the end of a commit there":            {Finder{LSN: 4000}, 6},
		"higher than all":                      {Finder{LSN: 6000}, 0},
		"lower than all, so that none is sure": {Finder{LSN: 7}, 0},
	} {
		tc.f.candidates = map[paxosgroup.Incarnation]paxosgroup.Slot{}
		for _, c := range log {
			if tc.f.look(c.slot, c.in, entry.Header{Xid: c.xid, EndLSN: c.end}) {
				break
			}
		}
		if tc.f.found != tc.want {
			t.Errorf("%s: found slot %d, want %d", name, tc.f.found, tc.want)
		}
	}
}

// withoutFragments is a log of which no fragment is to be read.
type withoutFragments struct{ logOf }

func (l withoutFragments) Read(from paxosgroup.Slot, _ int) ([]paxosgroup.Delivered, error) {
	p, err := entry.Decode(l.logOf[from-1].Entry.Payload)
	if err == nil && p.Type == entry.TypeFragment {
		err = fmt.Errorf("slot %d is a fragment", from)
	}
	return l.logOf[from-1 : from], err
}

// A transaction of gigabytes does not hide what is before it.
func TestFindCommitBehindLargeOnes(t *testing.T) {
	var log withoutFragments
	add := func(kind entry.Type, xid uint64, fragment uint32) paxosgroup.Slot {
		p := entry.Payload{Type: kind, Header: entry.Header{Xid: xid, EndLSN: entry.LSN(100 * xid)}, Fragment: fragment}
		if kind == entry.TypeFragment {
			p.Body = []byte("rows")
		}
		slot := paxosgroup.Slot(len(log.logOf) + 1)
		log.logOf = append(log.logOf, paxosgroup.Delivered{Slot: slot, Verdict: paxosgroup.Effective, Entry: paxosgroup.Entry{Kind: paxosgroup.KindData, Payload: p.Append(nil)}})
		return slot
	}
	var large Spans
	at := map[uint64]paxosgroup.Slot{}
	fragments := func(xid uint64) {
		large.Begin(add(entry.TypeFragment, xid, 1))
		add(entry.TypeFragment, xid, 2)
	}
	add(entry.TypeTransaction, 1, 0) // truncated
	at[2] = add(entry.TypeTransaction, 2, 0)
	fragments(3) // an attempt that came to nothing
	fragments(3)
	at[3] = add(entry.TypeCommit, 3, 2)
	large.Finish(at[3])
	fragments(4)
	at[4] = add(entry.TypeCommit, 4, 2)
	large.Finish(at[4])
	at[5] = add(entry.TypeTransaction, 5, 0)
	fragments(6) // in flight
	chosen := paxosgroup.Slot(len(log.logOf))
	for xid := uint64(1); xid < 8; xid++ {
		found, first, err := (&Finder{Xid: xid}).Search(t.Context(), log, 1, chosen, large)
		if err != nil || found != at[xid] || found == 0 && first != 2 {
			t.Errorf("transaction %d: found slot %d from slot %d on, %v; want %d", xid, found, first, err, at[xid])
		}
	}
}
