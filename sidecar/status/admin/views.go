package admin

import (
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"
	"google.golang.org/protobuf/types/known/timestamppb"

	"quorate/paxosgroup"
	"quorate/sidecar/status/admin/adminpb"
)

// The views are the results of administrative commands as JSON, such as paxosctl prints with
// -o json. Their field names are stable.

// LeaderView is the region that takes writes.
type LeaderView struct {
	Region   string `json:"region"`
	Writable bool   `json:"writable"`
	Ballot   string `json:"ballot"`
}

// TransferView is the result of a transfer.
type TransferView struct {
	From    string   `json:"from"`
	To      string   `json:"to"`
	PauseMS *float64 `json:"pause_ms"` // null: not measured
	DrainMS *float64 `json:"drain_ms"` // part of the pause
	Ended   int      `json:"ended_transactions"`
}

// MemberView is one region's place in the group.
type MemberView struct {
	Region    string               `json:"region"`
	ReplicaID paxosgroup.ReplicaID `json:"replica_id"`
	Kind      string               `json:"kind"`
	Reachable bool                 `json:"reachable"`
	Healthy   bool                 `json:"healthy"`
}

// MembersView is the membership.
type MembersView struct {
	Phase1Quorum      int          `json:"phase1_quorum"`
	Phase2Quorum      int          `json:"phase2_quorum"`
	DurabilityRegions int          `json:"durability_regions"`
	Members           []MemberView `json:"members"`
}

// ChangesView is the result of a change.
type ChangesView struct {
	DryRun  bool     `json:"dry_run"`
	Changes []string `json:"changes"`
}

// ShardView is a shard.
type ShardView struct {
	Name      string   `json:"name"`
	Schemas   []string `json:"schemas"` // of main: none, it has all others
	Apart     bool     `json:"apart"`   // it has a log of its own
	Leader    string   `json:"leader"`  // the region that takes its writes; "" if none is known
	Preferred string   `json:"preferred_leader"`
	Chosen    uint64   `json:"chosen"`
}

// PlacedView is the result of a change of a shard.
type PlacedView struct {
	Name    string  `json:"name"`
	PauseMS float64 `json:"pause_ms"`
}

// MigratedView is the result of a migration.
type MigratedView struct {
	Name          string   `json:"name"`
	FoldPauseMS   *float64 `json:"fold_pause_ms"`   // null: the shard was folded before
	UnfoldPauseMS *float64 `json:"unfold_pause_ms"` // null: the shard is folded still, or the pause is not known
	ExitCode      int      `json:"exit_code"`       // of the command
	Error         string   `json:"error,omitempty"` // of the command or of paxosctl
}

// EntryView is one entry of the log.
type EntryView struct {
	Slot        uint64      `json:"slot"`
	Kind        string      `json:"kind"`
	Term        string      `json:"term"`
	Number      uint64      `json:"number"`
	Region      string      `json:"region"`
	Incarnation string      `json:"incarnation"`
	Verdict     string      `json:"verdict"`
	Time        *time.Time  `json:"time"` // null: the entry has none
	Xid         uint64      `json:"xid"`
	EndLSN      string      `json:"end_lsn"`
	Tables      []TableView `json:"tables"`
	Bytes       uint64      `json:"bytes"`
	Trace       string      `json:"trace"`
	Detail      string      `json:"detail"`
	Changes     []string    `json:"changes,omitempty"`
	// DatabaseID is set in an entry of a further database. Database is its present name, if the region knows one.
	DatabaseID string `json:"database_id,omitempty"`
	Database   string `json:"database,omitempty"`
}

// TableView is the number of rows that an entry changes in one table.
type TableView struct {
	Table string `json:"table"`
	Rows  uint64 `json:"rows"`
}

