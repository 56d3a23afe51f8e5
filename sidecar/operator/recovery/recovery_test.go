package recovery

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"quorate/paxosgroup"
	"quorate/paxosgroup/slotlog"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/operator/recovery/merge"
	"quorate/sidecar/operator/recovery/recoverypb"
)

const oldID, newID = 0x01d, 0x2e3

// survivor is a witness with the real files of a region.
type survivor struct {
	t   *testing.T
	cfg *config.Config
	log interface {
		Log
		newLog
	}
	*Region
}

func (s *survivor) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func newEmptySurvivor(t *testing.T, dirs int) *survivor {
	s := &survivor{t: t, cfg: &config.Config{Region: "r3", DataDir: t.TempDir(), Log: config.Log{SegmentBytes: 64 << 10}}}
	if s.cfg.Log.Dir = t.TempDir(); dirs > 1 {
		s.cfg.Log.Dirs = []string{s.cfg.Log.Dir, t.TempDir()}
	}
	s.must(cluster.BeginAnew(s.cfg.DataDir, &cluster.Identity{ClusterID: oldID, Region: "r3", ReplicaID: 3}))
	s.start()
	t.Cleanup(func() { s.close(); s.log.Close() })
	return s
}

// newSurvivor has ten chosen entries and an accepted one in each of two groups.
func newSurvivor(t *testing.T, dirs int) *survivor {
	s := newEmptySurvivor(t, dirs)
	ballot := paxosgroup.Ballot{Counter: 1, Replica: 1}
	for g := paxosgroup.GroupID(1); g <= 2; g++ {
		records := []paxosgroup.Record{{Kind: paxosgroup.RecordBase, Base: &paxosgroup.Base{}}}
		for slot := paxosgroup.Slot(1); slot <= 11; slot++ {
			e := paxosgroup.Entry{Kind: paxosgroup.KindData, Term: ballot, Payload: make([]byte, 20<<10)}
			records = append(records, paxosgroup.Record{Kind: paxosgroup.RecordAccept, Ballot: ballot, Slot: slot, Entry: e})
		}
		s.log.Append(g, append(records, paxosgroup.Record{Kind: paxosgroup.RecordChosen, Slot: 10}), nil)
	}
	return s
}

// start does what a run of the sidecar does, after ending the last one.
func (s *survivor) start() {
	s.t.Helper()
	if s.log != nil {
		s.close()
		s.log.Close()
	}
	s.must(CompleteSwitch(s.cfg))
	id, err := cluster.LoadIdentity(s.cfg.DataDir)
	s.must(err)
	c := slotlog.Config{Dir: s.cfg.Log.Dir, SegmentBytes: int64(s.cfg.Log.SegmentBytes)}
	if len(s.cfg.Log.Dirs) == 0 {
		s.log, _, err = slotlog.Open(c)
	} else {
		s.log, _, err = slotlog.OpenSet(slotlog.SetConfig{Config: c, Dirs: s.cfg.Log.Dirs})
	}
	s.must(err)
	quiet := slog.New(slog.DiscardHandler)
	s.Region, err = Open(Config{Region: s.cfg, Member: cluster.NewMember(s.cfg, id, nil, quiet, nil), Logger: quiet, Restart: func() {}})
	s.must(err)
	s.Region.log = s.log
}

func target(attempt uint64) *recoverypb.Target {
	return &recoverypb.Target{ClusterId: oldID, Attempt: attempt}
}

func (s *survivor) freezeFor(attempt uint64, lost ...string) error {
	defer s.start()
	return s.freeze(&recoverypb.FreezeRequest{Target: target(attempt), Lost: lost})
}

