package gateway

import (
	"context"
	"sync"
	"time"

	"quorate/tick"
)

// A survey is repeated each second while catalogs change. A new session in a follower does not rely on that: after a schema change
// it has the survey repeated at once, and waits for it.

// FollowSchema gives the gateway a count that rises before this region shows a schema change.
func (g *Gateway) FollowSchema(changes func() uint64) { g.countSchemaChanges.Store(&changes) }

func (g *Gateway) schemaChanges() uint64 {
	if count := g.countSchemaChanges.Load(); count != nil {
		return (*count)()
	}
	return 0
}

// surveyedSchema says which schema changes the last survey of a database has followed. The zero value has followed none.
type surveyedSchema struct {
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

// awaitSurvey waits for a survey that has begun after the last schema change, as long as a read waits for a newer database.
func (g *Gateway) awaitSurvey(ctx context.Context, d *database) {
	if g.leaders.LeadsAll(g.cfg.Region.Region) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, freshWithin)
	defer cancel()
	for changes := g.schemaChanges(); ctx.Err() == nil; {
		ended := d.schema.behind(changes)
		if ended == nil {
			return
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
}
