package shard

import (
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/replication/entry"
	"quorate/sidecar/admin"
	"quorate/sidecar/cluster"
	"quorate/sidecar/config"
	"quorate/sidecar/ledger"
	"quorate/sidecar/shard/monitor"
	"quorate/sidecar/shardlog"
	"quorate/tracing/recent"
)

// Shard is one log in this region, and the part that the database plays in it. The monitor guards
// its mutable fields.
type Shard struct {
	set      *Set
	database Database
	cfg      *config.Config
	mu       *monitor.Monitor
	log      *slog.Logger

	name      string
	groupID   paxosgroup.GroupID
	group     *runner.Group
	others    *cluster.Regions     // as they are in this shard
	relations *entry.RelationCache // for descriptions of entries
	recent    *recent.Commits      // when the newest commits passed their stages here
	disk      Disk

	holds       shardlog.Holds
	retention   retention
	room        room
	truncating  sync.Mutex // held during a truncation; take it before mu
	stall       stall      // see stuck
	connectedAt time.Time  // the same

	placed   cluster.ShardRecord // of a secondary shard: where its commits are ordered
	recorded paxosgroup.Slot     // the decision about that which the database has recorded

	incarnation paxosgroup.Incarnation // that view, role and account describe
	view        logView
	role        roleState
	account     ledger.Account

	gathered gathered          // what capture has received and has yet to propose
	session  *Session          // with PostgreSQL, if connected
	ledIn    paxosgroup.Ballot // in which this region last took writes; only RunRoles uses it
	applying chan struct{}     // holds a token while a batch is applied, or while replay must pause between two

	drainFailure atomic.Pointer[error] // of the last attempt to hand over because the region is drained
}

func newShard(set *Set, name string, group paxosgroup.GroupID) *Shard {
	others, remembered := set.others, recent.Size
	if set.main != nil {
		others, remembered = others.In(name), recent.SizeBeside
	}
	s := &Shard{
		set: set, database: set.database, cfg: set.cfg, mu: set.mu, log: set.log.With("shard", name),
		name: name, groupID: group, others: others, relations: entry.NewRelationCache(), recent: recent.New(remembered),
		role: roleState{state: admin.StateStarting}, applying: make(chan struct{}, 1),
	}
	s.account = ledger.NewAccount(group, 0)
	return s
}

// Name returns the shard's name.
func (s *Shard) Name() string { return s.name }

// GroupID returns the number of the shard's consensus group.
func (s *Shard) GroupID() paxosgroup.GroupID { return s.groupID }

// Group returns the shard's consensus group.
func (s *Shard) Group() *runner.Group { return s.group }

// Peers returns the other regions as they are in this shard.
func (s *Shard) Peers() *cluster.Regions { return s.others }

// Logger returns a logger whose messages name the shard.
func (s *Shard) Logger() *slog.Logger { return s.log }

// Disk returns the disk space of the shard's log.
func (s *Shard) Disk() Disk { return s.disk }

// Relations returns the cache for decoding the shard's entries.
func (s *Shard) Relations() *entry.RelationCache { return s.relations }

// Holds returns what keeps the shard's log from being truncated.
func (s *Shard) Holds() *shardlog.Holds { return &s.holds }

// Disk is the disk space of the shard's log.
type Disk struct {
	Bytes func() int64                      // size of the log
	CutTo func(left int64) paxosgroup.Slot  // see slotlog.Log.CutTo
	Kept  func(after paxosgroup.Slot) int64 // see slotlog.Log.Kept
	Free  func() (free, disk int64)         // see slotlog.Room
	Room  func() (full, low bool)

	Exhausted func() bool // see slotlog.Room
}

// Join gives the shard its consensus group. The replica cannot be elected before its
// database is known to be able to lead.
func (s *Shard) Join(group *runner.Group) {
	s.group = group
	s.recent.Begin(group.Status().Chosen)
	group.SetElectable(false)
	group.SetUnsettled(true)
}