// EntryViewOf converts an entry of the log.
func EntryViewOf(e *adminpb.LogEntry) EntryView {
	v := EntryView{
		Slot:        e.GetSlot(),
		Kind:        e.GetKind(),
		Term:        fmt.Sprintf("%d.%d", e.GetTermCounter(), e.GetTermReplica()),
		Number:      e.GetNumber(),
		Region:      e.GetRegion(),
		Incarnation: fmt.Sprintf("%016x", e.GetIncarnation()),
		Verdict:     e.GetVerdict(),
		Xid:         e.GetXid(),
		EndLSN:      pglogrepl.LSN(e.GetEndLsn()).String(),
		Tables:      []TableView{},
		Bytes:       e.GetBytes(),
		Trace:       e.GetTrace(),
		Detail:      e.GetDetail(),
		Changes:     e.GetChanges(),
	}
	if e.GetTime() != nil {
		t := e.GetTime().AsTime()
		v.Time = &t
	}
	if e.GetDatabase() != 0 {
		v.DatabaseID, v.Database = fmt.Sprintf("%016x", e.GetDatabase()), e.GetDatabaseName()
	}
	for _, t := range e.GetTables() {
		v.Tables = append(v.Tables, TableView{Table: t.GetTable(), Rows: t.GetRows()})
	}
	return v
}

// TraceView is a commit's way through the regions.
type TraceView struct {
	Slot    uint64 `json:"slot"`
	Kind    string `json:"kind"` // as in paxosctl log read; empty: the log does not hold the slot any more
	Region  string `json:"region"`
	Verdict string `json:"verdict"`
	TransactionView
	EndLSN    string       `json:"end_lsn"`
	Committed *time.Time   `json:"committed"` // by the clock of its region; null: it has no time
	Wait      *WaitView    `json:"wait"`      // null: no region remembers it
	Events    []EventView  `json:"events"`
	Regions   []PassedView `json:"regions"`
}

// TransactionView describes a transaction without its rows.
type TransactionView struct {
	Xid      uint64 `json:"xid"`
	Database string `json:"database"` // empty: not known
	Rows     uint32 `json:"rows"`     // inserts, updates, deletes, truncations and schema changes
	Bytes    uint64 `json:"bytes"`    // of these; 0: the log does not hold its commit
	TraceID  string `json:"trace_id"` // empty: it is not traced
}

// WaitView is how long a COMMIT waited, and for what most of the time.
type WaitView struct {
	MS          float64          `json:"ms"`
	Cause       string           `json:"cause"` // empty: it was too fast to be explained
	Description string           `json:"description"`
	CauseMS     float64          `json:"cause_ms"`
	Region      string           `json:"region,omitempty"` // whose network or disk is the cause
	Behind      *TransactionView `json:"behind,omitempty"` // the transaction that is the cause
}

// SlowestView is the output of paxosctl trace --slowest.
type SlowestView struct {
	Commits    []SlowCommitView  `json:"commits"`    // the slowest first
	Unanswered map[string]string `json:"unanswered"` // why the commits of a region are missing, by its name
	CoveredMS  float64           `json:"covered_ms"` // how far back the list is complete: --since, or less if commits are forgotten
}

// SlowCommitView is one commit of a SlowestView.
type SlowCommitView struct {
	Region string  `json:"region"` // that has answered its client
	Shard  string  `json:"shard"`
	Slot   uint64  `json:"slot"`
	AgeMS  float64 `json:"age_ms"` // since then
	TransactionView
	Wait *WaitView `json:"wait"`
}

// EventView is one step of a TraceView.
type EventView struct {
	AfterMS float64 `json:"after_ms"` // since the first event
	ErrorMS float64 `json:"error_ms"` // the true value is at most this far away
	Region  string  `json:"region"`
	Event   string  `json:"event"` // committed, received, captured, proposed, accepted, flushed, chosen, confirmed, answered or applied
}

// PassedView is what one region knows of a traced commit.
type PassedView struct {
	Region     string `json:"region"`
	Applied    bool   `json:"applied"`              // its database has the commit
	Witness    bool   `json:"witness"`              // it has no database
	Remembered bool   `json:"remembered"`           // it knows times
	Unanswered string `json:"unanswered,omitempty"` // why it did not answer
}

