package gateway

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"quorate/tick"
)

// A survey is repeated each second while catalogs change. A new session in a follower does not rely on that, and nor does a request
// beside shards: after a schema change it has the survey repeated at once, and waits for it.

// FollowSchema gives the gateway a count that rises before this region shows a schema change.
func (g *Gateway) FollowSchema(changes func() uint64) { g.countSchemaChanges.Store(&changes) }

// schemaChanges also counts the first shard, beside which a survey reads more.
func (g *Gateway) schemaChanges() uint64 {
	changes := g.leaders.Placement().Begun
	if count := g.countSchemaChanges.Load(); count != nil {
		changes += (*count)()
	}
	return changes
}

// surveyedSchema says which schema changes the last survey of a database has followed. The zero value has followed none.
type surveyedSchema struct {
	failed atomic.Bool // the last attempt has, so the last survey may be of any age

	mu      sync.Mutex
	changes uint64        // the count when the last attempt began
	ended   chan struct{} // is closed when the next one ends; nil: no session waits
	wanted  chan struct{} // holds a token when a session waits
}

func (s *surveyedSchema) requests() chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.wanted == nil {
		s.wanted = make(chan struct{}, 1)
	}
	return s.wanted
}

// surveyed takes the count with which an attempt has begun.
func (s *surveyedSchema) surveyed(changes uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ended != nil {
		close(s.ended)
	}
	s.changes, s.ended = changes, nil
}

// behind returns nil if the last attempt has begun after so many changes, and otherwise a channel that the next one closes.
func (s *surveyedSchema) behind(changes uint64) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.changes >= changes {
		return nil
	}
	if s.ended == nil {
		s.ended = make(chan struct{})
	}
	return s.ended
}

// awaitTick reports whether the period has passed. It has not if a session wants a survey, or if ctx has ended.
func (d *database) awaitTick(ctx context.Context, period time.Duration) bool {
	select {
	case <-tick.After(period):
		return true
	case <-d.schema.requests():
	case <-ctx.Done():
	}
	return false
}

// awaitSurvey is resurvey for a new session in a follower, which waits as long as a read waits for a newer database.
func (g *Gateway) awaitSurvey(ctx context.Context, d *database) {
	if !g.leaders.LeadsAll(g.cfg.Region.Region) {
		g.resurvey(ctx, d, freshWithin)
	}
}

// surveyIsBehind reports whether resurvey has something to wait for.
func (g *Gateway) surveyIsBehind(d *database) bool {
	return g.cfg.Database != nil && d.schema.behind(g.schemaChanges()) != nil
}

// resurvey waits for a survey that has begun after the last schema change, and reports whether there is one.
func (g *Gateway) resurvey(ctx context.Context, d *database, within time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	for changes := g.schemaChanges(); ctx.Err() == nil; {
		ended := d.schema.behind(changes)
		if ended == nil {
			return true
		}
		select {
		case d.schema.requests() <- struct{}{}:
		default:
		}
		select {
		case <-ended:
		case <-ctx.Done():
		}
	}
	return false
}
