package replicationslots

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/replication/sqltext"
	"quorate/replication/walsend"
	"quorate/sidecar/cluster/placement"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/seeding"
	"quorate/snapshot"
	"quorate/tick"
)

const (
	// exportsMax bounds the slots that are created at a time. Each takes a walsender and a replication slot of
	// the server meanwhile, which the sidecar needs for itself too.
	exportsMax = 2
	// exportPause is the pause before another attempt, and exportTries how many may fail for other reasons than
	// transactions that are still running.
	exportPause = 250 * time.Millisecond
	exportTries = 40
	// runningEvery is how often a slot that waits for transactions looks whether they have ended.
	runningEvery = 20 * time.Millisecond
)

// export is a snapshot that has exactly the commits of a shard up to a position.
//
// It is taken over from an image, which keeps the logs and the server's WAL however large they grow. A consumer
// decides how long its snapshot lasts, so the image is released as soon as the slot exists.
type export struct {
	name  string
	end   position
	facts []byte // walsend.Facts in it

	keeper       *pgx.Conn // its transaction has exported the snapshot
	releaseImage func()    // may be called again
}

func (e *export) release() {
	e.releaseImage()
	pgsession.Close(e.keeper)
}

var errMoving = errors.New("the shard is being folded or unfolded")

// export waits for the transactions that are running, as PostgreSQL does: for each as long as patience.
func (s *Service) export(ctx context.Context, db entry.Database, shardName string, patience time.Duration) (*export, error) {
	of, err := s.cfg.Shards.Find(shardName)
	if err != nil {
		return nil, err
	}
	keeper, err := s.connector(db)(ctx)
	if err != nil {
		return nil, err
	}
	e, err := s.awaitImage(ctx, db, of, keeper, patience)
	if err != nil {
		pgsession.Close(keeper)
		return nil, cmp.Or(context.Cause(ctx), err)
	}
	if err := e.takeOver(ctx, keeper); err != nil {
		e.release()
		return nil, cmp.Or(context.Cause(ctx), err)
	}
	return e, nil
}

func (s *Service) awaitImage(ctx context.Context, db entry.Database, of *shard.Shard, conn *pgx.Conn, patience time.Duration) (*export, error) {
	for failures := 0; ; {
		if !s.main.Snapshot().Writable {
			return nil, s.notLeading()
		}
		if err := awaitRunning(ctx, conn, patience); err != nil {
			return nil, err
		}
		e, err := s.tryExport(ctx, db, of)
		if err == nil {
			return e, nil
		}
		if !errors.Is(err, context.DeadlineExceeded) {
			if failures++; failures == exportTries {
				return nil, fmt.Errorf("export a snapshot: %w", err)
			}
		}
		if tick.Sleep(ctx, exportPause) != nil {
			return nil, context.Cause(ctx)
		}
	}
}

// awaitRunning waits for the transactions that have written so far. An image would wait for them too, but it stops
// the replay of the shards that other regions lead meanwhile.
func awaitRunning(ctx context.Context, conn *pgx.Conn, patience time.Duration) error {
	var running []string
	for since := time.Now(); ; {
		before := len(running)
		err := conn.QueryRow(ctx, `SELECT array_agg(transactionid::text) FROM pg_locks
			WHERE locktype = 'transactionid' AND granted AND ($1::text[] IS NULL OR transactionid::text = ANY ($1))`, running).Scan(&running)
		if err != nil {
			return fmt.Errorf("look for running transactions: %w", err)
		}
		if running == nil {
			return nil
		}
		if len(running) != before {
			since = time.Now()
		} else if time.Since(since) > patience {
			return refuse(codeLockTimeout, "The slot waits for transaction "+running[0]+": see backend_xid in pg_stat_activity.", "canceling statement due to lock timeout")
		}
		if tick.Sleep(ctx, runningEvery) != nil {
			return context.Cause(ctx)
		}
	}
}

// tryExport returns an export with the name of an image's snapshot.
func (s *Service) tryExport(ctx context.Context, db entry.Database, of *shard.Shard) (_ *export, err error) {
	select {
	case s.exports <- struct{}{}:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	defer func() {
		if err != nil {
			<-s.exports
		}
	}()
	placed := of.Snapshot().Placement.Record
	if placed.Apart && (placed.Opened != placed.Decided || placed.Closed || len(placed.Unadmitted()) > 0) {
		return nil, errMoving
	}
	image, err := s.cfg.Snapshots.Open(ctx)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			image.Release()
		}
	}()
	if now := of.Snapshot().Placement; now.Decided != placed.Decided || now.Gate != placed.Gate || now.Joins.Last() != placed.Joins.Last() {
		return nil, errMoving
	}
	slots, err := seeding.SlotsOf(&snapshot.Rows{Slot: image.Slot, Shards: image.Shards})
	if err != nil {
		return nil, err
	}
	e := &export{name: image.SnapshotName, end: beginningOf(placed).at(slots[s.main.Name()])}
	if db != entry.FirstDatabase {
		i := slices.IndexFunc(image.Further, func(f snapshot.Further) bool { return f.ID == db })
		if i < 0 {
			return nil, errors.New("the database is being dropped")
		}
		e.name = image.Further[i].SnapshotName
	}
	if placed.Apart {
		e.end = beginningOf(placed).at(slots[of.Name()])
	}
	e.releaseImage = sync.OnceFunc(func() {
		image.Release()
		<-s.exports
	})
	return e, nil
}

// beginningOf returns the position at which a shard came into the log that orders its commits now.
func beginningOf(placed placement.Record) position {
	if !placed.Apart {
		return position{Main: placed.Decided, Own: placed.After}
	}
	p := position{Main: placed.Decided, Apart: true}
	if !placed.Closed {
		p.Own = placed.Gate
	}
	return p
}

func importSnapshot(name string) string {
	return "SET TRANSACTION SNAPSHOT " + sqltext.Literal(name)
}

// takeOver exports the image's snapshot again in an ordinary session, and reads the facts in it.
func (e *export) takeOver(ctx context.Context, keeper *pgx.Conn) error {
	e.keeper = keeper
	if _, err := keeper.Exec(ctx, "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; "+importSnapshot(e.name), pgx.QueryExecModeSimpleProtocol); err != nil {
		return fmt.Errorf("import the snapshot: %w", err)
	}
	if err := keeper.QueryRow(ctx, "SELECT pg_export_snapshot()").Scan(&e.name); err != nil {
		return fmt.Errorf("export the snapshot: %w", err)
	}
	facts, err := walsend.ReadFacts(ctx, keeper)
	if err == nil {
		e.facts = facts.Encode()
	}
	return err
}