// StopView is an entry that a region could not apply.
type StopView struct {
	Region      string     `json:"region"`
	Shard       string     `json:"shard,omitempty"` // whose log has the slot; missing: main
	Slot        uint64     `json:"slot"`
	Transaction uint64     `json:"transaction"`
	Origin      string     `json:"origin"` // the region where it committed
	Committed   *time.Time `json:"committed,omitempty"`
	Statement   string     `json:"statement,omitempty"`
	Table       string     `json:"table,omitempty"`
	Key         string     `json:"key,omitempty"`
	Expected    string     `json:"expected,omitempty"`
	Found       string     `json:"found,omitempty"`
	Problem     string     `json:"problem"`
	Since       *time.Time `json:"since,omitempty"`
	Ended       *time.Time `json:"ended,omitempty"` // missing: not resolved yet
	How         string     `json:"how,omitempty"`   // applied, seeded, repaired, skipped or discarded
	From        string     `json:"from,omitempty"`
	Aid         string     `json:"aid,omitempty"`
}

// StopViewOf converts a stop of a region's replay.
func StopViewOf(region string, s *adminpb.Stop) StopView {
	return StopView{
		Region: region, Shard: s.GetShard(), Slot: s.GetSlot(), Transaction: s.GetTransaction(), Origin: s.GetRegion(), Committed: timeOf(s.GetCommitted()),
		Statement: s.GetStatement(), Table: s.GetTable(), Key: s.GetKey(), Expected: s.GetExpected(), Found: s.GetFound(), Problem: s.GetProblem(),
		Since: timeOf(s.GetSince()), Ended: timeOf(s.GetEnded()), How: s.GetHow(), From: s.GetFrom(), Aid: s.GetAid(),
	}
}

func timeOf(t *timestamppb.Timestamp) *time.Time {
	if t == nil {
		return nil
	}
	at := t.AsTime()
	return &at
}

// VerifiedView is one table's comparison.
type VerifiedView struct {
	Database string               `json:"database,omitempty"` // missing: the first one
	Table    string               `json:"table"`              // "schema" for the definitions of all objects
	Rows     uint64               `json:"rows"`
	Regions  []VerifiedRegionView `json:"regions"`
}

// VerifiedRegionView is the result for one region's copy of a table.
type VerifiedRegionView struct {
	Region      string           `json:"region"`
	Compared    bool             `json:"compared"`
	Equal       bool             `json:"equal"`
	Repaired    uint64           `json:"repaired"`
	Problem     string           `json:"problem,omitempty"`
	Differences []DifferenceView `json:"differences,omitempty"`
}

// DifferenceView is one row that differs.
type DifferenceView struct {
	Key  []string `json:"key"`
	What string   `json:"what"`
}

// DoctorView is what was found.
type DoctorView struct {
	Cluster  string         `json:"cluster"`
	MayFail  int            `json:"may_fail"` // number of regions that may fail before writes stop; negative: too many have
	Regions  []ExaminedView `json:"regions"`
	Findings []FindingView  `json:"findings"` // the most serious first
	// Notes name risks for programs. They have the severity note, and change no exit code.
	Notes []FindingView `json:"notes,omitempty"`
}

// ExaminedView is one region of a DoctorView.
type ExaminedView struct {
	Region       string   `json:"region"`
	Examined     bool     `json:"examined"`
	Version      string   `json:"version"`
	Commit       string   `json:"commit"`
	Postgres     string   `json:"postgres"`
	LogLevel     uint32   `json:"log_level"`
	ClockAheadMS *float64 `json:"clock_ahead_ms"` // of the first region that was examined; null: not measured
	ClockErrorMS *float64 `json:"clock_error_ms"`
}

// FindingView is one problem, with its fix.
type FindingView struct {
	Severity string `json:"severity"` // error or warning
	Region   string `json:"region"`   // empty: the whole cluster
	Check    string `json:"check"`
	Code     string `json:"code,omitempty"`    // of a problem in HEALTH
	Runbook  string `json:"runbook,omitempty"` // the section that explains the problem
	Problem  string `json:"problem"`
	Fix      string `json:"fix"`
}

// VersionView is the builds in use.
type VersionView struct {
	Paxosctl BuildView   `json:"paxosctl"`
	Sidecars []BuildView `json:"sidecars"` // those that answer
}

// BuildView is the build of one program.
type BuildView struct {
	Region    string `json:"region,omitempty"`
	Version   string `json:"version"`
	Commit    string `json:"commit"`
	GoVersion string `json:"go_version"`
	Protocol  uint32 `json:"protocol,omitempty"`
	Postgres  string `json:"postgres,omitempty"`
}
