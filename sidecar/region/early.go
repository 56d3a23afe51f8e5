package region

import (
	"context"
	"errors"

	"quorate/replication/entry"
	"quorate/sidecar/status/admin"
)

var errNotConfirmable = errors.New("the connection to PostgreSQL has ended, or the database must be repaired")

// LeadsOneLog implements earlycommit.Region.
func (r Routes) LeadsOneLog() bool {
	r.region.mu.Lock()
	defer r.region.mu.Unlock()
	led := 0
	for _, s := range r.region.shards.Running() {
		switch {
		case s.Writable():
			led++
		case !s.Settled() || s.FenceOpen() || !s.Proposing().IsZero() || s.State() == admin.StatePromoting:
			return false
		}
	}
	return led == 1
}

// Confirmations implements earlycommit.Region. Commits are undone only between two connections, and only after the
// database was found divergent. Until then, confirmed means effective.
func (r Routes) Confirmations(ctx context.Context) (func(context.Context, entry.LSN) error, error) {
	region := r.region
	var c *connection
	if err := region.mu.Await(ctx, func() bool {
		c = region.conn
		return c != nil && region.stream != nil && region.Divergence() == ""
	}); err != nil {
		return nil, err
	}
	return func(ctx context.Context, end entry.LSN) error {
		var lost bool
		err := region.mu.Await(ctx, func() bool {
			lost = region.conn != c || region.stream == nil || region.Divergence() != ""
			return lost || region.stream.Confirmed() >= end
		})
		if lost {
			return errNotConfirmable
		}
		return err
	}, nil
}
