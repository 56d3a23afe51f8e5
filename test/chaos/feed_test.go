package chaos

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
)

// feed compares the change feed with the lists of all rounds. Each change of a list appends one value, so the
// lists show a change that is missing, repeated, out of order, or of a commit that was lost.
type feed struct {
	run   *run
	lists map[string]string // as text by their keys, at the end of their rounds

	// interrupted has the keys of the lists that existed at the end of the round of the last adoption; nil: there was none.
	// The streams have begun again, so they may lack the first changes of these lists, or all.
	interrupted map[string]string
}

func newFeed(r *run) *feed { return &feed{run: r, lists: map[string]string{}} }

func (w *feed) schema() []string              { return nil }
func (w *feed) reset() []string               { return nil }
func (w *feed) clients() int                  { return 0 }
func (w *feed) step(context.Context, *client) {}

// check reads the streams after each round, because an adoption in the next one would delete them.
func (w *feed) check(ctx context.Context, r *run, conn *pgx.Conn) error {
	var lists map[string]string
	err := conn.QueryRow(ctx, `SELECT coalesce(jsonb_object_agg(key, items::text), '{}') FROM list`).Scan(&lists)
	if err != nil {
		return err
	}
	if r.adoptedInRound {
		w.interrupted = maps.Clone(w.lists)
		maps.Copy(w.interrupted, lists)
	}
	maps.Copy(w.lists, lists)
	w.checkStreams(ctx)
	return nil
}

func (w *feed) checkStreams(ctx context.Context) {
	r, tries := w.run, 0
	err := r.eventually(ctx, *within, func(ctx context.Context) error {
		tries++
		read := r.FeedRows
		if w.interrupted != nil {
			read = r.FeedRowsSinceRecovery
		}
		rows, err := read(ctx, r.Names[tries%len(r.Names)], r.shard, r.schema(), "list")
		if err != nil {
			return err
		}
		return w.compare(rows)
	})
	if err != nil {
		r.violate("the change feed of %s: %v", r.shard, err)
	}
	r.count("lists compared with the feed", len(w.lists))
}

func (w *feed) compare(rows []map[string]string) error {
	built := map[string]string{}
	for _, row := range rows {
		key, items, before := row["key"], row["items"], ""
		if last := strings.LastIndexByte(items, ','); last >= 0 {
			before = items[:last] + "}"
		}
		if before != built[key] && (built[key] != "" || w.interrupted[key] == "") {
			return fmt.Errorf("list %s becomes %s after %q", key, items, built[key])
		}
		built[key] = items
	}
	for _, key := range slices.Concat(slices.Sorted(maps.Keys(w.lists)), slices.Sorted(maps.Keys(built))) {
		if built[key] != w.lists[key] && (built[key] != "" || w.interrupted[key] == "") {
			return fmt.Errorf("list %s ends as %q, and the database had %q", key, built[key], w.lists[key])
		}
	}
	return nil
}

func TestFeedNotices(t *testing.T) {
	w := &feed{lists: map[string]string{"7": "{1,2,3}"}}
	for _, c := range []struct {
		changes               string
		right, rightAfterAGap bool
	}{
		{"{1} {1,2} {1,2,3}", true, true},
		{"{1,2} {1,2,3}", false, true},
		{"", false, true},
		{"{1} {1,2}", false, false},
		{"{1} {1,2,3}", false, false},
		{"{1} {1,2} {1,2} {1,2,3}", false, false},
		{"{1} {1,2,3} {1,2}", false, false},
		{"{1} {1,9} {1,2} {1,2,3}", false, false},
		{"{1} {1,2} {1,2,3} {1,2,3,4}", false, false},
	} {
		var rows []map[string]string
		for items := range strings.FieldsSeq(c.changes) {
			rows = append(rows, map[string]string{"key": "7", "items": items})
		}
		w.interrupted = nil
		if err := w.compare(rows); (err == nil) != c.right {
			t.Errorf("%s: got %v, want accepted = %t", c.changes, err, c.right)
		}
		w.interrupted = w.lists
		if err := w.compare(rows); (err == nil) != c.rightAfterAGap {
			t.Errorf("%s after a gap: got %v, want accepted = %t", c.changes, err, c.rightAfterAGap)
		}
	}
}
