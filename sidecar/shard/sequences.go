package shard

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/sequence"
)

const (
	sampleInterval = 100 * time.Millisecond // while nothing waits for a sample
	drawsEvery     = 20 * time.Millisecond  // interval between checks for nextval calls where the region does not lead; a COMMIT there waits for the next
	sampleRetry    = 10 * time.Millisecond  // after a failed sample, because commits wait for the next one
)

// sampler covers pending positions by sequence samples: a position is confirmed
// only when a chosen mark covers a sample taken after the position arrived. One
// sample serves all positions that wait for one.
func (s *Shard) sampler(ctx context.Context, sampler *sequence.Sampler, draws *pgx.Conn) error {
	var told scope // of the last sample
	refusing := look{what: "check for sessions that call nextval here", within: lookWithin, log: s.log}
	sampling := look{what: "sample sequences", within: lookWithin, log: s.log}
	for {
		var upTo uint64
		var sc scope
		idle, cancel := context.WithTimeout(ctx, sampleInterval)
		err := s.await(idle, func() bool {
			upTo = s.arrivals
			due := s.sequences && (len(s.pending) > 0 || s.wanted > s.covered) && s.covered < upTo && s.decided()
			if due {
				sc = s.scope()
			}
			return due
		})
		cancel()
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			// No position waits. Values may still have been handed out under the WAL
			// record of another session's nextval; the marks are kept ahead of them.
			s.mu.Lock()
			sc = s.scope()
			wanted := s.sequences && len(sc.led) > 0
			s.mu.Unlock()
			if !wanted {
				continue
			}
		}
		led, tracker := sc.led, sc.tracker
		if sc.follows {
			// This region follows: its clients must not see values that the leader
			// hands out as well.
			ended, err := catalog.EndDraws(ctx, draws, sc.elsewhere)
			if ended > 0 {
				s.endedDraws.Add(uint64(ended))
				s.log.Warn("terminated sessions that called nextval: this region does not lead, and the leader hands out the same values. "+
					"Call nextval on the leader, and turn default_transaction_read_only off only for roles that need temporary tables here", "sessions", ended)
			}
			if ended := refusing.outcome(draws, err); ended != nil {
				return endOf(ctx, ended)
			}
			if err == nil && len(led) == 0 {
				s.cover(upTo)
			}
			if err != nil || len(led) == 0 {
				select {
				case <-time.After(drawsEvery):
					continue
				case <-ctx.Done():
					return nil
				}
			}
		}
		s.mu.Lock()
		s.sampling = upTo
		ddl := slices.Clone(s.ddl)
		s.mu.Unlock()
		if tracker == nil { // deposed a moment ago
			continue
		}
		// Earlier samples left out what was not in their scope.
		sample, visible, err := sampleBehind(ctx, sampler, ddl, !sc.same(told))
		if ended := sampling.outcome(sampler, err); ended != nil {
			return endOf(ctx, ended)
		}
		if err != nil {
			select {
			case <-time.After(sampleRetry):
				continue
			case <-ctx.Done():
				return nil
			}
		}
		s.mu.Lock()
		if !s.within(sc) {
			s.mu.Unlock()
			told = scope{} // the moves in this sample are lost
			continue
		}
		told = sc
		sample = s.sampleOf(sample, led)
		marks := s.marksByLog(tracker.Need(sample))
		s.ddl = slices.DeleteFunc(s.ddl, func(xid uint64) bool { return slices.Contains(visible, xid) })
		if len(s.ddl) == 0 {
			// Nothing needs to be covered until a commit with DDL is captured, except
			// what was requested since the sample began.
			s.sequences = sampler.Any() || s.wanted > upTo
		}
		s.mu.Unlock()
		if len(marks) > 0 {
			if err := proposeMarks(ctx, led, marks); err != nil {
				if !errors.Is(err, paxosgroup.ErrNotLeader) {
					return endOf(ctx, fmt.Errorf("propose sequence marks: %w", err))
				}
				if err := s.await(ctx, func() bool { return !held(led) }); err != nil {
					return nil
				}
				continue
			}
			var covered bool
			err := s.await(ctx, func() bool {
				covered = s.tracker == tracker && tracker.Covered(sample)
				return covered || !s.within(sc)
			})
			if err != nil {
				return nil
			}
			if !covered {
				continue // the term was lost, or the marks were requested again
			}
		}
		s.mu.Lock()
		same := s.tracker == tracker
		s.mu.Unlock()
		if same && !sc.partial {
			s.cover(upTo)
		}
	}
}

