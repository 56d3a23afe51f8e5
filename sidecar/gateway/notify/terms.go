package notify

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"quorate/sidecar/gateway/notify/notifypb"
	"quorate/sidecar/gateway/routing"
)

// heldMax bounds how long a notification waits for former leaders. By then the stream of a silent one has broken.
const heldMax = 2 * silentMax

// heldTerm is what a region has sent since it began a term. A sender's session may have come there from a former
// leader, whose stream is slower. So these notifications wait until no stream can bring one of an earlier term.
type heldTerm struct {
	terms   []routing.Term // all that the region had then
	version uint64         // of Hub.channels; a stream that has reached it has named the terms that it had by then
	events  []heldEvent
	since   time.Time // when the first of them arrived
	bytes   int
}

type heldEvent struct {
	*notifypb.Event
	version uint64 // of its stream when it arrived
}

// precedes reports whether some shard has an earlier term in the first list than in the second.
func precedes(earlier, later []routing.Term) bool {
	return slices.ContainsFunc(earlier, func(e routing.Term) bool { return slices.ContainsFunc(later, e.Precedes) })
}

// without returns the terms that are not among others.
func without(terms, others []routing.Term) []routing.Term {
	if slices.Equal(terms, others) {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(terms), func(t routing.Term) bool { return slices.Contains(others, t) })
}

func termsToProto(terms []routing.Term) *notifypb.Terms {
	message := &notifypb.Terms{}
	for _, t := range terms {
		message.Terms = append(message.Terms, &notifypb.Term{Shard: t.Shard, Order: t.Order[:]})
	}
	return message
}

func termsFromProto(message *notifypb.Terms) []routing.Term {
	terms := make([]routing.Term, len(message.GetTerms()))
	for i, t := range message.GetTerms() {
		terms[i].Shard = t.GetShard()
		copy(terms[i].Order[:], t.GetOrder())
	}
	return terms
}

// takeTerms begins to hold a stream's notifications if its region has a new term. The caller holds mu.
func (h *Hub) takeTerms(s *stream, terms []routing.Term) {
	if len(without(terms, s.terms)) > 0 {
		h.version++ // which every stream answers
		h.announce()
		s.held = append(s.held, &heldTerm{terms: terms, version: h.version})
	}
	s.terms = terms
}

// hold adds a notification to those of a stream that wait. The caller holds mu.
func (h *Hub) hold(s *stream, event *notifypb.Event) {
	last := s.held[len(s.held)-1]
	if len(last.events) == 0 {
		last.since = time.Now()
	}
	last.events = append(last.events, heldEvent{event, s.version})
	if last.bytes += s.notification(event).bytes(); last.bytes > queueBytesMax {
		h.dropHeld(s, fmt.Errorf("more than %d MiB of notifications of region %s wait for those of the former leader", queueBytesMax>>20, s.region))
	}
}

// awaitsOthers reports whether another stream may still bring notifications that precede the first which s holds.
// The caller holds mu.
func (h *Hub) awaitsOthers(s *stream) bool {
	first := s.held[0]
	holdsEarlier := func(t *heldTerm) bool { return len(t.events) > 0 && precedes(t.terms, first.terms) }
	for _, other := range h.streams {
		if other == s || other.version == 0 { // see Listener.failSkipped
			continue
		}
		if other.version < first.version || precedes(other.terms, first.terms) || slices.ContainsFunc(other.held, holdsEarlier) {
			return true
		}
	}
	return false
}

// failSkipped fails the listener if a region has begun a term while its stream was not in place. Nothing waits for such
// a stream, because its region may be gone for good. So the listener asks before it passes on any notification, which may
// be of a later term. The caller holds Hub.mu.
func (l *Listener) failSkipped() {
	for region, since := range l.deafSince {
		if s := l.hub.streams[region]; l.began.IsZero() || s == nil {
			continue
		}
		if opened := l.hub.cfg.Opened(region); opened.After(since) && opened.After(l.began) {
			l.missed(region, fmt.Errorf("region %s has led while its notifications did not arrive here", region))
		}
	}
}

// releaseHeld gives the listeners all notifications that need not wait any longer. The caller holds mu.
func (h *Hub) releaseHeld() {
	for again := true; again; {
		again = false
		for _, s := range h.streams {
			if len(s.held) == 0 || h.awaitsOthers(s) {
				continue
			}
			for _, e := range s.held[0].events {
				h.deliver(s, e.Event, e.version)
			}
			s.held, again = slices.Delete(s.held, 0, 1), true
		}
	}
}

var errFormerLeader = errors.New("a former leader has not sent its last notifications in time")

// expireHeld gives up the notifications that have waited for heldMax. The caller holds mu.
func (h *Hub) expireHeld() {
	for _, s := range h.streams {
		if slices.ContainsFunc(s.held, func(t *heldTerm) bool { return len(t.events) > 0 && time.Since(t.since) > heldMax }) {
			h.dropHeld(s, errFormerLeader)
		}
	}
	h.releaseHeld()
}

// dropHeld forgets what a stream holds, and fails the listeners that it was for. The caller holds mu.
func (h *Hub) dropHeld(s *stream, why error) {
	for _, t := range s.held {
		for _, e := range t.events {
			channel := string(e.GetNotification().GetChannel())
			if channel == CutChannel {
				h.deliver(s, e.Event, e.version)
			}
			for l := range h.channels[channel] {
				l.missed(s.region, why)
			}
		}
	}
	s.held = nil
}
