package admin

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"time"

	"github.com/jackc/pglogrepl"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// Backend supplies the information and performs the actions of the service. Its methods
// are called from many goroutines at once, and must return when ctx ends.
type Backend interface {
	// Status returns the state of this region and, with all, of the others in the order
	// of the configuration. A region that does not answer within the implementation's
	// own short limit is listed with Reachable false, which is not an error. Without
	// all it returns at once and asks no other region.
	Status(ctx context.Context, all bool) (ClusterStatus, error)
	// ShardStatus is Status for the log that orders a shard's commits: the shard's own or,
	// while it is folded, main's. A region takes the shard's writes if it is writable there.
	// Errors: ErrUnknownShard.
	ShardStatus(ctx context.Context, shard string, all bool) (ClusterStatus, error)
	// Transfer transfers leadership to a region, and returns when that takes writes.
	// Errors: ErrNoLeader, ErrUnknownRegion, *NotLeaderError, *CannotLeadError, ErrNotTransferred.
	Transfer(ctx context.Context, to string, how TransferOptions) (Pause, error)
	// ReadLog yields the chosen entries of a shard's log in slot order, beginning at slot
	// from (0: the oldest in the log), at most limit of them (0: all), and returns after the
	// last one chosen so far. With changes it fills LogEntry.Changes. An error of yield ends
	// it and is returned. Errors: ErrCompacted, ErrUnknownShard.
	ReadLog(ctx context.Context, shard string, from uint64, limit int, changes bool, yield func(LogEntry) error) error
	// ApplyMembers applies the membership in the leader's configuration, and describes
	// the changes. With dryRun it only describes them. Errors: ErrNoLeader.
	ApplyMembers(ctx context.Context, dryRun bool) ([]string, error)
	// Fresh returns when this region's database shows every commit that was
	// acknowledged to any client before the call. It returns the slot up to which that
	// is. It asks the leader or, without a lease, a quorum.
	Fresh(ctx context.Context) (paxosgroup.Slot, error)
	// Version returns the version of this build.
	Version() VersionInfo
	// Gateway returns where applications reach the region that leads main.
	Gateway() GatewayInfo
}

// Pause is how long clients could not write during a transfer of leadership. Drain is the
// part of it until all commits in flight had ended.
type Pause struct {
	Total, Drain time.Duration
	Ended        int // open transactions that the transfer ended
}

// TransferOptions says what a transfer may do about open transactions. With the zero value it only looks for a gap between them.
type TransferOptions struct {
	Force    bool          // end them
	PauseMax time.Duration // hold new ones once, for so long at most, if there is no gap
}

// PauseMaxDefault is the PauseMax of an operator who names none.
const PauseMaxDefault = 10 * time.Second

// RequestedOptions returns the options of an operator's request.
func RequestedOptions(force bool, pauseMaxNanoseconds *int64) TransferOptions {
	if pauseMaxNanoseconds == nil {
		return TransferOptions{Force: force, PauseMax: PauseMaxDefault}
	}
	return TransferOptions{Force: force, PauseMax: max(time.Duration(*pauseMaxNanoseconds), 0)}
}

var (
	// ErrNoLeader: no leader is known.
	ErrNoLeader = errors.New("no region leads")
	// ErrUnknownRegion: the cluster has no such region.
	ErrUnknownRegion = errors.New("no such region")
	// ErrUnknownShard: the database has no such shard.
	ErrUnknownShard = errors.New("no such shard")
	// ErrCompacted: the requested slot has been truncated from the log.
	ErrCompacted = errors.New("the log no longer holds this slot")
)

// NotLeaderError: only the region Leader can do this.
type NotLeaderError struct{ Leader string }

func (e *NotLeaderError) Error() string {
	return fmt.Sprintf("not the leader; ask region %s", e.Leader)
}

// CannotLeadError says why a region cannot take over leadership.
type CannotLeadError struct {
	Region, Reason string
	State          string // of its database, if that is the reason
}

func (e *CannotLeadError) Error() string {
	return fmt.Sprintf("region %s cannot lead: %s", e.Region, e.Reason)
}

// ErrNotTransferred begins what a leader says that has given up a transfer and leads on, so that
// nothing has changed. Older callers go by the text "not transferred, because ".
var ErrNotTransferred = errors.New("not transferred")

// LogEntry is a description of a chosen entry.
type LogEntry struct {
	Slot        paxosgroup.Slot
	Kind        string // noop, opening, config, transaction, fragment, commit or marks
	Term        paxosgroup.Ballot
	Number      uint64
	Region      string
	Incarnation paxosgroup.Incarnation
	Effective   bool
	Time        time.Time // of the commit; zero if it has none
	Xid         uint64
	EndLSN      pglogrepl.LSN
	Tables      []TableRows
	Bytes       uint64 // of the payload
	Trace       string // trace id in hex; empty: none
	Detail      string // anything else: members, marks, a fragment's number

	// Changes reads the changes from the log, a line each. A transaction may have more than fit into memory. nil: there are none.
	Changes func(each func(line string) error) error

	Database     entry.Database
	DatabaseName string // of a further database, as it is called now; empty if this region does not have it
}

// Verdict says in a word whether the entry is effective.
func (e LogEntry) Verdict() string {
	if e.Effective {
		return "effective"
	}
	return "void"
}

// TableRows counts the rows that an entry changes in a table.
type TableRows struct {
	Table string // schema.name
	Rows  uint64
}

// MainShard is the shard of all schemas that belong to no other.
const MainShard = "main"

// ConsolePath is where a browser finds the console.
const ConsolePath = "/console/"

// ClaimLasts is for how long a shard is kept for a migration that does not say that it is
// still running.
const ClaimLasts = 10 * time.Second

var shardName = regexp.MustCompile(`^[a-z][a-z0-9_]{0,30}$`)

// CheckShardName says what is wrong with a name for a shard: it becomes part of other names.
func CheckShardName(name string) error {
	if !shardName.MatchString(name) {
		return fmt.Errorf("%q cannot name a shard: use up to 31 lower-case letters, digits and underscores, a letter first", name)
	}
	return nil
}

// GatewayInfo is this sidecar's port for applications that write.
type GatewayInfo struct {
	Address  string // host:port at which it listens; empty: there is none
	Database string // the first replicated one; empty in a witness
}

// VersionInfo is the version of the answering build.
type VersionInfo struct {
	Version   string
	Commit    string
	GoVersion string
	Protocol  uint32 // version of the protocol between sidecars
	Postgres  string // version of its PostgreSQL server; empty if that has not been reached yet
}
