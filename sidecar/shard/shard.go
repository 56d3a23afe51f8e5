package shard

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/replication/capture"
	"quorate/replication/entry"
	"quorate/replication/sequence"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/ledger"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/clients"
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
	others  *cluster.Regions // the other regions, as members of this shard
	contact *contact.Log

	space     Space
	transfers Transfers
	commits   Commits
	stops     Stops

	placed   cluster.ShardRecord // where the commits of a secondary shard are ordered
	recorded paxosgroup.Slot     // the last placement that the database has recorded
	joins    joinState

	joinInDoubt paxosgroup.Ballot // in main: the last term in which a join was proposed with an unknown outcome

	incarnation paxosgroup.Incarnation // the database that view, role and account describe
	view        logView
	role        roleState
	account     ledger.Account

	truncating sync.Mutex // held during a truncation of the log; take it before mu
	admission  admission
	gathered   gathered          // what capture has received and has yet to propose
	session    *Session          // the session with PostgreSQL; nil if it is not connected
	ledIn      paxosgroup.Ballot // the term in which this region last took writes; only RunRoles uses it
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

// Space returns the account of the disk space of the shard's log.
func (s *Shard) Space() *Space { return &s.space }

// Transfers returns the part of the shard that moves its leadership to another region.
func (s *Shard) Transfers() *Transfers { return &s.transfers }

// Commits returns the part of the shard that describes and traces its commits.
func (s *Shard) Commits() *Commits { return &s.commits }

// Stops returns the part of the shard that deals with entries that the database refuses.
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

// Database is the region's database as its shards see it. The caller holds the monitor for every method except
// DatabaseName and Incarnation. The incarnation does not change while a shard learns or has a session.
type Database interface {
	Incarnation() paxosgroup.Incarnation
	// DatabaseName returns what one of the replicated databases is called; empty: this region does not know it.
	DatabaseName(entry.Database) string
	// Synchronous reports whether a test commit was seen to wait for the sidecar.
	Synchronous() bool
	// Divergence says why the database must be repaired or replaced; empty: it need not be.
	Divergence() string
	// MarkForRepair reports commits that belong to no term.
	MarkForRepair(why string)
	// Blocked reports whether the database is closed to clients, and BlockedBy whether it waits
	// for a shard. KeepBlocked has it wait for more shards.
	Blocked() bool
	BlockedBy(*Shard) bool
	KeepBlocked(...*Shard)
	// Confirm releases every COMMIT that the ledger allows.
	Confirm()
	// PostponeCapture leaves the stream of local commits unread until a time.
	PostponeCapture(until time.Time)
	// ReplayResumed reports that a stop of replay has ended.
	ReplayResumed()
}

// Connection is what a Session asks of the region's connection to PostgreSQL.
type Connection interface {
	// BlockClients closes the database and terminates all sessions of clients. AdmitClients opens
	// it again, unless it waits for another shard.
	BlockClients(context.Context, *Shard) error
	AdmitClients(context.Context, *Shard) error
	// RenewControl returns main's control session, which is a new one if the server has ended the previous one.
	RenewControl(context.Context) (*pgx.Conn, error)
	// SetReadOnlyDefault sets whether clients' transactions are read-only by default.
	SetReadOnlyDefault(ctx context.Context, se *Session, on bool) error
	// RestoreSequences is sequence.Restore, for the sequences that are not known to be at their marks.
	RestoreSequences(context.Context, entry.Database, *pgx.Conn, sequence.Schemas) error
	// Intact reports whether the server still has all effective commits of this incarnation. The
	// caller holds the monitor.
	Intact() bool

	// The rest is for main, whose log also carries roles and settings.

	// DrainGlobals sets whether roles and settings are sent although the fence is closed.
	// SealGlobals ends that, and waits until all that was sent is effective.
	DrainGlobals(on bool)
	SealGlobals(ctx context.Context, until time.Time) error

	// NoteLeading records on disk that a fence is about to open: see package doubt.
	NoteLeading() error
}

// Clients are the sessions that go where the leader is.
type Clients interface {
	// Hold has the clients of a shard wait between two transactions, because a region, which may be this one, is
	// about to take over its writes. It returns when most of them wait. since is when the first one began to wait, or
	// zero if there are none. release says whether this region takes their writes afterwards.
	Hold(ctx context.Context, shard, to string) (since time.Time, release func(stays bool))
	// HoldSchemas is Hold for the sessions whose schema is about to join a shard.
	HoldSchemas(ctx context.Context, shard string, schemas []string, to string) (release func(stays bool))
	// Drain is Hold that ends no transaction: it waits for them as w says. If it gives up, it names them.
	Drain(ctx context.Context, shard, to string, w *clients.Wait) (since time.Time, release func(stays bool), err error)
	// Force is Hold that does not wait for the transactions which are still open after the time grace.
	Force(ctx context.Context, shard, to string, list clients.ListOpen, grace time.Duration) (since time.Time, release func(stays bool))
	// Overdue lists the server processes of the clients for which Hold has not waited.
	Overdue(shard string) []uint32
	// DrainEarlyCommits returns when no transaction can read an early commit here that may still be lost.
	DrainEarlyCommits(context.Context) error
	// Serves reports whether a process of this region's server belongs to a client of a gateway.
	Serves(process uint32) bool
	// NoteRunning notes what the server runs for clients when the sidecar starts.
	NoteRunning(context.Context, *pgx.Conn) error
}

// CPUs is the process's share of the machine: see package cputuning.
type CPUs interface {
	// Busy returns the load of the last seconds, from 0 (some CPUs were always idle) to 1.
	Busy() float64
	// UseAll has the process use all CPUs until release is called.
	UseAll() (release func())
	// ShareWith adapts the process's priority to the number of the server's sessions.
	ShareWith(sessions int)
}

// Ledger is the region's ledger of commits. The note of a position is nil unless it is a commit.
type Ledger = ledger.Ledger[*Stamps]

// Position is a position of the region's ledger.
type Position = ledger.Position[*Stamps]

// Unresolved counts the shard's captured commits that are neither effective nor undone. The caller
// holds mu.
func (s *Shard) Unresolved() int { return s.set.ledger.Unresolved(&s.account) }

// CommitOf identifies a transaction for the ledger.
func CommitOf(b capture.Begin) ledger.Commit {
	return ledger.Commit{Xid: b.Xid, LSN: b.CommitLSN, Time: b.CommitTime}
}
