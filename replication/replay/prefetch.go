package replay

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
	"quorate/replication/prefetch"
)

// While the disk is slow, further sessions look up the pages of each run as its statement is sent: see package prefetch.
// They have a superuser's rights, so they read only tables that replay itself writes with these rights. They must see a
// table as replay does. So they stop before a transaction's first command, and before it commits and gives up its locks.

const (
	// prefetchRowsMin is the number of rows from which further sessions can overtake replay.
	prefetchRowsMin = 2
	// prefetchAlwaysRowsMin is the number of rows from which a query pays although the pages come from the kernel's cache.
	prefetchAlwaysRowsMin = 64
)

func (c Config) newPrefetcher() *prefetch.Reader {
	return prefetch.NewReader(func(ctx context.Context, own map[string]string) (*pgx.Conn, error) {
		settings := c.settings()
		for _, name := range planning {
			settings[name] = "off"
		}
		settings["enable_sort"] = "off"
		maps.Copy(settings, own)
		return c.open(ctx, " prefetch", settings)
	})
}

// prefetching is the state of a transaction's prefetching.
type prefetching struct {
	allowed bool
	begun   bool // queries may wait or run
}

// prefetchFor has the pages of a run read.
func (a *applier) prefetchFor(r *run) {
	if !a.prefetching.allowed || r.rows < prefetchRowsMin || r.plan.target.owner != 0 {
		return
	}
	always := a.s.cfg.PrefetchAlways && r.op != entry.Insert && r.rows >= prefetchAlwaysRowsMin
	if !always && !a.s.prefetcher.Wanted() {
		return
	}
	columns := r.columns()
	sql, needed := r.plan.pagesQuery(r.op, columns)
	if sql == "" {
		return
	}
	a.prefetching.begun = true
	width := len(columns)
	a.s.prefetcher.Read(withNumbers(sql), r.rows, func(from, to int) [][]byte {
		params := make([][]byte, len(needed))
		for i, k := range needed {
			params[i] = appendArray(nil, r.vals[from*width:to*width], width, slices.Index(columns, k))
		}
		return params
	})
}

// settlePrefetch returns when no further session reads for this transaction.
func (a *applier) settlePrefetch() {
	if a.prefetching.begun {
		a.prefetching.begun = false
		a.s.prefetcher.Settle()
	}
}

// stopPrefetch is settlePrefetch for the rest of the transaction.
func (a *applier) stopPrefetch() {
	a.settlePrefetch()
	a.prefetching.allowed = false
}

// columns returns the plan's columns that the rows of a plain run have.
func (r *run) columns() []int {
	switch r.op {
	case entry.Insert:
		return r.plan.all()
	case entry.Delete:
		return r.plan.key
	}
	return slices.Concat(r.plan.key, r.assigned())
}

// pagesQuery returns a query that reads the pages for changes which have some columns, and the columns that are its
// parameters. It returns "" if there is no such query. An insert needs a leaf of each index, and a delete the page of
// its row. An update needs that page, and the leaves only if it changes an indexed column.
func (p *plan) pagesQuery(op entry.Op, has []int) (sql string, needed []int) {
	var leaves []string
	known := &plan{target: p.target, cols: p.cols, key: has}
	for i := range p.target.tableIndexes {
		x := &p.target.tableIndexes[i]
		if l := known.lookupBy(x, len(x.columns)); l != nil && op != entry.Delete {
			leaves = append(leaves, "(SELECT true"+l.from(known.unnestedKey, "")+" LIMIT 1)")
			for _, at := range l.key {
				needed = append(needed, has[at])
			}
		}
	}
	if op == entry.Insert && leaves == nil || op != entry.Insert && p.byKey == nil {
		return "", nil
	}
	if op != entry.Insert {
		needed = append(needed, p.key...)
	}
	slices.Sort(needed)
	needed = slices.Compact(needed)
	allLeaves := "ARRAY[" + strings.Join(leaves, ", ") + "]::bool[]"
	if op == entry.Insert {
		return "SELECT pg_catalog.count(" + allLeaves + ") FROM " + p.unnest(needed), needed
	}
	same := []string{"true"}
	for _, k := range needed {
		if !isKey(p, k) {
			same = append(same, textOf("t."+p.cols[k].name)+" = "+textOf(p.unnested(k)))
		}
	}
	// No index has ctid as a column, so the row's page is read.
	return "SELECT pg_catalog.count(f.ctid), pg_catalog.count(CASE WHEN NOT f.same THEN " + allLeaves + " END) FROM " + p.unnest(needed) +
		", LATERAL (SELECT t.ctid, " + strings.Join(same, " AND ") + " AS same" + p.fromKey(p.unnestedKey) + ") AS f", needed
}

// watchReads looks once whether the session waits for a page, unless stop is called soon. It serves a Running, which has no watchBlockers.
func (s *Session) watchReads(ctx context.Context) (stop func()) {
	done := make(chan struct{})
	look := time.AfterFunc(watchElse, func() {
		defer close(done)
		_ = s.noteRunning(ctx, watchElse) // without the look, the pieces only take longer
	})
	return func() {
		if !look.Stop() {
			<-done
		}
	}
}
