package chaos

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/test/awkward"
)

// awkwardRows writes to the awkward database. That is in schema grown, apart from what the subscriber gets.
type awkwardRows struct{ run *run }

func (awkwardRows) expected() []string { return []string{"writes to the awkward database"} }

func (r *run) loadAwkward() {
	r.Exec(r.Leader(), "CREATE SCHEMA grown")
	r.LoadAwkward(r.DSN(r.Leader())+"?search_path=grown", awkward.Few)
}

func (awkwardRows) schema() []string                             { return nil }
func (awkwardRows) reset() []string                              { return nil }
func (awkwardRows) clients() int                                 { return 1 }
func (awkwardRows) check(context.Context, *run, *pgx.Conn) error { return nil } // the regions are compared

func (w awkwardRows) step(ctx context.Context, c *client) {
	w.run.stamps.transact(ctx, c, w.run.stamps.next(), "writes to the awkward database", statements(`SET LOCAL search_path = grown; %s`, awkward.Rows))
	c.rest(ctx, time.Second)
}