func (s *survivor) prepareAs(attempt, clusterID uint64) {
	s.t.Helper()
	logs, _, err := s.scan()
	s.must(err)
	holders := []merge.Holder{{Name: "r3", Logs: logs, Database: true}}
	p, err := merge.Merge(holders)
	s.must(err)
	text, err := json.Marshal(decision{ClusterID: clusterID, Plan: p, Members: p.Members(holders, []paxosgroup.Member{{ID: 3, Region: "r3", Kind: paxosgroup.Learner}})})
	s.must(err)
	begun, err := s.prepare(s.t.Context(), &recoverypb.PrepareRequest{Target: target(attempt), Decision: text})
	s.must(err)
	for _, shard := range p.Shards {
		s.must(shard.Read(paxosgroup.Slot(begun.Next[uint32(shard.Group)]), holders, nil, func(entries []paxosgroup.SlotEntry) error {
			return s.append(&recoverypb.AppendRequest{Target: target(attempt), Group: uint32(shard.Group), Entries: encodeEntries(entries), Last: uint64(shard.Keep)})
		}))
	}
	s.must(s.seal(target(attempt)))
}

func TestSwitchIsCompletedAfterACrashInAnyStep(t *testing.T) {
	for dirs := 1; dirs <= 2; dirs++ {
		for done, more := 0, true; more; done++ {
			s := newSurvivor(t, dirs)
			s.must(s.freezeFor(1, "r1", "r2"))
			s.prepareAs(1, newID)
			s.must(s.switchTo(target(1)))
			s.must(s.log.Close())
			steps := switchSteps(s.cfg, s.state)
			for _, step := range steps[:done] {
				s.must(step())
			}
			more = done < len(steps)
			s.start()
			stored, err := s.log.Stored()
			s.must(err)
			id, _ := s.Region.cfg.Member.Current()
			_, left := os.Stat(filepath.Join(s.cfg.Log.Dir, newLogDir))
			if id.ClusterID != newID || s.Apart() != "" || stored[1].Chosen != 11 || stored[2].Chosen != 11 || len(stored[2].Base.Membership.Members) != 1 || left == nil {
				t.Fatalf("%d directories, %d steps: cluster %x, %q, chosen %d and %d", dirs, done, id.ClusterID, s.Apart(), stored[1].Chosen, stored[2].Chosen)
			}
		}
	}
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want %q", err, text)
	}
}

func TestOnlyTheLastAttemptIsObeyed(t *testing.T) {
	s := newSurvivor(t, 1)
	wantError(t, s.switchTo(target(0)), "has taken over")
	s.must(s.freezeFor(1, "r1", "r2"))
	wantError(t, s.switchTo(target(1)), "no new log")
	s.prepareAs(1, newID)
	wantError(t, s.freezeFor(2, "r1", "r4"), "call at least these lost")
	s.must(s.freezeFor(2, "r1", "r2", "r4"))
	wantError(t, s.switchTo(target(1)), "has taken over")
	wantError(t, s.cancel(target(1)), "has taken over")
	s.prepareAs(2, newID+1)
	s.must(s.switchTo(target(2)))
	s.start()
	// r4 may have switched in the first attempt.
	if old, first := s.successorOf(oldID).clusterID, s.successorOf(newID).clusterID; old != newID+1 || first != newID+1 || s.successorOf(newID+1).clusterID != 0 {
		t.Errorf("successors %x and %x", old, first)
	}
}

func TestFollowsOnlyTheClusterThatItIsPreparedFor(t *testing.T) {
	for next, want := range map[uint64]string{newID: "", newID + 1: "retired"} {
		s := newSurvivor(t, 1)
		s.must(s.freezeFor(1, "r1", "r2"))
		s.prepareAs(1, newID)
		s.must(s.freezeFor(2, "r1", "r2")) // too late: another survivor has switched
		s.must(s.follow(t.Context(), "r4", successor{clusterID: next}))
		s.start()
		if is, _, _ := strings.Cut(s.Apart(), ":"); is != want || s.successorOf(oldID).clusterID != next {
			t.Errorf("after the news of %x: %q", next, s.Apart())
		}
	}
}

