package differential

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/status/admin"
	"quorate/test/cluster"
)

// judge returns all that is wrong with the cluster after a try.
func (w *world) judge() error {
	if err := w.awaitReplay(nil); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(w.t.Context(), *within+hangsAfter)
	defer cancel()
	err := w.compareUnfinished(ctx)
	if err == nil {
		err = w.Differences(ctx, *within)
	}
	return errors.Join(w.incident(), err, w.verify(ctx))
}

// replayError finds PostgreSQL's or replay's own message in a sidecar's log line.
var replayError = regexp.MustCompile(`"err(?:or)?":"((?:[^"\\]|\\.)*)"`)

// incident returns an error if a region has stopped or has needed a new copy. The cause is in the error's first line.
func (w *world) incident() error {
	err := w.Objections()
	if err == nil {
		return nil
	}
	cause := ""
	if found := replayError.FindStringSubmatch(err.Error()); found != nil {
		cause = found[1]
	}
	return fmt.Errorf("a follower has stopped or needs a copy: %s\n%w", cause, err)
}

// awaitReplay returns when every follower shows all that the leader has committed. It gives up when a region has
// stopped, and when meanwhile, if there is one, returns an error.
func (w *world) awaitReplay(meanwhile func() error) error {
	ctx, leader, marker := w.t.Context(), w.Leader(), time.Now().UnixNano()
	if _, err := w.observer(leader).Exec(ctx, "INSERT INTO marker.marker VALUES ($1)", marker); err != nil {
		return errors.Join(w.incident(), fmt.Errorf("write to the leader: %w", err))
	}
	end := time.Now().Add(*within)
	for _, region := range w.Others(leader) {
		for looks := 1; ; looks++ {
			there, err := w.shows(ctx, region, marker)
			if there {
				break
			}
			if looks%20 == 0 {
				if err := w.incident(); err != nil {
					return err
				}
				if meanwhile != nil {
					if err := meanwhile(); err != nil {
						return err
					}
				}
			}
			if time.Now().After(end) {
				return fmt.Errorf("%s does not apply the log: %s (%v)", region, w.Region(region).Health, err)
			}
			time.Sleep(20 * time.Millisecond)
		}
	}
	return nil
}

// shows reports whether a region has a marker. The region may be closed to clients, for example after a kill.
func (w *world) shows(ctx context.Context, region string, marker int64) (there bool, err error) {
	conn := w.observers[region]
	if conn == nil || conn.IsClosed() {
		if conn, err = pgx.Connect(ctx, w.DSN(region)); err != nil {
			return false, err
		}
		w.observers[region] = conn
		w.t.Cleanup(func() { conn.Close(context.Background()) })
	}
	err = conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM marker.marker WHERE n = $1)", marker).Scan(&there)
	return there, err
}

// unfinishedSQL lists what interrupted commands leave behind, and pg_dump leaves out. Whether an invalid index is ready
// for inserts is each region's own matter.
const unfinishedSQL = `
	SELECT 'the invalid index ' || pg_get_indexdef(i.indexrelid)
	  FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid
	 WHERE NOT i.indisvalid AND c.relpersistence <> 't' AND c.relnamespace <> 'pg_toast'::regnamespace
	UNION ALL
	SELECT format('the pending detach of %s from %s', inhrelid::regclass, inhparent::regclass) FROM pg_inherits WHERE inhdetachpending`

// compareUnfinished waits for the followers, because no commit of the client tells them of an interrupted command.
func (w *world) compareUnfinished(ctx context.Context) error {
	leader, end := w.Leader(), time.Now().Add(*within)
	list := func(region string) ([]string, error) {
		rows, _ := w.observer(region).Query(ctx, unfinishedSQL) // CollectRows returns the error.
		return pgx.CollectRows(rows, pgx.RowTo[string])
	}
	compare := func(region string) error {
		want, err := list(leader)
		got, errGot := list(region)
		all := []error{err, errGot}
		for _, what := range slices.Concat(want, got) {
			if !slices.Contains(got, what) {
				all = append(all, fmt.Errorf("%s lacks %s", region, what))
			} else if !slices.Contains(want, what) {
				all = append(all, fmt.Errorf("%s has %s, and the leader has not", region, what))
			}
		}
		return errors.Join(all...)
	}
	for _, region := range w.Others(leader) {
		for err := compare(region); err != nil; err = compare(region) {
			if time.Now().After(end) || w.Objections() != nil {
				return err
			}
			time.Sleep(200 * time.Millisecond)
		}
	}
	return nil
}

// verify expects paxosctl verify to find the regions equal, and its repair to change nothing.
func (w *world) verify(ctx context.Context) error {
	follower := w.Others(w.Leader())[0]
	before, err := cluster.Content(ctx, w.observer(follower))
	all := []error{err}
	for _, args := range [][]string{{"verify"}, {"verify", "--repair"}} {
		command := "paxosctl " + strings.Join(args, " ")
		out, err := w.Paxosctl(append(args, "-o", "json")...)
		tables := 0
		for line := range strings.Lines(out) {
			var table admin.VerifiedView
			if json.Unmarshal([]byte(line), &table) != nil {
				all = append(all, fmt.Errorf("%s: %s", command, strings.TrimSpace(line)))
				continue
			}
			tables++
			if i := slices.IndexFunc(table.Regions, func(r admin.VerifiedRegionView) bool { return !r.Compared || !r.Equal || r.Repaired > 0 }); i >= 0 {
				all = append(all, fmt.Errorf("%s does not find %s equal: %.400s", command, table.Table, fmt.Sprintf("%+v", table.Regions[i])))
			}
		}
		if err != nil {
			all = append(all, fmt.Errorf("%s: %w", command, err))
		} else if tables == 0 {
			all = append(all, fmt.Errorf("%s has compared nothing", command))
		}
	}
	if err := w.awaitReplay(nil); err != nil {
		return errors.Join(append(all, err)...)
	}
	after, err := cluster.Content(ctx, w.observer(follower))
	for _, table := range slices.Sorted(maps.Keys(after)) {
		if table != "marker.marker" && after[table] != before[table] {
			all = append(all, fmt.Errorf("the repair has changed %s in %s from %s to %s", table, follower, before[table], after[table]))
		}
	}
	return errors.Join(append(all, err)...)
}
