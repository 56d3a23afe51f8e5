package recovery

import (
	"encoding/json"
	"testing"
	"time"

	"quorate/backup"
	"quorate/backup/store"
	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/operator/recovery/merge"
)

// history returns a term with a commit in each later slot. The commits after parted are its own.
func history(last, parted paxosgroup.Slot) (entries []paxosgroup.Delivered) {
	judge := paxosgroup.NewHistory(paxosgroup.Base{})
	for slot := paxosgroup.Slot(1); slot <= last; slot++ {
		e := paxosgroup.Entry{Kind: paxosgroup.KindOpening, Term: paxosgroup.Ballot{Counter: 1, Replica: 1}, Region: "r1"}
		if slot > 1 {
			p := entry.Payload{Type: entry.TypeTransaction, Header: entry.Header{Xid: uint64(slot), CommitTime: time.Unix(int64(slot), 0)}}
			if slot > parted {
				p.Header.CommitTime = p.Header.CommitTime.Add(time.Hour)
			}
			e.Kind, e.Number, e.Payload = paxosgroup.KindData, uint64(slot-1), p.Append(nil)
		}
		entries = append(entries, paxosgroup.Delivered{Slot: slot, Entry: e, Verdict: judge.Add(e)})
	}
	return entries
}

// reportWith returns what a survivor with these chosen entries answers to a survey.
func reportWith(t *testing.T, entries []paxosgroup.Delivered) *report {
	s := newEmptySurvivor(t, 1)
	records := []paxosgroup.Record{{Kind: paxosgroup.RecordBase, Base: &paxosgroup.Base{}}}
	sent, received := &report{Name: "r3", Database: true}, &report{}
	for _, d := range entries { // each scan reads only what is new
		flushed := make(chan error, 1)
		records = append(records, paxosgroup.Record{Kind: paxosgroup.RecordAccept, Ballot: d.Entry.Term, Slot: d.Slot, Entry: d.Entry})
		s.log.Append(merge.Main, append(records, paxosgroup.Record{Kind: paxosgroup.RecordChosen, Slot: d.Slot}), func(err error) { flushed <- err })
		s.must(<-flushed)
		var err error
		sent.Logs, sent.Links, err = s.scan()
		s.must(err)
		records = nil
	}
	text, err := json.Marshal(sent)
	s.must(err)
	s.must(json.Unmarshal(text, received))
	return received
}

// The archive has ten slots in two objects. The cluster's disks may have been set back to slot 3.
func TestStoreOfAnotherHistoryIsNotMerged(t *testing.T) {
	for name, tc := range map[string]struct {
		survivor []paxosgroup.Delivered
		noted    bool // the leader has refused to continue the archive
		kept     paxosgroup.Slot
		refusal  string
	}{
		"the same history":                {survivor: history(7, 7), kept: 10},
		"the same, at an object's end":    {survivor: history(5, 5), kept: 10},
		"another history":                 {survivor: history(7, 3), refusal: "another history than region r3"},
		"another, at an object's end":     {survivor: history(5, 3), refusal: "another history than region r3"},
		"a survivor that lags":            {survivor: history(3, 3), noted: true, refusal: "has stopped archiving"},
		"a survivor that needs no object": {survivor: history(12, 3), noted: true, kept: 12},
	} {
		t.Run(name, func(t *testing.T) {
			must := (&survivor{t: t}).must
			directory, err := store.Open(t.TempDir())
			must(err)
			archive, entries := backup.New(directory, idText(oldID), backup.Keys{Unsigned: true}), history(10, 10)
			first, err := archive.WriteLog(t.Context(), backup.Writer{}, time.Now(), []backup.Run{{Group: merge.Main, Shard: mainShard, Entries: entries[:5]}})
			must(err)
			judge := paxosgroup.NewHistory(paxosgroup.Base{})
			for _, d := range entries[:5] {
				judge.Add(d.Entry)
			}
			base := judge.At(5)
			head, err := archive.WriteLog(t.Context(), backup.Writer{}, time.Now(), []backup.Run{{Group: merge.Main, Shard: mainShard, Base: base, Follows: first.Pieces[0].Link, Entries: entries[5:]}})
			must(err)
			if tc.noted {
				must(archive.RecordParting(t.Context(), backup.Writer{}, backup.Parting{Head: head.Name}))
			}

			reports := []*report{reportWith(t, tc.survivor)}
			p := &plan{Shards: map[paxosgroup.GroupID]string{}, summary: &Summary{}, holders: holdersOf(reports)}
			p.Plan, err = merge.Merge(p.holders)
			must(err)
			c := &Coordinator{OpenStore: func(string, string) (*backup.Archive, error) { return archive, nil }}
			if err = c.addStore(t.Context(), p, reports); tc.refusal != "" {
				wantError(t, err, tc.refusal)
				return
			}
			must(err)
			merged, err := merge.Merge(p.holders)
			must(err)
			if got := merged.Shard(merge.Main).Keep; got != tc.kept {
				t.Errorf("the log is kept up to slot %d, want %d", got, tc.kept)
			}
		})
	}
}
