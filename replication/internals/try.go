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
	// probeWithin bounds each statement of a probe, and the time in which probes are begun. It is long
	// because the machine may be busy.
	probeWithin = 10 * time.Second
	// lockWithin bounds the wait for a lock on a catalog, which a COMMIT may hold that waits for the
	// caller. After one probe has waited in vain, the others wait for lockAgainWithin.
	lockWithin      = time.Second
	lockAgainWithin = 5 * time.Millisecond
	// turnLock lets a sidecar and quorate check take turns, so that their probes do not wait for each
	// other's rows. Any role can take that lock, so the probes run without it after turnWithin.
	turnLock   = 0x71756f72617466
	turnWithin = 2 * time.Second
)

// errOutOfTime is why a probe was not begun.
var errOutOfTime = errors.New("the probes before it took too long")

func probes() []probe { return slices.Concat(sessionProbes, scriptProbes) }

// Try runs all probes. It returns an error only if the server cannot be reached.
func Try(ctx context.Context, connect Connect) (Report, error) { return try(ctx, connect, probes()) }

// TryAgain is Try for the probes of an earlier report about the same server.
func TryAgain(ctx context.Context, connect Connect, earlier Report) (Report, error) {
	list := slices.DeleteFunc(probes(), func(p probe) bool {
		return !slices.ContainsFunc(earlier, func(f Failure) bool { return f.Probe == p.name })
	})
	return try(ctx, connect, list)
}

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
	begun := time.Now()
	_, err = s.first.Exec(ctx, fmt.Sprintf("SET LOCAL lock_timeout = %d; SELECT pg_advisory_lock(%d)", turnWithin.Milliseconds(), turnLock))
	if err != nil && !givesNoVerdict(err) {
		return nil, fmt.Errorf("wait for another program that probes the server: %w", err)
	}
	for _, p := range list {
		failed := errOutOfTime
		if time.Since(begun) < probeWithin {
			failed = p.try(ctx, &s)
		}
		err := s.rollBack(ctx)
		if err == nil && givesNoVerdict(failed) && report.Final() {
			err = s.stopWaitingForLocks(ctx)
		}
		if err != nil {
			return nil, fmt.Errorf("probe %s: %w", p.name, errors.Join(failed, err))
		}
		if failed != nil {
			report = append(report, Failure{Probe: p.name, Feature: p.feature, Err: failed, Untried: givesNoVerdict(failed)})
		}
	}
	return report, nil
}

func (s *sessions) stopWaitingForLocks(ctx context.Context) error {
	for _, conn := range s.all() {
		if _, err := conn.Exec(ctx, fmt.Sprintf("SET lock_timeout = %d", lockAgainWithin.Milliseconds())); err != nil {
			return err
		}
	}
	return nil
}

// configure gives a session the settings that probes may take for granted.
func configure(ctx context.Context, conn *pgx.Conn) error {
	_, err := conn.Exec(ctx, fmt.Sprintf(`SET search_path = pg_catalog, pg_temp; SET synchronous_commit = local; SET default_transaction_read_only = off;
		SET default_transaction_isolation = 'read committed'; SET lc_messages = 'C'; SET client_min_messages = warning; SET jit = off;
		SET default_tablespace = ''; SET temp_tablespaces = ''; SET default_table_access_method = heap; SET standard_conforming_strings = on;
		SET statement_timeout = %d; SET lock_timeout = %d; SET idle_in_transaction_session_timeout = %d`,
		probeWithin.Milliseconds(), lockWithin.Milliseconds(), 3*probeWithin.Milliseconds()))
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
	return errors.Is(err, errOutOfTime) || errors.Is(err, errNoWait) || ok && (slices.Contains([]string{"40", "53", "57"}, pg.Code[:2]) || pg.Code == "55P03" || pg.Code == "58030")
}
