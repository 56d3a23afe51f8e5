package capture

import (
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/replication/xid"
)

// Config says where to capture from. Optional settings take their defaults if they are
// zero.
type Config struct {
	ConnString      string // URL or key/value pairs of the local server and the replicated database; its user needs REPLICATION
	ApplicationName string // the name that synchronous_standby_names lists; default "quorate"
	ReplicationSlot string
	Publication     string
	Handler         Handler
	Logger          *slog.Logger // default slog.Default()

	// SameServer refuses a connection that does not reach the server which the caller knows; nil accepts all.
	SameServer pgsession.Check

	// Counter returns the last reading of the server's counter of transaction ids, and must not block. Nil: the stream
	// reads the counter only when it opens, which is enough until the server has used 2^31 ids without a write in this database.
	Counter func() xid.Reading

	// First is the stream whose confirmations this one repeats, because both go into one Merger. It also says
	// when this one is relaxed. Nil: this is that stream.
	First *Stream

	// Authentic reports whether a DDL message was written by the database's event
	// trigger. Messages that a user wrote are dropped. Nil accepts all.
	Authentic func(xid uint64, content []byte) bool
	// Unawaited is called within a transaction whose COMMIT does not wait for the stream,
	// because a gateway waits instead; nil: nobody wants to know.
	Unawaited func()
	// WantsSnapshot is called for each message with entry.WantsSnapshotPrefix, and must not wait; nil: nobody wants to know.
	WantsSnapshot func()
	// AddsKeys is called at the commit of a transaction that has a message with entry.KeysPrefix, before the Handler gets the
	// commit. replayed says that it makes no entry, as when replay has written it. It must not wait; nil: nobody wants to know.
	AddsKeys func(end entry.LSN, replayed bool)
	// HeldUp is called after a large transaction for which another commit has waited a second or
	// more, by the read loop or by Stream.Confirm; nil: nobody wants to know.
	HeldUp func(Holdup)

	// Pieces receives large transactions while they run, and Session serves to ask the server about them.
	// Nil: the server sends each transaction when it has committed.
	Pieces  Pieces
	Session Session

	// OneLog reports whether changes in two schemas belong in one log. A transaction with
	// others has passed the fence by force: it is announced to Torn, and then its Digest
	// follows. Nil: all belong in one.
	OneLog func(schema, other string) bool
	Torn   func(b Begin, other string)

	// AppliedApart: confirmed commits count as applied only up to the position given to
	// ConfirmApplied. COMMITs with synchronous_commit = remote_apply wait for that.
	// It may change its answer at any time, and must not block. nil: false.
	AppliedApart func() bool

	FragmentBytesMax int           // a larger transaction is split into fragments of at most this size; default 1 MiB
	StatusInterval   time.Duration // interval at which the last confirmation is repeated as a keepalive; default 1 s
	ReceiveTimeout   time.Duration // the stream ends if the server is silent for this long although asked to answer; default 60 s

	// Working reports whether the server's end of the stream exists, and so is at work;
	// then silence does not end the stream. The server decodes the rewrite of a large
	// table without sending anything, for as long as that takes, and would start over
	// in the next stream. Working must be quick. Nil: not known.
	Working func() bool
}

const (
	fragmentBytesMaxDefault = 1 << 20
	fragmentBytesMaxLimit   = 32 << 20
	blockBytesMax           = 1 << 20 // other commits wait while a block is sent
	statusIntervalDefault   = time.Second
	receiveTimeoutDefault   = time.Minute
	connectTimeout          = 10 * time.Second
	closeTimeout            = 2 * time.Second
)

var replicationSlotName = regexp.MustCompile(`^[a-z0-9_]{1,63}$`)

// complete fills in defaults, and returns all errors at once.
func (c *Config) complete() error {
	if c.ApplicationName == "" {
		c.ApplicationName = "quorate"
	}
	if c.Logger == nil {
		c.Logger = slog.Default()
	}
	if c.FragmentBytesMax == 0 {
		c.FragmentBytesMax = fragmentBytesMaxDefault
	}
	if c.StatusInterval == 0 {
		c.StatusInterval = statusIntervalDefault
	}
	if c.ReceiveTimeout == 0 {
		c.ReceiveTimeout = receiveTimeoutDefault
	}
	var errs []error
	if !replicationSlotName.MatchString(c.ReplicationSlot) {
		errs = append(errs, fmt.Errorf("setting ReplicationSlot is %q: a name has 1 to 63 lower-case letters, digits and underscores", c.ReplicationSlot))
	}
	if c.Publication == "" {
		errs = append(errs, errors.New("setting Publication is missing"))
	}
	if c.Handler == nil {
		errs = append(errs, errors.New("setting Handler is missing"))
	}
	if c.Pieces != nil && c.Session == nil {
		errs = append(errs, errors.New("setting Session is missing, which Pieces needs"))
	}
	if c.FragmentBytesMax < 1 || c.FragmentBytesMax > fragmentBytesMaxLimit {
		errs = append(errs, fmt.Errorf("setting FragmentBytesMax is %d, not in 1 to %d", c.FragmentBytesMax, fragmentBytesMaxLimit))
	}
	if c.StatusInterval < 0 || c.ReceiveTimeout < 0 {
		errs = append(errs, errors.New("settings StatusInterval and ReceiveTimeout must be above zero"))
	}
	return errors.Join(errs...)
}

// blockBytes returns how much memory the changes of running transactions take before the server sends a block.
// 64 kB is the least that it accepts.
func blockBytes(fragmentBytesMax int) int { return min(max(fragmentBytesMax, 64<<10), blockBytesMax) }

// connConfig returns the configuration of the replication connection.
func (c *Config) connConfig() (*pgconn.Config, error) {
	cc, err := pgconn.ParseConfig(c.ConnString)
	if err != nil {
		return nil, fmt.Errorf("parse connection string: %w", err)
	}
	if cc.ConnectTimeout == 0 {
		cc.ConnectTimeout = connectTimeout
	}
	return cc, nil
}

// session describes the replication connection. The settings that pgsession fixes make the same commit give the same
// bytes in every session.
func (c *Config) session() pgsession.Options {
	settings := map[string]string{}
	settings["replication"] = "database"
	settings["lc_messages"] = "C" // see TooLarge
	// Beyond this much a transaction is written to a file and read back, row by row. The server
	// takes the memory only for as long as it decodes one. With its default of 64 MB a new leader
	// takes twice as long to get past a large transaction that replay has just written.
	settings["logical_decoding_work_mem"] = "256MB"
	if c.Pieces != nil {
		// Here the server sends the largest running transaction instead.
		settings["logical_decoding_work_mem"] = fmt.Sprintf("%dkB", blockBytes(c.FragmentBytesMax)>>10)
	}
	return pgsession.Options{Name: c.ApplicationName, Settings: settings}
}
