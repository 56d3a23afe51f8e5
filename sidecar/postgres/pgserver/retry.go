package pgserver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"quorate/replication/pgsession"
)

// PeriodicCheck is a query that a session repeats: a sample, a status, a check. A single failure
// says little about the server: the query may have been cancelled, a lock unavailable,
// a plan outdated, or the session terminated, which a Reopener then replaces. Only a query that was
// given up, at the cost of its connection, ends the checks at once.
type PeriodicCheck struct {
	What   string        // as in "cannot sample sequences"
	Within time.Duration // the checks end if it fails for longer; 0: they never do
	Log    *slog.Logger

	since time.Time // time of the first failure in a row
}

// CheckWithin is how long a query that others wait for may keep failing.
const CheckWithin = 10 * time.Second

// Outcome records how the query went. It returns an error if that ends the checks, and
// nil if the query may be repeated. conn is the connection that it used.
func (l *PeriodicCheck) Outcome(conn interface{ IsClosed() bool }, err error) error {
	switch {
	case err == nil:
		l.Succeeded()
		return nil
	case conn.IsClosed() && !pgsession.Lost(err):
		return fmt.Errorf("%s: %w", l.What, err)
	case errors.Is(err, context.Canceled): // the session ends, and the query was not sent
		return nil
	}
	return l.Failed(err)
}

// Failed returns an error if the looks have failed for too long.
func (l *PeriodicCheck) Failed(err error) error {
	switch {
	case l.since.IsZero():
		l.since = time.Now()
		l.Log.Warn("cannot "+l.What+", retrying", "err", err)
	case l.Within > 0 && time.Since(l.since) > l.Within:
		return fmt.Errorf("%s: it has failed for %s: %w", l.What, time.Since(l.since).Round(time.Second), err)
	}
	return nil
}

func (l *PeriodicCheck) Succeeded() {
	if !l.since.IsZero() {
		l.Log.Info("recovered: can " + l.What + " again")
		l.since = time.Time{}
	}
}
