package shard

import (
	"log/slog"
	"sync"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/replication/entry"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/ledger"
	"quorate/sidecar/host/config"
	"quorate/sidecar/shard/contact"
	"quorate/sidecar/shard/monitor"
	"quorate/sidecar/status/admin"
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

	name    string
	groupID paxosgroup.GroupID
	group   *runner.Group
	others  *cluster.Regions // as they are in this shard
	contact *contact.Log

	space     Space
	transfers Transfers
	commits   Commits
	stops     Stops

	placed   cluster.ShardRecord // of a secondary shard: where its commits are ordered
	recorded paxosgroup.Slot     // the decision about that which the database has recorded
	joins    joinState

	joinInDoubt paxosgroup.Ballot // of main: the last term in which a join was proposed with an unknown outcome

	incarnation paxosgroup.Incarnation // that view, role and account describe
	view        logView
	role        roleState
	account     ledger.Account

	truncating sync.Mutex // held during a truncation of the log; take it before mu
	admission  admission
	gathered   gathered          // what capture has received and has yet to propose
	session    *Session          // with PostgreSQL, if connected
	ledIn      paxosgroup.Ballot // in which this region last took writes; only RunRoles uses it
	applying   chan struct{}     // holds a token while a batch is applied, or while replay must pause between two
}

func newShard(set *Set, name string, group paxosgroup.GroupID) *Shard {
	others, remembered := set.others, recent.Size
	if set.main != nil {
		others, remembered = others.In(name), recent.SizeBeside
	}
	s := &Shard{
		set: set, database: set.database, cfg: set.cfg, mu: set.mu, log: set.log.With("shard", name),
		name: name, groupID: group, others: others,
		role: roleState{state: admin.StateStarting}, applying: make(chan struct{}, 1),
	}
	s.space.cfg, s.transfers.shard, s.stops.shard = set.cfg, s, s
	s.commits = Commits{shard: s, relations: entry.NewRelationCache(), recent: recent.New(remembered)}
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

// Space returns what bounds the size of the shard's log.
func (s *Shard) Space() *Space { return &s.space }

// Transfers returns what moves the shard's leadership to another region.
func (s *Shard) Transfers() *Transfers { return &s.transfers }

// Commits returns what describes and traces the shard's commits.
func (s *Shard) Commits() *Commits { return &s.commits }

// Stops returns what deals with entries that the database refuses.
func (s *Shard) Stops() *Stops { return &s.stops }

// Join gives the shard its consensus group. The replica cannot be elected before its
// database is known to be able to lead.
func (s *Shard) Join(group *runner.Group) {
	s.group = group
	s.commits.recent.Begin(group.Status().Chosen)
	group.SetRanking(s.transfers.rank)
	group.SetElectable(false)
	group.SetUnsettled(true)
}