// scope says what a sample does about each sequence: mark it, or end the sessions that draw
// from it. All of it is from one moment. The tracker is replaced whenever a sequence changes
// logs, so a sample whose tracker is still the region's has put each mark in the right log.
type scope struct {
	tracker   *sequence.Tracker
	led       []tenure
	elsewhere catalog.Schemas
	follows   bool // elsewhere selects something
	partial   bool // a shard that this region has led is in neither, so the sample covers no position
}

// scope returns the present one. The caller holds mu.
func (r *Region) scope() scope {
	sc := scope{tracker: r.tracker, led: r.tenures()}
	sc.elsewhere, sc.follows = r.ledElsewhere(sc.led)
	sc.partial = slices.ContainsFunc(r.shards, func(s *Shard) bool {
		return s.apart() && !s.settled && s.proposing.IsZero() && !s.opened.term.IsZero()
	})
	return sc
}

func (sc scope) same(other scope) bool {
	return sc.tracker == other.tracker && slices.Equal(sc.led, other.led)
}

// within reports whether a scope is still the present one. The caller holds mu.
func (r *Region) within(sc scope) bool { return sc.same(scope{tracker: r.tracker, led: r.tenures()}) }

// tenure is a shard that this region leads, and in which term.
type tenure struct {
	*Shard
	term paxosgroup.Ballot
}

// held reports whether this region still leads all of them. The caller holds mu.
func held(led []tenure) bool {
	return !slices.ContainsFunc(led, func(t tenure) bool { return t.proposing != t.term })
}

// tenures lists the shards that this region leads. The caller holds mu.
func (r *Region) tenures() []tenure {
	var led []tenure
	for _, s := range r.shards {
		if !s.proposing.IsZero() && s.apart() {
			led = append(led, tenure{s, s.proposing})
		}
	}
	return led
}

// decided reports whether it is known of each shard that this region leads it, or that it
// follows another region. The caller holds mu.
func (r *Region) decided() bool {
	for _, s := range r.shards {
		if !s.settled && s.proposing.IsZero() {
			return false
		}
	}
	return true
}

// ledElsewhere selects the schemas of the shards that other regions lead, if there are any.
// Beside a shard that this region leads, one that is not settled does not count: its next
// term may be this region's again. The caller holds mu.
func (r *Region) ledElsewhere(led []tenure) (elsewhere catalog.Schemas, some bool) {
	leads := func(s *Shard) bool {
		return len(led) > 0 && !s.settled || slices.ContainsFunc(led, func(t tenure) bool { return t.Shard == s })
	}
	main := leads(r.known[0])
	for _, s := range r.known[1:] {
		switch {
		case s.isReleased():
			if main {
				elsewhere.Only = append(elsewhere.Only, s.placed.Schemas...)
			}
		case !s.placed.Apart:
		case main && !leads(s):
			elsewhere.Only = append(elsewhere.Only, s.placed.Schemas...)
		case !main && leads(s):
			elsewhere.Except = append(elsewhere.Except, s.placed.Schemas...)
		}
	}
	return elsewhere, !main || len(elsewhere.Only) > 0
}

// sampleOf leaves in a sample the sequences of shards that this region leads. The caller
// holds mu.
func (r *Region) sampleOf(sample sequence.Sample, led []tenure) sequence.Sample {
	if len(r.known) > 1 {
		var released []string
		for _, s := range r.known[1:] {
			if s.isReleased() {
				released = append(released, s.placed.Schemas...)
			}
		}
		sample.States = slices.DeleteFunc(slices.Clone(sample.States), func(st sequence.State) bool {
			log := r.logOf(st.Schema)
			return slices.Contains(released, st.Schema) || !slices.ContainsFunc(led, func(t tenure) bool { return t.Shard == log })
		})
	}
	return sample
}

// marksByLog groups marks by the log of their sequence. The caller holds mu.
func (r *Region) marksByLog(marks []entry.Mark) map[*Shard][]entry.Mark {
	if len(marks) == 0 {
		return nil
	}
	byLog := make(map[*Shard][]entry.Mark)
	for _, m := range marks {
		log := r.logOf(m.Schema)
		byLog[log] = append(byLog[log], m)
	}
	return byLog
}

