package ahead

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/pgsession"
)

const (
	// A build is watched closely until its index appears, because replay waits for that.
	watchAppearing = 10 * time.Millisecond
	watchElse      = 200 * time.Millisecond
	// blockedMax is how long a build may wait for a lock while replay waits for the build.
	blockedMax = 2 * time.Second
	// endWithin bounds the wait for a terminated build's process.
	endWithin = 2 * time.Second
)

// builtCode is the SQLSTATE with which quorate.index_ends keeps a finished build from becoming valid.
const builtCode = "P0Q09"

// validatedPhase follows the validation: the index has every row that a new snapshot sees.
const validatedPhase = "waiting for old snapshots"

// announcement is one build in the leader's message; see quorate.announce_builds.
type announcement struct {
	Token string
	Name  string
	Shape struct {
		Table, Using string // as SQL
		Unique       bool
	}
	raw json.RawMessage
}

func (a *announcement) hiddenName() string { return "quorate_ahead_" + a.Token }

func (a *announcement) statement() string {
	kind := "INDEX"
	if a.Shape.Unique {
		kind = "UNIQUE INDEX"
	}
	return fmt.Sprintf("CREATE %s CONCURRENTLY %s ON %s USING %s", kind, pgx.Identifier{a.hiddenName()}.Sanitize(), a.Shape.Table, a.Shape.Using)
}

// build is one build ahead.
type build struct {
	announcement
	cancel   context.CancelCauseFunc
	appeared chan struct{} // closed when the hidden index is in the catalog
	done     chan struct{} // closed when nothing of it runs any more
	awaited  atomic.Bool   // by replay

	mu     sync.Mutex
	status Status
}

func (b *build) current() Status {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.status
}

func (b *build) update(change func(*Status)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	change(&b.status)
}

// run returns nil if the index is complete.
func (b *build) run(ctx context.Context, cfg Config) error {
	watcher, err := cfg.Connect(ctx)
	if err != nil {
		return err
	}
	defer pgsession.Close(watcher)
	conn, err := cfg.Connect(ctx)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	var refusal *string
	if err := conn.QueryRow(ctx, "SELECT quorate.prepare_build($1)", string(b.raw)).Scan(&refusal); err != nil {
		return fmt.Errorf("prepare the session: %w", err)
	}
	if refusal != nil {
		return errors.New(*refusal)
	}

	// The server would go on building for a client that has gone, so both connections outlive ctx
	// until the process is terminated.
	lasting, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(endWithin, abort) })()
	pid := conn.PgConn().PID()
	ended := make(chan struct{})
	var result error
	go func() {
		defer close(ended)
		result = conn.PgConn().ExecParams(lasting, b.statement(), nil, nil, nil, nil).Read().Err
	}()
	err = b.watch(ctx, ended, func() (sight, error) { return look(lasting, watcher, pid, b.hiddenName(), cfg.ReplayName) })
	if !errors.Is(err, errEnded) {
		defer time.AfterFunc(endWithin, abort).Stop()
		if _, failed := pgsession.TerminateOwn(lasting, watcher.PgConn(), "SELECT $1::int AS pid", fmt.Sprint(pid)); failed != nil {
			abort()
		}
		<-ended
		return err
	}
	if pg, ok := errors.AsType[*pgconn.PgError](result); ok && pg.Code == builtCode {
		return nil
	}
	return cmp.Or(result, errors.New("the index became valid: an event trigger of Quorate is disabled"))
}

var errEnded = errors.New("the statement has ended")

// watch returns nil when the build has passed its validation, and otherwise why it must end.
func (b *build) watch(ctx context.Context, ended <-chan struct{}, look func() (sight, error)) error {
	appeared, unblocked := false, time.Now()
	for {
		s, err := look()
		if err != nil {
			return err
		}
		if s.exists && !appeared {
			appeared = true
			close(b.appeared)
		}
		awaited := b.awaited.Load()
		if !s.blocked || !awaited {
			unblocked = time.Now()
		}
		switch {
		case s.phase == validatedPhase:
			return nil
		case s.blocksReplay:
			return errors.New("replay needs its lock")
		case time.Since(unblocked) > blockedMax:
			return errors.New("it waits for another session's lock")
		}
		b.update(func(st *Status) { st.Phase, st.Percent = s.phase, s.percent })
		pause := watchElse
		if !appeared {
			pause = watchAppearing
		}
		select {
		case <-ended:
			return errEnded
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(pause):
		}
	}
}

// sight is what the server shows of a build.
type sight struct {
	exists, blocked, blocksReplay bool
	phase                         string
	percent                       int // of the phase
}

func look(ctx context.Context, conn *pgx.Conn, pid uint32, index, replayName string) (s sight, err error) {
	err = conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_class c WHERE c.relname = $2),
		       EXISTS (SELECT FROM pg_stat_get_activity($1) a WHERE a.wait_event_type = 'Lock'),
		       EXISTS (SELECT FROM pg_stat_activity a WHERE CASE WHEN a.application_name = $3 AND a.wait_event_type = 'Lock' THEN $1 = ANY (pg_blocking_pids(a.pid)) END),
		       coalesce(p.phase, ''), least(100, coalesce(100 * p.tuples_done / nullif(p.tuples_total, 0), 100 * p.blocks_done / nullif(p.blocks_total, 0), 0))::integer
		  FROM (SELECT) one LEFT JOIN pg_stat_progress_create_index p ON p.pid = $1`, int32(pid), index, replayName).
		Scan(&s.exists, &s.blocked, &s.blocksReplay, &s.phase, &s.percent)
	if err != nil {
		return s, fmt.Errorf("watch the build: %w", err)
	}
	return s, nil
}
