package chaos

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
)

// growthKinds are the faults in which the product itself fills the disks of the logs.
var growthKinds = []kind{
	{"space: the log outgrows a server that is down", 2, []role{follower}, withAllWell(outgrowServer)},
	{"space: a transaction stays open", 2, []role{leader}, withAllWell(leaveOpen)},
	{"space: a transaction outgrows the logs", 3, []role{leader}, withAllWell(outgrowLogs)},
}

// filler has the tables whose rows make the logs grow, and no clients. The server counts a compressed value as small,
// so that it sends a large transaction of those only at its commit.
type filler struct{}

func (filler) unpublished() []string {
	return []string{`CREATE SCHEMA filler`, `CREATE TABLE filler.plain (page text)`, `ALTER TABLE filler.plain ALTER page SET STORAGE EXTERNAL`,
		`CREATE TABLE filler.compressed (page text)`, `CREATE TABLE filler.rewritten (id int PRIMARY KEY, page text)`, `INSERT INTO filler.rewritten VALUES (1)`,
		`CREATE TABLE filler.forgotten (id int)`}
}

func (filler) schema() []string              { return nil }
func (filler) clients() int                  { return 0 }
func (filler) step(context.Context, *client) {}
func (filler) reset() []string               { return nil }

func (filler) check(ctx context.Context, r *run, conn *pgx.Conn) error {
	var oversized, forgotten int
	err := conn.QueryRow(ctx, `SELECT (SELECT count(*) FROM filler.plain) + (SELECT count(*) FROM filler.compressed), count(*) FROM filler.forgotten`).Scan(&oversized, &forgotten)
	if oversized+forgotten > 0 {
		r.violate("%d rows are there of transactions that fit into no log, and %d of those that never committed", oversized, forgotten)
	}
	return err
}

// growthPause follows each mebibyte. A consumer that is slower loses its place in the log, which the checks do not allow for.
const growthPause = 300 * time.Millisecond

// mainLeader connects to the region that takes the writes of main.
func (r *run) mainLeader(ctx context.Context) (*pgx.Conn, error) {
	lead := r.Status(ctx).Leader
	if lead == "" {
		return nil, errors.New("no region takes writes")
	}
	return connect(ctx, r.DSN(lead), nil)
}

// grow commits more than a log's disk holds. Writes must go on meanwhile, if need be in another region.
func (r *run) grow(ctx context.Context) error {
	for _, region := range r.Names {
		r.copies.expect(region, diskFilled)
	}
	for range logDiskBytes>>20 + 8 {
		err := r.eventually(ctx, *within, func(ctx context.Context) error {
			conn, err := r.mainLeader(ctx)
			if err != nil {
				return err
			}
			defer conn.Close(ctx)
			_, err = conn.Exec(ctx, `UPDATE filler.rewritten SET page = repeat(md5(random()::text), 1 << 15)`)
			return err
		})
		if err != nil {
			r.violate("writes have stopped for %v while the logs grew: %v; %s", *within, err, r.states(ctx))
			return err
		}
		sleep(ctx, growthPause)
	}
	return nil
}

// withAllWell makes a fault wait until nothing is left of earlier ones, so that it alone must not stop writes.
func withAllWell(inject injection) injection {
	return func(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
		if err := r.eventually(ctx, *within/3, r.well); err != nil {
			return nil, err
		}
		return inject(ctx, r, f)
	}
}

// outgrowServer has the log outgrow the disk of a follower whose server is down.
func outgrowServer(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	region := r.other(r.Status(ctx).Leader, f.n)
	if err := r.Kill(ctx, region, sandbox.Postgres); err != nil {
		return r.startRegion(region), err
	}
	return r.startRegion(region), r.grow(ctx)
}

// leaveOpen has the log outgrow the disk of a leader on which a transaction has written, and was forgotten.
func leaveOpen(ctx context.Context, r *run, _ fault) (func(context.Context) error, error) {
	conn, err := r.mainLeader(ctx)
	if err != nil {
		return nil, err
	}
	end := func(ctx context.Context) error {
		_ = conn.Close(ctx) // an error: the sidecar has ended it
		return nil
	}
	if _, err := conn.Exec(ctx, `BEGIN; INSERT INTO filler.forgotten VALUES (1)`); err != nil {
		return end, err
	}
	return end, r.grow(ctx)
}

// outgrowLogs writes a transaction that fits on no log's disk. It is still running when the logs have no more
// room for its pieces, or it has committed by then, or it has no pieces.
func outgrowLogs(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	conn, err := r.mainLeader(ctx)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	for _, region := range r.Names {
		r.copies.expect(region, oversized)
	}
	form := [...]struct{ table, then string }{{"plain", "; SELECT pg_sleep(600)"}, {"plain", ""}, {"compressed", ""}}[f.n%3]
	limited, cancel := context.WithTimeout(ctx, *within)
	defer cancel()
	_, err = conn.Exec(limited, fmt.Sprintf(`INSERT INTO filler.%s SELECT repeat('x', 1 << 18) FROM generate_series(1, %d)%s`, form.table, 2*logDiskBytes>>18, form.then))
	r.note("a transaction of the form %+v that outgrows the logs has ended with: %v", form, err)
	if err == nil || limited.Err() != nil {
		r.violate("a transaction that fits into no log has not failed within %v: %v; %s", *within, err, r.states(ctx))
	} else if err := r.awaitWrites(ctx, *within); err != nil {
		r.violate("after a transaction that fits into no log: %v", err)
	}
	return nil, nil
}
