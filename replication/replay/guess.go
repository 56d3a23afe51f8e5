package replay

import (
	"bytes"
	"context"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
)

// The leader sends a long command before it works, as a guess. Only a Running acts on that: it runs the command
// behind a savepoint, and the next change decides whether the work is kept.

// Fulfils reports whether a guess has done exactly what the content of a schema change asks for.
type Fulfils = func(ctx context.Context, conn *pgx.Conn, content []byte) (bool, error)

// guessed is a guess that has run, and awaits that decision.
type guessed struct {
	content []byte
	fulfils Fulfils
}

func (a *applier) guess(content []byte) error {
	if a.admit == nil || a.s.cfg.Guess == nil {
		return nil
	}
	return a.command("guessed schema change", func(ctx context.Context, conn *pgx.Conn, content []byte) error {
		if _, err := conn.PgConn().Exec(ctx, "SAVEPOINT guess").ReadAll(); err != nil {
			return err
		}
		fulfils, err := a.s.cfg.Guess(ctx, conn, content)
		a.guessed = &guessed{bytes.Clone(content), fulfils}
		return err
	}, content)
}

// judgeGuess keeps or undoes the work of the guess that precedes a change, and reports whether nothing is left to
// do for that change. At the end of the transaction the change is the zero one.
func (a *applier) judgeGuess(c *entry.Change) (done bool, err error) {
	g := a.guessed
	if c.Prefix == entry.GuessPrefix && bytes.Equal(c.Content, g.content) {
		return true, nil // the command goes on with a further partition
	}
	a.guessed = nil
	err = a.command("guessed schema change", func(ctx context.Context, conn *pgx.Conn, content []byte) (err error) {
		if c.Op == entry.DDL {
			if done, err = g.fulfils(ctx, conn, content); err != nil {
				return err
			}
		}
		end := "RELEASE guess"
		if !done {
			a.s.cfg.Logger.Info("a schema change that began with the leader's has ended otherwise there, and is rolled back")
			end = "ROLLBACK TO guess; RELEASE guess"
		}
		_, err = conn.PgConn().Exec(ctx, end).ReadAll()
		return err
	}, c.Content)
	return done, err
}
