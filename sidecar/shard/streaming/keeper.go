package streaming

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/capture"
	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/sidecar/status/health"
	"quorate/sidecar/status/replaystop"
	"quorate/tick"
)

const (
	// idleEvery is the interval of the work that does not depend on a running transaction.
	idleEvery = 2 * time.Second
	// activeEvery is the interval of the looks while one is being sent, and activeFor how long they go on after a block.
	activeEvery = 20 * time.Millisecond
	activeFor   = time.Second
	// blockedAfter is after what silence within a block the server is asked whether it waits for a lock.
	blockedAfter = 200 * time.Millisecond
	// rereadBytesMax is how much WAL a new stream may have to read again if it is not urgent, because commits wait meanwhile.
	rereadBytesMax = 64 << 20
)

// Config is what a Keeper needs of its region.
type Config struct {
	Connect func(ctx context.Context) (*pgx.Conn, error) // as a superuser
	// ConnectToServer reaches another database, and so works while the replicated one is closed.
	ConnectToServer func(ctx context.Context) (*pgx.Conn, error)
	Slot            string // the replication slot
	Streams         bool   // the settings allow running transactions, and this server's WAL has the expected layout
	Brake           bool   // writers may be slowed
	Backlog         func(now time.Time) Backlog
	Upkeep          func(ctx context.Context) // is called every few seconds
	DecodesAgain    func(capture.Reason)      // is called when a stream with running transactions is given up
	// Braked is told of each interval in which transactions were slowed, and for what.
	Braked func(xids []uint64, from, to time.Time, paceOf string)
	Health *health.Board
	Log    *slog.Logger
}

// Keeper serves the streams of one connection to the server, one after the other.
type Keeper struct {
	cfg     Config
	session session // with the server
	braking session // with the replicated database

	streams  bool      // the present stream has running transactions
	reopens  bool      // Watch has ended it
	hindered bool      // the last one that had them has met an obstacle
	since    entry.LSN // a position behind that obstacle; 0: not read yet
}

// New returns a Keeper, which is to be closed.
func New(cfg Config) *Keeper {
	k := &Keeper{cfg: cfg}
	k.session.Connect, k.braking.Connect = cfg.ConnectToServer, cfg.Connect
	return k
}

// Close ends the Keeper's sessions.
func (k *Keeper) Close() { k.closeIfUnused(0) }

func (k *Keeper) closeIfUnused(period time.Duration) {
	k.session.closeIfUnused(period)
	k.braking.closeIfUnused(period)
}

// Next reports whether the next stream is to have running transactions. It does not ask whether pieces are allowed,
// because in a new cluster they will be in a moment. Otherwise the first large transaction is an obstacle.
func (k *Keeper) Next() bool {
	k.streams, k.reopens = k.cfg.Streams && !k.hindered, false
	return k.streams
}

// Session is capture.Config.Session.
func (k *Keeper) Session(ctx context.Context, use func(context.Context, *pgx.Conn) error) error {
	return k.session.do(ctx, use)
}

// Watch runs beside a stream. It returns when ctx has ended, or when the stream is to end.
func (k *Keeper) Watch(ctx context.Context, stream *capture.Stream) {
	for !k.reopens {
		select {
		case <-ctx.Done():
			return
		case <-stream.Blocks():
			k.whileActive(ctx, stream)
		case <-tick.After(idleEvery):
			k.whileIdle(ctx)
		}
	}
}

func (k *Keeper) whileIdle(ctx context.Context) {
	k.closeIfUnused(2 * idleEvery)
	k.cfg.Upkeep(ctx)
	if k.hindered && k.mayStream(ctx) {
		k.hindered, k.since, k.reopens = false, 0, true
		k.cfg.Log.Info("large transactions are sent while they run again")
	}
}

// mayStream reports whether a new stream would begin behind the last obstacle, and not far back.
func (k *Keeper) mayStream(ctx context.Context) bool {
	var restart, confirmed, now entry.LSN
	err := k.session.do(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		return conn.QueryRow(ctx, `SELECT restart_lsn::text, confirmed_flush_lsn::text, pg_current_wal_lsn()::text FROM pg_get_replication_slots() WHERE slot_name = $1`,
			k.cfg.Slot).Scan(&restart, &confirmed, &now)
	})
	if err != nil {
		k.cfg.Log.Debug("cannot read where decoding would restart", "err", err)
		return false
	}
	if k.since == 0 {
		k.since = now
	}
	return restart >= k.since && confirmed < restart+rereadBytesMax
}

// whileActive returns when the server has sent no block for a while, and no writer is slowed.
func (k *Keeper) whileActive(ctx context.Context, stream *capture.Stream) {
	b := brake{keeper: k}
	defer b.release(ctx)
	var asked time.Time
	for active, upkeep := time.Now(), time.Now(); time.Since(active) < activeFor; {
		if b.steer(ctx, stream.Large()) {
			active = time.Now()
		}
		if silence := stream.SilentInBlock(); silence > 0 {
			active = time.Now()
			if silence >= blockedAfter && time.Since(asked) >= blockedAfter {
				if asked = time.Now(); k.endIfBlocked(ctx) {
					return
				}
			}
		}
		if time.Since(upkeep) >= idleEvery {
			upkeep = time.Now()
			k.cfg.Upkeep(ctx)
		}
		if tick.Sleep(ctx, activeEvery) != nil {
			return
		}
		select {
		case <-stream.Blocks():
			active = time.Now()
		default:
		}
	}
}

// endIfBlocked ends a walsender that waits for the lock on a type or a table of the application. It needs that
// to send a value of a composite type, and the running transaction that has made the type keeps it until its end.
// A lock on a system catalog would hold up any other walsender too.
func (k *Keeper) endIfBlocked(ctx context.Context) bool {
	const blocked = `SELECT l.pid FROM pg_get_replication_slots() s JOIN pg_lock_status() l ON l.pid = s.active_pid
		WHERE s.slot_name = $1 AND NOT l.granted AND l.relation >= 16384`
	var ended bool
	err := k.session.do(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		found, err := pgsession.TerminateOwn(ctx, conn.PgConn(), blocked, k.cfg.Slot)
		ended = len(found) > 0
		return err
	})
	if err != nil {
		k.cfg.Log.Debug("cannot look whether the walsender waits for a lock", "err", err)
	}
	if ended {
		k.hinder(capture.ReasonLockedType, errors.New("a running transaction has locked a composite type, and has stored values of it"))
	}
	return ended
}

func (k *Keeper) hinder(reason capture.Reason, why error) {
	k.hindered, k.since, k.reopens = true, 0, true
	k.cfg.DecodesAgain(reason)
	k.cfg.Log.Warn("large transactions are sent at their commit for a while, and may hold up other commits: those that are running are decoded again",
		"cause", reason, "reason", pgsession.RedactError(why))
}

// Reopens reports whether another stream follows the one that has ended with err. Watch has returned.
// An error of the server may come from a transaction that will be rolled back, so it counts only without those.
func (k *Keeper) Reopens(err error) bool {
	if !k.streams || k.reopens {
		return k.reopens
	}
	if obstacle, met := errors.AsType[*capture.AtCommitError](err); met {
		k.hinder(obstacle.Reason, err)
	} else if _, refused := errors.AsType[*capture.RefusedError](err); refused && replaystop.Refused(err) {
		k.hinder(capture.ReasonServerError, err)
	}
	return k.reopens
}
