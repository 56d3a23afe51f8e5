package replicationslots

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/replication/entry"
	"quorate/sidecar/cluster"
)

// memoryLog is a log of chosen entries after a base.
type memoryLog struct {
	base    paxosgroup.Slot
	entries []paxosgroup.Delivered // from slot 1 on
}

func (l *memoryLog) add(t *testing.T, verdict paxosgroup.Verdict, change record) {
	body, err := json.Marshal(change)
	if err != nil {
		t.Fatal(err)
	}
	payload := entry.Payload{Type: entry.TypeReplicationSlot, Body: body}
	l.entries = append(l.entries, paxosgroup.Delivered{
		Slot: paxosgroup.Slot(len(l.entries) + 1), Verdict: verdict, Entry: paxosgroup.Entry{Kind: paxosgroup.KindData, Payload: payload.Append(nil)},
	})
}

func (l *memoryLog) Read(from paxosgroup.Slot, _ int) ([]paxosgroup.Delivered, error) {
	if from <= l.base {
		return nil, runner.ErrCompacted
	}
	return l.entries[from-1 : from], nil
}

func (l *memoryLog) Chosen() (paxosgroup.Slot, <-chan struct{}) {
	return paxosgroup.Slot(len(l.entries)), nil
}
func (l *memoryLog) Status() paxosgroup.Status { return paxosgroup.Status{Base: l.base} }

func journalOf(log *memoryLog, r *registry) *journal {
	j := &journal{log: log}
	j.known.Store(r)
	return j
}

func progressAt(slot paxosgroup.Slot, facts string) progress {
	p := progress{Confirmed: position{Main: slot}}
	if facts != "" {
		p.Facts = []byte(facts)
	}
	return p
}

func TestRegistryFollowsTheLog(t *testing.T) {
	log := &memoryLog{}
	first, second := slotID{"shop", 1}, slotID{"shop", 3}
	for _, change := range []record{
		{Create: &Slot{Name: "shop", progress: progressAt(10, "old")}},
		{Drop: &first},
		{Create: &Slot{Name: "shop", Role: "copier", progress: progressAt(20, "new")}},
		{Create: &Slot{Name: "shop", Role: "late"}},
		{Advance: []advance{{first, progressAt(90, "of the dropped one")}}},
		{Lose: &first},
		{Drop: &first},
		{Advance: []advance{{second, progressAt(30, "")}}},
		{Advance: []advance{{second, progressAt(25, "backwards")}}},
	} {
		log.add(t, paxosgroup.Effective, change)
	}
	log.add(t, paxosgroup.Void, record{Drop: &second})
	whole, err := journalOf(log, &registry{}).current()
	if want := (Slot{Name: "shop", Role: "copier", Created: 3, progress: progressAt(30, "new")}); err != nil || !reflect.DeepEqual(whole.Slots["shop"], want) {
		t.Fatalf("%+v, %v; want %+v", whole, err, want)
	}

	for base := range paxosgroup.Slot(len(log.entries)) {
		before, _ := journalOf(&memoryLog{entries: log.entries[:base]}, &registry{}).current()
		text, _ := json.Marshal(before)
		var saved registry
		if err := json.Unmarshal(text, &saved); err != nil {
			t.Fatal(err)
		}
		if after, err := journalOf(&memoryLog{base, log.entries}, &saved).current(); err != nil || !reflect.DeepEqual(after, whole) {
			t.Errorf("saved at slot %d: %+v, %v; want %+v", base, after, err, whole)
		}
		if again, _ := json.Marshal(&saved); string(again) != string(text) {
			t.Errorf("saved at slot %d: later records have changed it", base)
		}
		if _, err := journalOf(&memoryLog{base + 1, log.entries}, &saved).current(); !errors.Is(err, errGap) {
			t.Errorf("saved at slot %d, with a log that begins later: %v", base, err)
		}
	}
}

func TestWhatIsWorthARecord(t *testing.T) {
	recorded := Slot{Name: "shop", Created: 1, progress: progressAt(100, "facts")}
	for _, tc := range []struct {
		name                       string
		confirmed, lastTransaction uint64
		want                       bool
	}{
		{"only the record itself was passed", 101, 99, false},
		{"a transaction was passed", 101, 101, true},
		{"a transaction was read and not confirmed", 100, 101, false},
		{"many entries without a transaction", 100 + advanceAfter, 0, true},
	} {
		u := use{slot: recorded, lastTransaction: tc.lastTransaction}
		u.slot.Confirmed.Main = paxosgroup.Slot(tc.confirmed)
		if a, due := u.due(&recorded); due != tc.want || a.Facts != nil {
			t.Errorf("%s: due is %v, with facts %q", tc.name, due, a.Facts)
		}
	}
}

func TestSlotsOfTheClusterBeforeARecoveryAreLost(t *testing.T) {
	s := &Service{cfg: Config{ClusterID: 2, Member: &cluster.Member{}}}
	if before := (&Slot{ClusterID: 1}); !s.lost(before) || s.readable(before) == nil {
		t.Error("it can be read")
	}
	if err := s.readable(&Slot{ClusterID: 2}); err != nil {
		t.Error(err)
	}
}

func TestDroppedSlotsOfTableCopiesCanBeRevived(t *testing.T) {
	r, at := &registry{Roles: map[string]grant{"copier": {}, "other": {}}}, paxosgroup.Slot(0)
	apply := func(change *record) {
		at++
		r.apply(at, change)
	}
	createAndDrop := func(name, facts string, revivable bool) {
		apply(&record{Create: &Slot{Name: name, Role: "copier", progress: progressAt(7, facts)}})
		apply(&record{Drop: &slotID{name, at}, Revivable: revivable})
	}
	const name = "pg_1_sync_2_3"
	createAndDrop(name, "facts", true)
	if r.revival(name, "other") != nil {
		t.Error("another role revives the slot")
	}
	apply(r.revival(name, "copier"))
	if got := r.Slots[name]; !reflect.DeepEqual(got.progress, progressAt(7, "facts")) || r.revival(name, "copier") != nil {
		t.Errorf("the revived slot is %+v, and %d slots are remembered", got, len(r.Dropped))
	}
	apply(&record{Drop: &slotID{name, at}})
	if r.revival(name, "copier") != nil {
		t.Error("the slot can be revived after a final drop")
	}

	for i := range droppedMax + 1 {
		createAndDrop(fmt.Sprint("pg_1_sync_2_", i), "", true)
	}
	if len(r.Dropped) != droppedMax || r.revival("pg_1_sync_2_0", "copier") != nil {
		t.Errorf("%d slots are remembered, from %s on", len(r.Dropped), r.Dropped[0].Name)
	}
	createAndDrop(name, strings.Repeat("x", droppedBytesMax+1), true)
	if len(r.Dropped) != 1 || r.revival(name, "copier") == nil {
		t.Errorf("%d slots are remembered with one of many facts; want that one alone", len(r.Dropped))
	}
}
