package internals

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// probe tries one assumption. It returns nil if that holds.
type probe struct {
	name    string
	feature Feature
	try     func(context.Context, *sessions) error
}

// sessions are a superuser's, in the maintenance database. A probe gets them outside any
// transaction, and whatever transaction it leaves open is rolled back.
type sessions struct{ first, second, third *pgx.Conn }

func (s *sessions) all() []*pgx.Conn { return []*pgx.Conn{s.first, s.second, s.third} }

// Connect opens a superuser's session in the maintenance database.
type Connect func(context.Context) (*pgx.Conn, error)

const (
	// probeWithin bounds each statement of a probe. It is long because the machine may be busy.
	probeWithin = 20 * time.Second
	// lockWithin bounds the wait for a lock on a catalog, which a COMMIT may hold that waits for the caller.
	lockWithin = time.Second
	// turnLock keeps a sidecar and quorate check from changing the same rows of a catalog at once.
	turnLock = 0x71756f72617466
)

func probes() []probe { return slices.Concat(sessionProbes, scriptProbes) }

// Try runs all probes. It returns an error only if the server cannot be reached.
func Try(ctx context.Context, connect Connect) (Report, error) { return try(ctx, connect, probes()) }

func try(ctx context.Context, connect Connect, list []probe) (report Report, err error) {
	var s sessions
	for _, conn := range []**pgx.Conn{&s.first, &s.second, &s.third} {
		if *conn, err = connect(ctx); err != nil {
			return nil, fmt.Errorf("probe the server: %w", err)
		}
		defer hangUp(ctx, *conn)
		if err := configure(ctx, *conn); err != nil {
			return nil, fmt.Errorf("probe the server: %w", err)
		}
	}
	if _, err := s.first.Exec(ctx, fmt.Sprintf("SET LOCAL lock_timeout = 0; SELECT pg_advisory_lock(%d)", turnLock)); err != nil {
		return nil, fmt.Errorf("wait for another program that probes the server: %w", err)
	}
	for _, p := range list {
		failed := p.try(ctx, &s)
		if err := s.rollBack(ctx); err != nil {
			return nil, fmt.Errorf("probe %s: %w", p.name, errors.Join(failed, err))
		}
		if failed != nil {
			report = append(report, Failure{Probe: p.name, Feature: p.feature, Err: failed, Untried: givesNoVerdict(failed)})
		}
	}
	return report, nil
}

// configure gives a session the settings that probes may take for granted.
func configure(ctx context.Context, conn *pgx.Conn) error {
	_, err := conn.Exec(ctx, fmt.Sprintf(`SET search_path = pg_catalog, pg_temp; SET synchronous_commit = local; SET default_transaction_read_only = off;
		SET default_transaction_isolation = 'read committed'; SET lc_messages = 'C'; SET client_min_messages = warning; SET jit = off;
		SET default_tablespace = ''; SET temp_tablespaces = ''; SET default_table_access_method = heap; SET standard_conforming_strings = on;
		SET statement_timeout = %d; SET lock_timeout = %d`, probeWithin.Milliseconds(), lockWithin.Milliseconds()))
	return err
}

func hangUp(ctx context.Context, conn *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	_ = conn.Close(ctx) // the server rolls back in any case
}

// rollBack returns an error if a session is lost.
func (s *sessions) rollBack(ctx context.Context) error {
	for _, conn := range s.all() {
		if conn.IsClosed() {
			return errors.New("the connection to the server is lost")
		}
		if conn.PgConn().TxStatus() == 'I' {
			continue
		}
		if _, err := conn.Exec(ctx, "ROLLBACK"); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// givesNoVerdict reports whether an error comes from the moment and not from the server's code:
// a conflict with another session, a lack of resources, a timeout or a failing disk.
func givesNoVerdict(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && (slices.Contains([]string{"40", "53", "57"}, pg.Code[:2]) || pg.Code == "55P03" || pg.Code == "58030")
}
