package decoding

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/sqltext"
	"quorate/test/cluster"
	"quorate/test/eventually"
)

// patience only ends a wait that hangs.
const patience = 2 * time.Minute

var briefly = eventually.Pause{Min: 5 * time.Millisecond, Max: 200 * time.Millisecond}

const furtherDatabase = "further"

// world is a cluster of three regions.
type world struct {
	*cluster.Cluster
	t         *testing.T
	tally     *tally
	leader    string
	unread    uint64    // The log has been read up to this slot.
	restarted time.Time // The test has last ended a walsender at this time.
	marks     int
}

// start makes a cluster whose server sends a running transaction whenever it holds 64 kB of changes.
func start(t *testing.T, totals *tally, failovers bool) *world {
	c := cluster.Start(t, cluster.Options{
		Regions: 3, Quorate: *daemon, AllowStops: failovers, AllowCopies: failovers,
		Settings: map[string]string{"capture.fragment_bytes_max": "32KiB"},
	})
	w := &world{Cluster: c, t: t, tally: totals, leader: c.Leader()}
	for _, database := range []*cluster.Cluster{c, c.InFurther(furtherDatabase)} {
		database.Exec(w.leader, "CREATE TABLE public.marks (mark int PRIMARY KEY)")
	}
	return w
}

// test returns the name of the test without that of its cluster.
func (w *world) test() string {
	name, _, _ := strings.Cut(w.t.Name(), "/")
	return name
}

// connect opens a session that prints values as capture's does.
func connect(ctx context.Context, dsn string) (*pgx.Conn, error) {
	cfg, err := pgx.ParseConfig(dsn)
	if err != nil {
		return nil, err
	}
	maps.Copy(cfg.RuntimeParams, sqltext.TextFormSettings())
	return pgx.ConnectConfig(ctx, cfg)
}

// followersApply returns nil when the followers have applied all that the leader has committed. It gives up
// as soon as a region has stopped or needs a copy, unless the cluster allows that.
func (w *world) followersApply() error {
	ctx, cancel := context.WithTimeout(w.t.Context(), patience)
	defer cancel()
	w.marks++
	conn, err := connect(ctx, w.DSN(w.leader))
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	// The commits of further databases are in the same log, in the order of the WAL.
	if _, err := conn.Exec(ctx, "INSERT INTO public.marks VALUES ($1)", w.marks); err != nil {
		return fmt.Errorf("commit a mark in %s: %w", w.leader, err)
	}
	for _, region := range w.Others(w.leader) {
		var objection error
		err := eventually.Poll(ctx, patience, briefly, func(ctx context.Context) error {
			err := w.hasMark(ctx, region)
			if err != nil {
				if objection = w.Objections(); objection != nil {
					return nil
				}
			}
			return err
		})
		if err := errors.Join(objection, err); err != nil {
			return fmt.Errorf("%s: %w", region, err)
		}
	}
	return w.Objections()
}

func (w *world) hasMark(ctx context.Context, region string) error {
	conn, err := connect(ctx, w.DSN(region))
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	return conn.QueryRow(ctx, "SELECT FROM public.marks WHERE mark = $1", w.marks).Scan()
}