// proposeMarks proposes marks in the logs that this region leads.
func proposeMarks(ctx context.Context, led []tenure, marks map[*Shard][]entry.Mark) error {
	for _, t := range led {
		own := marks[t.Shard]
		if len(own) == 0 {
			continue
		}
		p := entry.Payload{Type: entry.TypeMarks, Marks: own}
		if _, err := t.group.ProposeIn(ctx, t.term, p.Append(nil)); err != nil {
			return err
		}
	}
	return nil
}

// sampleBehind samples all sequences, or those that have moved. It also returns which
// of the transactions that changed the schema have a known outcome, because a new or
// renamed sequence is visible only after its COMMIT is released.
func sampleBehind(ctx context.Context, sampler *sequence.Sampler, ddl []uint64, all bool) (sample sequence.Sample, visible []uint64, err error) {
	if len(ddl) > 0 {
		if visible, err = sampler.Visible(ctx, ddl); err != nil {
			return sample, nil, err
		}
	}
	if all {
		sample, err = sampler.Sample(ctx)
	} else {
		sample, err = sampler.Moved(ctx, len(visible) > 0)
	}
	return sample, visible, err
}

// followMarks sets the sequences that moved while this region led to their marks, as
// the other regions have them. Otherwise sessions could draw up to 32 values of each
// that PostgreSQL hands out without a WAL record, and so without a COMMIT that could be
// refused. Replay waits meanwhile. The tracker has only marks of the tenure that has just
// ended, see forgetMarks: an older one would set its sequence back.
func (se *session) followMarks(ctx context.Context) error {
	se.mu.Lock()
	tracker := se.tracker
	var marks []entry.Mark
	if tracker != nil {
		marks = slices.DeleteFunc(tracker.Marks(), func(m entry.Mark) bool { return se.logOf(m.Schema) != se.Shard })
	}
	se.mu.Unlock()
	if len(marks) > 0 {
		err := se.control(ctx, func(ctx context.Context, conn *pgx.Conn) error { return sequence.Apply(ctx, conn, marks) })
		if err != nil {
			return err
		}
	}
	se.mu.Lock()
	if se.tracker != nil {
		// Only once: later marks come from other regions. Other shards have yet to follow theirs.
		se.tracker = se.tracker.Without(func(schema string) bool { return se.logOf(schema) == se.Shard })
		if len(se.tenures()) == 0 && !se.mustStartOver() && len(se.tracker.Marks()) == 0 {
			se.tracker = nil // no shard leads, or is about to lead again
		}
	}
	se.sequences = true
	se.mu.Unlock()
	return nil
}

// forgetMarks drops what the tracker knows of a shard's sequences, because they change logs.
// If this region marks them again, it begins with their present values. The caller holds mu.
func (r *Region) forgetMarks(x *Shard) {
	if r.tracker != nil {
		r.tracker = r.tracker.Without(func(schema string) bool { return slices.Contains(x.placed.Schemas, schema) })
	}
}

// releaseSequences stops handing out values of a shard's sequences in a term, before the entry
// with which the shard leaves this log. The gate does not stop nextval, and a mark behind that
// entry would reach the next writer too late, and set its sequence back. When it returns nil,
// the last mark has been proposed, and sessions that draw values are ended as on a follower.
func (se *session) releaseSequences(ctx context.Context, x *Shard, term paxosgroup.Ballot) error {
	var until uint64
	se.set(func() {
		x.releasedIn = term
		se.forgetMarks(x)
		se.arrivals++
		se.wanted, until = se.arrivals, se.arrivals
	})
	if err := se.await(ctx, func() bool { return se.covered >= until || !se.sequences }); err != nil {
		se.set(func() {
			x.releasedIn = paxosgroup.Ballot{}
			se.forgetMarks(x)
		})
		return fmt.Errorf("wait for the last sequence marks of shard %s: %w", x.name, err)
	}
	return nil
}

// isReleased reports whether releaseSequences holds for the shard. That ends with the term,
// because the next one knows whether the shard has left. The caller holds mu.
func (s *Shard) isReleased() bool {
	log := s
	if !s.apart() {
		log = s.known[0]
	}
	return !s.releasedIn.IsZero() && s.releasedIn == log.proposing
}

func (s *Shard) cover(upTo uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.covered = max(s.covered, upTo)
	s.confirm()
	s.notify()
}
