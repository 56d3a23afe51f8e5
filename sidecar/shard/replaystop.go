package shard

import (
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/replay"
	"quorate/sidecar/admin"
)

// halt describes where and why replay has stopped. It outlives sessions with the
// server.
type halt struct {
	stop     *stoppage       // nil: replay is running
	tries    int             // attempts to apply the entry
	refused  bool            // the database refused the entry, and would do so again
	aid      string          // what is being done about it
	loading  bool            // an image is being loaded
	replaced bool            // an image is about to replace this database: apply nothing more to it
	broken   paxosgroup.Slot // where a session with the server has ended under replay
}

// Replay retries a refused entry twice a second at first, so that it resumes soon after
// someone has fixed the cause. Later it retries less often, because a large transaction
// costs much.
const (
	retryEvery      = 500 * time.Millisecond
	retryEveryLater = 5 * time.Second
	retryOften      = 30 * time.Second
)

func (s *Shard) retryIn() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.halt.stop != nil && time.Since(s.halt.stop.Since) > retryOften {
		return retryEveryLater
	}
	return retryEvery
}

// refused reports whether the database refused an entry because of the content of the
// entry or of the database. A full disk, a shutdown or a lock held by another session
// does not count.
func refused(err error) bool {
	if _, ok := errors.AsType[*replay.ConflictError](err); ok {
		return true
	}
	pg, ok := errors.AsType[*pgconn.PgError](err)
	if !ok || len(pg.Code) != 5 {
		return false
	}
	switch pg.Code[:2] {
	case "08", "40", "53", "57": // classes: connection, rollback, resources, operator
		return false
	}
	return pg.Code != "55P03" && pg.Code != "55006"
}

// sessionEnded reports whether the server, or its session, ended while it applied an entry.
func sessionEnded(err error) bool {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return strings.HasPrefix(pg.Code, "57P0")
	}
	_, network := errors.AsType[*net.OpError](err)
	return network || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}

// interrupted reports whether replay has only lost its session at slot. That happens
// whenever PostgreSQL is restarted, and says nothing of the entry, unless the next session
// ends there too.
func (s *Shard) interrupted(err error, slot paxosgroup.Slot) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.halt.stop != nil || !sessionEnded(err) || s.halt.broken == slot {
		return false
	}
	s.halt.broken = slot
	return true
}

// stopAt records that an entry could not be applied: the one named in err or, if it
// names none, the one at slot.
func (s *Shard) stopAt(err error, slot paxosgroup.Slot) {
	if s.interrupted(err, slot) {
		return
	}
	now := stoppageOf(err, slot, time.Now())
	if s.stoppages.skips(s.incarnation, s.key(), now.Slot) {
		return // an operator had it skipped during the last attempt
	}
	s.mu.Lock()
	was := s.halt.stop
	same := was != nil && was.Slot == now.Slot
	if same {
		s.halt.tries++
		s.halt.refused = refused(err)
	}
	if same && was.Problem == now.Problem {
		s.mu.Unlock()
		return
	}
	if same {
		now.Since = was.Since
	}
	now.Incarnation, now.Shard = s.incarnation, s.key()
	s.mu.Unlock()

	// The log says which transaction it was.
	if read, err := s.group.Read(now.Slot, 1); err == nil && len(read) > 0 {
		now.Region = read[0].Entry.Region
		if p, err := entry.Decode(read[0].Entry.Payload); err == nil {
			now.Transaction, now.Committed = p.Header.Xid, p.Header.CommitTime
		}
	}
	s.set(func() {
		if !same {
			s.halt = halt{tries: 1, refused: refused(err)}
		}
		s.halt.stop = &now
		if s.halt.refused {
			s.conflict = now.Problem
		}
	})
	s.log.Error("replay stopped: cannot apply an entry to this database", "slot", now.Slot, "transaction", now.Transaction, "peer_region", now.Region,
		"statement", now.Statement, "table", now.Table, "err", now.Problem)
	s.metrics.stopped.Inc()
	s.stoppages.note(now)
}

// goesOn records that a batch was applied. slot is the batch's first.
func (s *Shard) goesOn(slot paxosgroup.Slot) {
	s.mu.Lock()
	stop := s.halt.stop
	s.mu.Unlock()
	if stop == nil {
		return
	}
	s.endHalt(endedByItself, "")
	s.log.Info("replay resumed", "slot", slot)
}

// endHalt records how a stop of replay was resolved.
func (s *Shard) endHalt(how, from string) {
	var ended *stoppage
	s.set(func() {
		ended = s.halt.stop
		s.halt, s.conflict = halt{}, ""
		if !s.seedAsked {
			s.seedFailed = ""
		}
	})
	if ended == nil {
		return
	}
	now := *ended
	now.Ended, now.How, now.From = time.Now(), how, from
	s.stoppages.note(now)
}

// key is the shard's name in the list of stops; empty: main.
func (s *Shard) key() string {
	if s.isMain() {
		return ""
	}
	return s.name
}

// stoppageShown is how long a region's status mentions a stop that was resolved.
const stoppageShown = 7 * 24 * time.Hour

// tellHalt adds the current or latest stop of replay to a region's status, and returns
// what is wrong now. The caller holds mu.
func (s *Shard) tellHalt(r *admin.RegionStatus) (problem string) {
	list := s.stoppages.all()
	for i := len(list) - 1; i >= 0; i-- {
		st := &list[i]
		if st.Shard != s.key() {
			continue
		}
		leftOut := st.How == endedByLeaving
		if leftOut && st.Incarnation != s.incarnation || st.Ended.IsZero() && (s.halt.stop == nil || s.halt.stop.Slot != st.Slot) {
			continue // of an earlier database, or of an earlier run
		}
		if leftOut || time.Since(st.Ended) < stoppageShown || st.Ended.IsZero() {
			r.Unapplied = st.String()
			break
		}
	}
	if s.halt.stop == nil || s.state != admin.StateFollowing && s.state != admin.StateSeeding {
		return ""
	}
	r.State, problem = admin.StateStopped, s.halt.stop.Problem
	if what := s.halt.stop.Statement; what != "" {
		problem += fmt.Sprintf(" (%s)", what)
	}
	if s.halt.loading {
		r.State = admin.StateSeeding
	}
	if s.halt.aid != "" {
		problem += "; " + s.halt.aid
	}
	return problem
}
