package ahead

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
	"quorate/tick"
)

// Announcer tells the followers of the leader's long builds, and holds their commands until the
// followers have caught up.
type Announcer struct {
	Connect func(context.Context) (*pgx.Conn, error) // to the replicated database, as a superuser
	Lender  pgsession.Lender                         // for the looks that find no build; may be nil
	Every   time.Duration                            // interval between looks
	Older   time.Duration                            // a build is announced when it has run for so long

	Due     func() bool             // whether a build can have begun since the last look; nil: always
	Leads   func() bool             // whether this region leads
	Awaited func(token string) bool // whether a build's command should still wait for followers
}

// Run works until ctx ends, the region stops leading, or its connection fails. All holds end with it.
func (a Announcer) Run(ctx context.Context) error {
	session := pgsession.OnDemand{Connect: a.Connect, SetUp: "SET synchronous_commit = local; SET default_transaction_isolation = 'read committed'"}
	defer session.Close()
	held := map[string]uint32{} // indexes, by token
	var conn *pgx.Conn
	for a.Leads() {
		var err error
		switch {
		case len(held) > 0: // by this very session
			err = a.look(ctx, conn, held)
		case a.Due == nil || a.Due():
			var running bool
			err = session.Borrow(ctx, a.Lender, func(lent *pgx.Conn) error {
				return lent.QueryRow(ctx, "SELECT EXISTS (SELECT FROM quorate.running_build)").Scan(&running)
			})
			if running {
				if conn, err = session.Conn(ctx); err == nil {
					err = a.look(ctx, conn, held)
				}
			}
		}
		if len(held) == 0 {
			session.CloseIfUnused(pgsession.RestAfter)
		}
		if err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(a.Every):
		}
	}
	return nil
}

func (a Announcer) look(ctx context.Context, conn *pgx.Conn, held map[string]uint32) error {
	if len(held) > 0 {
		var running []string
		if err := conn.QueryRow(ctx, "SELECT ARRAY(SELECT token FROM quorate.running_build)").Scan(&running); err != nil {
			return fmt.Errorf("list the index builds: %w", err)
		}
		for token, index := range held {
			if slices.Contains(running, token) && a.Awaited(token) {
				continue
			}
			if _, err := conn.Exec(ctx, "SELECT quorate.release_build($1)", index); err != nil {
				return fmt.Errorf("end the hold of an index build: %w", err)
			}
			delete(held, token)
		}
	}
	var token string
	var index uint32
	rows, _ := conn.Query(ctx, "SELECT * FROM quorate.announce_builds($1 * interval '1 ms')", a.Older.Milliseconds()) // the rows have the error
	if _, err := pgx.ForEachRow(rows, []any{&token, &index}, func() error { held[token] = index; return nil }); err != nil {
		return fmt.Errorf("announce index builds: %w", err)
	}
	return nil
}
