package snapshot

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"quorate/replication/indexmemory"
	"quorate/replication/pgsession"
)

// index is an index that was created before there were rows.
type index struct {
	OID      uint32
	Table    uint32
	Name     string // quoted
	Computed bool
}

// buildIndexes fills the indexes of every table that has rows, those of the largest
// first. Those with expressions come last: their functions may look into other tables, such as
// spatial_ref_sys of PostGIS, and would find nothing by an index that is still empty.
func (l *loader) buildIndexes(ctx context.Context, conn *pgx.Conn, judge *judgement) error {
	rows, err := conn.Query(ctx, `SELECT i.indexrelid, i.indrelid, i.indexrelid::regclass::text, i.indexprs IS NOT NULL OR i.indpred IS NOT NULL AS computed FROM pg_index i JOIN pg_class c ON c.oid = i.indrelid JOIN pg_class x ON x.oid = i.indexrelid
		WHERE c.oid >= 16384 AND c.relkind IN ('r', 'm') AND x.relkind = 'i' AND pg_relation_size(c.oid) > 0 ORDER BY computed, pg_relation_size(c.oid) DESC, i.indexrelid`)
	var indexes []index
	if err == nil {
		indexes, err = pgx.CollectRows(rows, pgx.RowToStructByPos[index])
	}
	if err != nil {
		return fmt.Errorf("list indexes: %w", err)
	}
	plain := slices.IndexFunc(indexes, func(x index) bool { return x.Computed })
	if plain < 0 {
		plain = len(indexes)
	}
	var built []index
	for _, some := range [][]index{indexes[:plain], indexes[plain:]} {
		tooLarge, err := l.buildSome(ctx, conn, some)
		if err != nil {
			return err
		}
		built = append(built, some...)
		fitted := make(map[uint32]bool)
		for n, x := range some {
			if !tooLarge[n] || fitted[x.Table] {
				continue
			}
			fitted[x.Table] = true
			ofTable := slices.DeleteFunc(slices.Clone(built), func(y index) bool { return y.Table != x.Table })
			if err := l.journal.note(ctx, conn, stepRefit, nil); err != nil {
				return err
			}
			if err := l.fitIndexes(ctx, conn, judge, ofTable); err != nil {
				return err
			}
		}
	}
	return nil
}

// buildSome builds indexes side by side, and then one after the other those that need more memory. It reports
// which ones have an entry that does not fit.
func (l *loader) buildSome(ctx context.Context, conn *pgx.Conn, some []index) (tooLarge []bool, _ error) {
	failures := make([]error, len(some))
	err := l.inParallel(ctx, len(some), func(ctx context.Context, conn *pgx.Conn, n int) error {
		if failures[n] = l.indexOnce(ctx, conn, some[n]); isTooLarge(failures[n]) || indexmemory.Lacks(failures[n]) {
			return nil
		}
		return failures[n]
	})
	if err != nil {
		return nil, err
	}
	tooLarge = make([]bool, len(some))
	for n, x := range some {
		err := l.cfg.IndexMemory.Repeat(ctx, conn, failures[n], func() error { return l.indexOnce(ctx, conn, x) })
		if tooLarge[n] = isTooLarge(err); err != nil && !tooLarge[n] {
			return nil, naming(x, err)
		}
	}
	return tooLarge, nil
}

// naming adds the name of the index to an error at the bound of memory. The others have it.
func naming(x index, err error) error {
	if _, ok := errors.AsType[*indexmemory.BoundError](err); ok {
		return fmt.Errorf("build index %s: %w", x.Name, err)
	}
	return err
}

func buildIndex(ctx context.Context, conn *pgx.Conn, x index) error {
	if _, err := conn.Exec(ctx, "REINDEX INDEX "+x.Name); err != nil {
		return fmt.Errorf("build index %s: %w", x.Name, err)
	}
	return nil
}

// inParallel calls f for 0 to n-1, over as many connections as there may be jobs.
func (l *loader) inParallel(ctx context.Context, n int, f func(context.Context, *pgx.Conn, int) error) error {
	var next atomic.Int64
	g, ctx := errgroup.WithContext(ctx)
	for range min(l.cfg.Jobs, n) {
		g.Go(func() error {
			conn, err := l.connect(ctx)
			if err != nil {
				return err
			}
			defer pgsession.Close(conn)
			for {
				i := int(next.Add(1)) - 1
				if i >= n {
					return nil
				}
				if err := f(ctx, conn, i); err != nil {
					return err
				}
			}
		})
	}
	return g.Wait()
}

// analyze collects the planner's statistics for every table with rows. The database is
// complete without them, so errors raised by a table's own functions are only noted.
func (l *loader) analyze(ctx context.Context) error {
	return l.inParallel(ctx, len(l.m.Tables), func(ctx context.Context, conn *pgx.Conn, n int) error {
		if l.rows[n].Load() == 0 {
			return nil
		}
		_, err := conn.Exec(ctx, "ANALYZE "+quoted(l.m.Tables[n].Name))
		var said *pgconn.PgError
		if errors.As(err, &said) && !conn.IsClosed() {
			l.mu.Lock()
			l.notes = append(l.notes, fmt.Sprintf("table %s has no statistics: %v", quoted(l.m.Tables[n].Name), pgsession.RedactError(err)))
			l.mu.Unlock()
			return nil
		}
		if err != nil {
			return fmt.Errorf("analyze %s: %w", quoted(l.m.Tables[n].Name), err)
		}
		return nil
	})
}