// Replica 3 retires if the recovery knew it, and passes on which replicas that knew.
func TestOnlyAReplicaThatThePlanKnewRetires(t *testing.T) {
	for below, retires := range map[paxosgroup.ReplicaID]bool{0: true, 3: false, 4: true} {
		s, next := newSurvivor(t, 1), successor{clusterID: newID, replicasBelow: below}
		s.must(s.follow(t.Context(), "r1", next))
		s.start()
		if (s.Apart() != "") != retires || (s.successorOf(oldID) == next) != retires {
			t.Errorf("a plan that knew the replicas below %d: %q, successor %v", below, s.Apart(), s.successorOf(oldID))
		}
	}
	s := newSurvivor(t, 1)
	s.must(s.freezeFor(1, "r1", "r2"))
	s.prepareAs(1, newID)
	s.must(s.switchTo(target(1)))
	s.start()
	if got := s.successorOf(oldID); got != (successor{newID, 4, true}) {
		t.Errorf("a survivor names the successor %v", got)
	}
}

func TestCallerThatThePlanLacksStopsIt(t *testing.T) {
	stale := &report{Name: "r3", Ahead: []string{"r4", "r5"}}
	wantError(t, checkCallers([]*report{stale, {Name: "r4"}}), "it is called by r5.")
	if err := checkCallers([]*report{stale, {Name: "r4"}, {Name: "r5"}}); err != nil {
		t.Errorf("all callers take part: %v", err)
	}
	wantError(t, checkCallers([]*report{{Name: "r3", Rivals: []string{"r1"}}}), "it is called by r1.")
}

func TestSurvivorIsLostThatMayHaveSwitched(t *testing.T) {
	s := newSurvivor(t, 1)
	cancellable := func(others ...*report) error {
		return checkNoneSwitched(append(others, &report{MaySwitch: s.state.MaySwitch}))
	}
	s.must(s.freezeFor(1, "r1"))
	s.must(s.freezeFor(2, "r1", "r2"))
	s.prepareAs(2, newID)
	s.must(s.freezeFor(3, "r1", "r2"))
	s.must(cancellable())
	s.must(s.freezeFor(4, "r1", "r2", "r4"))
	s.prepareAs(4, newID+1)
	wantError(t, cancellable(), "r4 may have switched")
	s.must(cancellable(&report{})) // one was never prepared
	// r4 comes back, and had switched.
	s.must(s.follow(t.Context(), "r4", successor{clusterID: newID}))
	s.must(s.switchTo(target(4)))
}

func TestPlanWarnsIfOnlyDeposedLeadersHaveADatabase(t *testing.T) {
	const eu = merge.Main + 1
	ledBy := func(id paxosgroup.ReplicaID) *merge.Log {
		return &merge.Log{Judge: paxosgroup.Judge{Term: paxosgroup.Ballot{Counter: 1, Replica: id}}}
	}
	var reports []*report
	for id := paxosgroup.ReplicaID(1); id <= 3; id++ {
		reports = append(reports, &report{Replica: id, Name: fmt.Sprint("r", id), Logs: map[paxosgroup.GroupID]*merge.Log{merge.Main: ledBy(1), eu: ledBy(2)}})
	}
	for _, tc := range []struct {
		main, eu  paxosgroup.ReplicaID // the last leaders
		databases []string
		warning   string
	}{
		{4, 2, []string{"r1"}, "WARNING: r1 has"},
		{1, 4, []string{"r1"}, ""},
		{4, 4, []string{"r1", "r3"}, ""},
		{4, 2, []string{"r1", "r2"}, ""},
		{4, 4, []string{"r1", "r2"}, "WARNING: r1, r2 have"},
	} {
		p := &plan{Plan: &merge.Plan{Databases: tc.databases, Shards: []*merge.Shard{{Group: merge.Main, Led: tc.main}, {Group: eu, Led: tc.eu}}}}
		s, warns := &Summary{Deposed: p.deposed(reports)}, tc.warning != ""
		if text := s.Text(); strings.Contains(text, "WARNING") != warns || !strings.Contains(text, tc.warning) || s.covers(&Summary{}) == warns || !s.covers(s) {
			t.Errorf("%+v:\n%s", tc, text)
		}
	}
}

