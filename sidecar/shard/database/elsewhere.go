package database

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/preflight"
	"quorate/replication/sqltext"
)

// Replay stops in a region whose server cannot create a database of the log, and no copy helps there. So the leader
// asks the other regions first.

// newcomerLike describes one more database with the locale of an existing one. found is false if there is no such database.
func newcomerLike(ctx context.Context, first *pgx.Conn, name string) (n preflight.Newcomer, found bool, err error) {
	err = first.QueryRow(ctx, `SELECT datcollate, datctype, CASE datlocprovider WHEN 'i' THEN 'icu' WHEN 'b' THEN 'builtin' ELSE 'libc' END,
		to_jsonb(d) ->> 'daticurules' IS NOT NULL FROM pg_database d WHERE datname = $1::text::name`, name).Scan(&n.Collate, &n.Ctype, &n.Provider, &n.ICURules)
	if errors.Is(err, pgx.ErrNoRows) {
		return n, false, nil
	}
	if err != nil {
		return n, false, fmt.Errorf("read the locale of database %s: %w", name, err)
	}
	records, err := catalog.Databases(ctx, first)
	n.Databases = 1 + len(records) + 1
	return n, true, err
}

// withOptions returns a template's description with what CREATE DATABASE changes of it.
func withOptions(n preflight.Newcomer, o sqltext.LocaleOptions) preflight.Newcomer {
	n.Collate, n.Ctype = cmp.Or(o.Collate, o.Locale, n.Collate), cmp.Or(o.Ctype, o.Locale, n.Ctype)
	n.Provider = cmp.Or(strings.ToLower(o.Provider), n.Provider)
	n.ICURules = n.Provider == "icu" && (n.ICURules || o.ICURules != "")
	return n
}

// fitsElsewhere returns why another region could not have a database, as a *pgconn.PgError.
func (s *Set) fitsElsewhere(ctx context.Context, name string, n preflight.Newcomer) error {
	region, o := s.cfg.ObstacleElsewhere(ctx, n)
	if o == nil {
		return nil
	}
	return refusal(o.Code, o.Hint, "cannot replicate database %q: the server of region %s %s", name, region, o.Reason)
}

// creationFitsElsewhere is fitsElsewhere for a command that has not run. It leaves to PostgreSQL what fails here too.
func (s *Set) creationFitsElsewhere(ctx context.Context, first *pgx.Conn, c Creation) error {
	n, found, err := newcomerLike(ctx, first, cmp.Or(c.Template, "template1"))
	if !found || err != nil {
		return err
	}
	n = withOptions(n, c.Locale)
	if here, err := n.LocaleObstacle(ctx, first); here != nil || err != nil {
		return err
	}
	return s.fitsElsewhere(ctx, c.Name, n)
}

// askElsewhere begins fitsElsewhere for a database that exists here. The returned function waits for the answer.
func (s *Set) askElsewhere(ctx context.Context, first *pgx.Conn, name string) (answer func() error) {
	n, found, err := newcomerLike(ctx, first, name)
	if !found || err != nil {
		return func() error { return err }
	}
	answered := make(chan error, 1)
	go func() { answered <- s.fitsElsewhere(ctx, name, n) }()
	return func() error { return <-answered }
}
