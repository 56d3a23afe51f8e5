// Package migration is the client's side of a schema migration in a shard: claim the shard,
// fold it into main, and unfold it afterwards.
//
// One migration of a shard runs at a time. Its claim is repeated while it runs, and expires
// if the client dies. Folding and unfolding are bounded by a timeout and cannot be cancelled,
// so that an interrupted client does not leave the shard folded.
package migration

import (
	"fmt"
	"os"
	"time"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
)

// retryEvery is the interval between attempts to claim or unfold a shard.
const retryEvery = 500 * time.Millisecond

// Cluster reaches the regions. Each call has a time limit.
type Cluster interface {
	// Apart reports whether the shard has a log of its own.
	Apart() (bool, error)
	// Writable reports whether a region takes the shard's writes in that log.
	Writable() bool
	// Place sends a request to the region that leads main.
	Place(timeout time.Duration, r *adminpb.ShardPlaceRequest) (*adminpb.ShardPlaceResponse, error)
}

// Migration is one migration of a shard. Call Claim first.
type Migration struct {
	Cluster Cluster
	Shard   string
	Timeout time.Duration                    // of each of Claim, Fold and Unfold
	Report  func(format string, args ...any) // receives progress, one line a call

	claimed *adminpb.Migration // nil: the cluster's version has no claims
}

// MayBeFoldedError is a failure to fold after which the shard could not be unfolded either.
type MayBeFoldedError struct{ Err error }

func (e *MayBeFoldedError) Error() string { return e.Err.Error() }
func (e *MayBeFoldedError) Unwrap() error { return e.Err }

// Fold moves the shard into the log of main, and returns how long its writes paused. After an
// error other than *MayBeFoldedError the shard has a log of its own as before.
func (m *Migration) Fold() (pauseMS *float64, err error) {
	if pauseMS, err = m.place("fold", m.Timeout); err == nil {
		m.Report("shard %s is folded; its writes paused for %.0f ms", m.Shard, *pauseMS)
		return pauseMS, nil
	}
	// The fold may have begun, and then the next leader of main finishes it.
	if _, failed := m.Unfold(nil); failed != nil {
		return nil, &MayBeFoldedError{err}
	}
	return nil, err
}

// Unfold returns when the shard has a log of its own and a region takes its writes there. It
// retries while regions fail and others take over. A signal only makes it report what it waits
// for. The pause is nil if it is not known.
func (m *Migration) Unfold(signals <-chan os.Signal) (pauseMS *float64, err error) {
	deadline := time.Now().Add(m.Timeout)
	for {
		apart, err := m.Cluster.Apart()
		switch {
		case err != nil:
		case apart && m.Cluster.Writable():
			m.Report("shard %s has a log of its own", m.Shard)
			return nil, nil
		case apart:
			err = fmt.Errorf("no region takes the writes of shard %s yet", m.Shard)
		default:
			if pauseMS, err = m.place("unfold", time.Until(deadline)); err == nil {
				m.Report("shard %s is unfolded; its writes paused for %.0f ms", m.Shard, *pauseMS)
				return pauseMS, nil
			}
		}
		// What joins the shard with others stays until someone changes the schema.
		if time.Now().After(deadline) || admin.ReasonOf(err).GetCode() == admin.ReasonInseparable {
			return nil, err
		}
		select {
		case <-time.After(retryEvery):
		case <-signals:
			m.Report("waiting until shard %s can be unfolded, for %v at most: %v", m.Shard, time.Until(deadline).Round(time.Second), err)
		}
	}
}

func (m *Migration) place(step string, timeout time.Duration) (pauseMS *float64, err error) {
	reply, err := m.Cluster.Place(timeout, &adminpb.ShardPlaceRequest{Name: m.Shard, Step: step, Migration: m.claimed})
	if err != nil {
		return nil, err
	}
	return &reply.PauseMs, nil
}