func TestPlanIsReadBackOnlyIfComplete(t *testing.T) {
	plan := &Summary{ClusterID: idText(oldID), Lost: []string{"r1"}, Survivors: []Survivor{{Region: "r2", Seeded: "two\nlines"}}, Shards: []Shard{{Name: "main", Slot: 7}}}
	asJSON, _ := json.MarshalIndent(plan, "", " ")
	for _, text := range []string{plan.Text(), string(asJSON)} {
		if got, err := ParseSummary([]byte(text)); err != nil || !reflect.DeepEqual(got, plan) {
			t.Errorf("%v: %+v", err, got)
		}
		for n := range len(strings.TrimSpace(text)) {
			if _, err := ParseSummary([]byte(text[:n])); err == nil {
				t.Fatalf("a plan of %d bytes is taken after %d", len(text), n)
			}
		}
	}
}

func TestSurvivorsThatNeedNoRecovery(t *testing.T) {
	m := paxosgroup.Membership{NextID: 6}
	for id := range paxosgroup.ReplicaID(5) {
		m.Members = append(m.Members, paxosgroup.Member{ID: id + 1, Region: fmt.Sprint("r", id+1), Kind: paxosgroup.Voter})
	}
	var reports []*report
	for _, member := range m.Members[2:] {
		reports = append(reports, &report{Replica: member.ID, Name: member.Region, Database: true, Logs: map[paxosgroup.GroupID]*merge.Log{merge.Main: {Membership: m}}})
	}
	wantError(t, checkSurvivors(Options{Lost: []string{"r1", "r2"}}, reports), "are a quorum")
	wantError(t, checkSurvivors(Options{Lost: []string{"r1", "r2"}}, reports[1:]), "neither takes part")
	m.Phase1, m.Phase2 = 4, 2
	reports[1].Logs[2] = &merge.Log{Membership: m}
	if err := checkSurvivors(Options{Lost: []string{"r1", "r2"}}, reports); err != nil {
		t.Errorf("one shard has no quorum: %v", err)
	}
}

func TestRecoveryGivesAGatewayNoVote(t *testing.T) {
	regions := []config.Region{{Name: "r1", Peer: "r1:1"}, {Name: "r2", Peer: "r2:1"}, {Name: "r3", Peer: "r3:1"}, {Name: "g", Peer: "g:1", Kind: config.KindGateway}}
	m := paxosgroup.Membership{NextID: 5, Record: config.NewRecord(regions, new(config.Default()).Shared()).Encode(), Members: []paxosgroup.Member{
		{ID: 1, Region: "r1", Kind: paxosgroup.Voter}, {ID: 2, Region: "r2", Kind: paxosgroup.Voter}, {ID: 3, Region: "r3", Kind: paxosgroup.Voter}, {ID: 4, Region: "g", Kind: paxosgroup.Learner},
	}}
	logs := map[paxosgroup.GroupID]*merge.Log{merge.Main: {Membership: m}}
	p, err := (&Coordinator{}).plan(t.Context(), Options{Lost: []string{"r1", "r2"}}, []*report{
		{Replica: 3, Name: "r3", Database: true, Logs: logs},
		{Replica: 4, Name: "g", Logs: logs, Witness: true, Gateway: true},
	})
	if err != nil {
		t.Fatal(err)
	}
	record, err := config.DecodeRecord(p.Members.Record)
	if err != nil || p.Members.Votes(4) || !record.Region("g").Region().IsGateway() || p.summary.Survivors[1] != (Survivor{Region: "g", Kind: config.KindGateway}) {
		t.Errorf("members %+v, survivors %+v, %v", p.Members, p.summary.Survivors, err)
	}
}
