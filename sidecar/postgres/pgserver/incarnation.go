package pgserver

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/ownname"
	"quorate/replication/pgsession"
)

// State is what the database records about itself.
type State struct {
	Incarnation paxosgroup.Incarnation
	Opening     catalog.Opening
}

// InstanceName names the replication slot and the origin of an incarnation.
func InstanceName(inc paxosgroup.Incarnation) string { return "quorate_" + inc.String() }

func (st State) Origin() string { return InstanceName(st.Incarnation) }

// ReadState reads the database's incarnation. It is zero if Quorate is not installed,
// or only in part.
func (db *Server) ReadState(ctx context.Context, conn *pgx.Conn) (State, error) {
	id, err := catalog.ReadIdentity(ctx, conn)
	if errors.Is(err, catalog.ErrNotInstalled) {
		return State{}, nil
	}
	if err != nil {
		return State{}, err
	}
	st := State{Incarnation: paxosgroup.Incarnation(id.Incarnation)}
	if st.Incarnation == 0 {
		return st, nil
	}
	st.Opening, err = catalog.ReadOpening(ctx, conn, db.cfg.Shard)
	return st, err
}

// Restored reports whether a database that has an incarnation came from a backup or a dump:
// neither has the replication slot.
func Restored(ctx context.Context, conn *pgx.Conn) (bool, error) {
	var slot bool
	err := conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name ~ '`+ownname.LastingSlot+`')`).Scan(&slot)
	return err == nil && !slot, err
}

// CopyOf names the region of the same cluster whose backup was restored into this server; empty
// if none was. If there is a replication slot, that region's own server may be at the configured
// address.
func CopyOf(ctx context.Context, conn *pgx.Conn, clusterID, region string) (string, error) {
	id, err := catalog.ReadIdentity(ctx, conn)
	if err != nil || id.ClusterID != clusterID || id.Region == region {
		return "", err
	}
	restored, err := Restored(ctx, conn)
	if err != nil || !restored {
		return "", err
	}
	return id.Region, nil
}

// slotLostError is the ErrReplace of a database whose replication slot cannot be used.
type slotLostError struct{ name, how string }

func (e *slotLostError) Error() string {
	return fmt.Sprintf("%v: replication slot %s %s", ErrReplace, e.name, e.how)
}
func (e *slotLostError) Unwrap() error { return ErrReplace }

// SlotLost reports whether the only known fault of a database is that its replication slot cannot be used.
func SlotLost(err error) bool {
	_, lost := errors.AsType[*slotLostError](err)
	return lost
}

// RequireSlot returns the position of the incarnation's replication slot. If the slot
// cannot be used, it returns an ErrReplace, because commits without the slot were never
// captured. If a stream of an earlier sidecar process still holds the slot, it is
// terminated first, because it could move the position.
func (db *Server) RequireSlot(ctx context.Context, conn *pgx.Conn, st State) (confirmed entry.LSN, err error) {
	return db.RequireNamedSlot(ctx, conn, InstanceName(st.Incarnation))
}

// holderOfSlot selects the session that uses replication slot $1.
const holderOfSlot = "SELECT active_pid AS pid FROM pg_replication_slots WHERE slot_name = $1"

// RequireNamedSlot is RequireSlot for the replication slot of any database.
func (db *Server) RequireNamedSlot(ctx context.Context, conn *pgx.Conn, name string) (confirmed entry.LSN, err error) {
	for {
		var status, position *string
		var pid *int32
		err = conn.QueryRow(ctx, "SELECT wal_status, confirmed_flush_lsn::text, active_pid FROM pg_replication_slots WHERE slot_name = $1 AND database = current_database()", name).Scan(&status, &position, &pid)
		switch {
		case errors.Is(err, pgx.ErrNoRows):
			return 0, &slotLostError{name, "is gone"}
		case err != nil:
			return 0, err
		case status != nil && *status == "lost" || position == nil:
			return 0, &slotLostError{name, "was invalidated (max_slot_wal_keep_size)"}
		case pid == nil:
			return pglogrepl.ParseLSN(*position)
		}
		if _, err := pgsession.TerminateOwn(ctx, conn.PgConn(), holderOfSlot, name); err != nil {
			return 0, err
		}
		select {
		case <-ctx.Done():
			return 0, fmt.Errorf("replication slot %s is still held by process %d: %w", name, *pid, ctx.Err())
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// RenewSlot makes the incarnation's replication slot again if RequireSlot finds it unusable, and
// says why that was. It then leaves the database closed to clients: one that waits in COMMIT
// would hold up the creation.
func (db *Server) RenewSlot(ctx context.Context, conn *pgx.Conn, st State) (why, err error) {
	_, why = db.RequireSlot(ctx, conn, st)
	if !errors.Is(why, ErrReplace) {
		return nil, why
	}
	if err := db.ShutOut(ctx); err != nil {
		return why, err
	}
	if err := db.DropOwnSlots(ctx); err != nil {
		return why, err
	}
	defer db.WatchStranded(ctx)()
	return why, createSlot(ctx, conn, InstanceName(st.Incarnation), SetUpPatience)
}

func (db *Server) FlushLSN(ctx context.Context, conn *pgx.Conn) (entry.LSN, error) {
	var lsn entry.LSN
	err := conn.QueryRow(ctx, "SELECT pg_current_wal_flush_lsn()::text").Scan(&lsn)
	return lsn, err
}

// Empty reports whether the replicated database holds no user data. pg_cron counts by its
// tables: see failCron.
func (db *Server) Empty(ctx context.Context, conn *pgx.Conn) (bool, error) {
	var n int
	err := conn.QueryRow(ctx, `WITH users AS (SELECT oid, nspname FROM pg_namespace
			WHERE nspname NOT LIKE 'pg\_%' AND nspname NOT IN ('information_schema', 'quorate', 'quorate_fence'))
		SELECT (SELECT count(*) FROM pg_class WHERE relnamespace IN (SELECT oid FROM users))
			+ (SELECT count(*) FROM pg_proc WHERE pronamespace IN (SELECT oid FROM users))
			+ (SELECT count(*) FROM pg_type WHERE typnamespace IN (SELECT oid FROM users))
			+ (SELECT count(*) FROM pg_extension WHERE extname NOT IN ('plpgsql', 'pg_cron'))
			+ (SELECT count(*) FROM (SELECT FROM pg_largeobject_metadata LIMIT 1) l)
			+ (SELECT count(*) FROM users WHERE nspname <> 'public')`).Scan(&n)
	return n == 0, err
}

// SetUpPatience is how long to wait for a running transaction while no client writes.
const SetUpPatience = time.Minute

// SetUp makes the current content of a database the beginning of an incarnation. It
// creates schema, publication and replication slot in this order, because decoding uses
// the catalog as of each commit. logLevel is the log level to record. patience is how long to
// wait for each running transaction: from here on clients cannot write.
func (db *Server) SetUp(ctx context.Context, conn *pgx.Conn, clusterID uint64, region string, inc paxosgroup.Incarnation, at paxosgroup.Slot, logLevel int, patience time.Duration) error {
	// The cluster for which it was reserved may have been given up.
	if err := catalog.Unreserve(ctx, conn); err != nil {
		return err
	}
	err := catalog.Install(ctx, conn, catalog.Options{ClusterID: fmt.Sprintf("%016x", clusterID), Region: region, Shard: db.cfg.Shard, Level: logLevel})
	if err != nil {
		return err
	}
	// An interrupted attempt left them. Before Install they could be another region's, whose file
	// names the same server.
	dropping, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	if err := dropSlots(dropping, conn, conn.Config().Database); err != nil {
		return err
	}
	name := InstanceName(inc)
	if err := SetOrigin(ctx, conn, name, at); err != nil {
		return err
	}
	if err := createSlot(ctx, conn, name, patience); err != nil {
		return err
	}
	return catalog.WriteIncarnation(ctx, conn, uint64(inc))
}

func createSlot(ctx context.Context, conn *pgx.Conn, name string, patience time.Duration) error {
	// Creating a slot waits for every running transaction, each time for a lock.
	if _, err := conn.Exec(ctx, fmt.Sprintf("SET lock_timeout = %d", patience.Milliseconds())); err != nil {
		return err
	}
	if _, err := conn.Exec(ctx, `SELECT pg_create_logical_replication_slot($1, 'pgoutput') WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1)`, name); err != nil {
		return fmt.Errorf("create replication slot %s (it waits for running transactions): %w", name, err)
	}
	if _, err := conn.Exec(ctx, "RESET lock_timeout"); err != nil {
		return err
	}
	return nil
}

// SetOrigin creates a replication origin, and sets its progress.
func SetOrigin(ctx context.Context, conn *pgx.Conn, name string, at paxosgroup.Slot) error {
	if _, err := conn.Exec(ctx, `SELECT pg_replication_origin_create($1) WHERE NOT EXISTS (SELECT FROM pg_replication_origin WHERE roname = $1)`, name); err != nil {
		return fmt.Errorf("create replication origin %s: %w", name, err)
	}
	if at > 0 {
		if _, err := conn.Exec(ctx, "SELECT pg_replication_origin_advance($1, $2::pg_lsn)", name, entry.LSN(at).String()); err != nil {
			return fmt.Errorf("set replication origin %s: %w", name, err)
		}
	}
	return nil
}

func NewIncarnation() paxosgroup.Incarnation {
	for {
		var b [8]byte
		rand.Read(b[:])
		if inc := paxosgroup.Incarnation(binary.LittleEndian.Uint64(b[:])); inc != 0 {
			return inc
		}
	}
}
