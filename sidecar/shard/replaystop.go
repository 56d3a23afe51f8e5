package shard

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/replay"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/replaystop"
)

// Stops records where one shard's replay has stopped, and ends such a stop.
type Stops struct {
	shard *Shard
	halt  Halt // the shard's mu guards it
}

// Halt describes where and why replay has stopped. It outlives sessions with the
// server.
type Halt struct {
	Stop     *replaystop.Stop // nil: replay is running
	Tries    int              // attempts to apply the entry
	Refused  bool             // the database refused the entry, and would do so again
	Aid      string           // what is being done about it
	loading  bool             // an image is being loaded
	replaced bool             // an image is about to replace this database: apply nothing more to it
	broken   paxosgroup.Slot  // where a session with the server has ended under replay

	// An image brings its roles to the server before it is complete. An entry that lacks a role would find one of
	// these roles, and keep its OID when the load is given up and the role is dropped. So the entry is not retried
	// meanwhile.
	missingRole error // the last refusal, if a role was its reason
	ImageRoles  bool  // a load may have brought roles since the stop, and they are not set back yet
}

// errImageRoles stands for the refusal of an entry whose reason a restart has lost.
var errImageRoles = &pgconn.PgError{Severity: "ERROR", Code: "55000",
	Message: "the server has roles of an interrupted load that cannot be set back, so the region needs a new copy"}

// missingRole returns err if it says that a role does not or should not exist, and otherwise nil.
func missingRole(err error) error {
	if errors.Is(err, errImageRoles) {
		return err
	}
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.Code == "42704" && (pg.Routine == "get_role_oid" || pg.Routine == "regrolein") {
		return err
	}
	return nil
}

// Replay retries a refused entry twice a second at first, so that it resumes soon after
// someone has fixed the cause. Later it retries less often, because a large transaction
// costs much.
const (
	retryEvery      = 500 * time.Millisecond
	retryEveryLater = 5 * time.Second
	retryOften      = 30 * time.Second
)

func (sts *Stops) retryIn() time.Duration {
	sts.shard.mu.Lock()
	defer sts.shard.mu.Unlock()
	if sts.halt.Stop != nil && time.Since(sts.halt.Stop.Since) > retryOften {
		return retryEveryLater
	}
	return retryEvery
}

// sessionEnded reports whether the server, or its session, ended while it applied an entry, or before. A session that
// could not renew its connection between two batches is closed, and the next batch may learn that first.
func sessionEnded(err error) bool {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return strings.HasPrefix(pg.Code, "57P0")
	}
	_, network := errors.AsType[*net.OpError](err)
	return network || errors.Is(err, replay.ErrClosed) || errors.Is(err, pgconn.ErrConnClosed) || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}

// interrupted reports whether replay has only lost its session at slot. That happens whenever PostgreSQL is
// restarted, and says nothing of the entry, unless the next session ends at that slot too.
func (sts *Stops) interrupted(err error, slot paxosgroup.Slot) bool {
	sts.shard.mu.Lock()
	defer sts.shard.mu.Unlock()
	if sts.halt.Stop != nil || !sessionEnded(err) || sts.halt.broken == slot {
		return false
	}
	sts.halt.broken = slot
	return true
}

// stopAt records that an entry could not be applied: the one named in err or, if it
// names none, the one at slot.
func (sts *Stops) stopAt(err error, slot paxosgroup.Slot) {
	if sts.interrupted(err, slot) {
		return
	}
	now := replaystop.Of(err, slot, time.Now())
	if sts.shard.set.stoppages.Skips(sts.shard.database.Incarnation(), sts.StopKey(), now.Slot) {
		return // an operator had it skipped during the last attempt
	}
	sts.shard.mu.Lock()
	was := sts.halt.Stop
	same := was != nil && was.Slot == now.Slot
	if same {
		sts.halt.Tries++
		sts.halt.Refused = replaystop.Refused(err)
	}
	if same && was.Problem == now.Problem {
		sts.shard.mu.Unlock()
		return
	}
	if same {
		now.Since = was.Since
	}
	now.Incarnation, now.Shard = sts.shard.database.Incarnation(), sts.StopKey()
	sts.shard.mu.Unlock()

	// The log says which transaction it was.
	if read, err := sts.shard.group.Read(now.Slot, 1); err == nil && len(read) > 0 {
		now.Region = read[0].Entry.Region
		if p, err := entry.Decode(read[0].Entry.Payload); err == nil {
			now.Transaction, now.Committed = p.Header.Xid, p.Header.CommitTime
		}
	}
	sts.shard.mu.Update(func() {
		if !same {
			sts.halt = Halt{Tries: 1, Refused: replaystop.Refused(err), ImageRoles: sts.halt.ImageRoles}
		}
		sts.halt.Stop, sts.halt.missingRole = &now, missingRole(err)
		if sts.halt.Refused {
			sts.shard.role.conflict = now.Problem
		}
	})
	sts.shard.log.Error("replay stopped: cannot apply an entry to this database", "slot", now.Slot, "transaction", now.Transaction, "peer_region", now.Region,
		"statement", now.Statement, "table", now.Table, "err", now.Problem)
	sts.shard.set.metrics.stopped.Inc()
	sts.shard.set.stoppages.Save(now)
}

// goesOn records that a batch was applied. slot is the batch's first.
func (sts *Stops) goesOn(slot paxosgroup.Slot) {
	sts.shard.mu.Lock()
	stop := sts.halt.Stop
	sts.shard.mu.Unlock()
	if stop == nil {
		return
	}
	sts.EndHalt(replaystop.EndedByItself, "")
	sts.shard.log.Info("replay resumed", "slot", slot)
}

// EndHalt records how a stop of replay was resolved.
func (sts *Stops) EndHalt(how, from string) {
	var ended *replaystop.Stop
	sts.shard.mu.Update(func() {
		ended = sts.halt.Stop
		sts.halt, sts.shard.role.conflict = Halt{}, ""
		sts.shard.database.ReplayResumed()
	})
	if ended == nil {
		return
	}
	now := *ended
	now.Ended, now.How, now.From = time.Now(), how, from
	sts.shard.set.stoppages.Save(now)
}

// StopKey is the shard's name in the list of stops, which is empty for main.
func (sts *Stops) StopKey() string {
	if sts.shard.IsMain() {
		return ""
	}
	return sts.shard.name
}

// stoppageShown is how long a region's status mentions a stop that was resolved.
const stoppageShown = 7 * 24 * time.Hour

// tellHalt adds the current or latest stop of replay to a region's status, and returns
// what is wrong now. The caller holds mu.
func (sts *Stops) tellHalt(r *admin.RegionStatus) (problem string) {
	list := sts.shard.set.stoppages.All()
	for i := len(list) - 1; i >= 0; i-- {
		st := &list[i]
		if st.Shard != sts.StopKey() {
			continue
		}
		leftOut := st.How == replaystop.EndedByLeaving
		if leftOut && st.Incarnation != sts.shard.database.Incarnation() || st.Ended.IsZero() && (sts.halt.Stop == nil || sts.halt.Stop.Slot != st.Slot) {
			continue // a stop of an earlier database, or of an earlier run
		}
		if leftOut || time.Since(st.Ended) < stoppageShown || st.Ended.IsZero() {
			r.Unapplied = st.String()
			break
		}
	}
	if sts.halt.Stop == nil || sts.shard.role.state != admin.StateFollowing && sts.shard.role.state != admin.StateSeeding {
		return ""
	}
	r.State, problem = admin.StateStopped, sts.halt.Stop.Problem
	if what := sts.halt.Stop.Statement; what != "" {
		problem += fmt.Sprintf(" (%s)", what)
	}
	if sts.halt.loading {
		r.State = admin.StateSeeding
	}
	if sts.halt.Aid != "" {
		problem += "; " + sts.halt.Aid
	}
	return problem
}

// SetAid records what is being done about a stop of replay.
func (set *Set) SetAid(aid string, loading bool) {
	set.mu.Lock()
	defer set.mu.Unlock()
	for _, s := range set.running {
		if s.stops.halt.Stop != nil && aid != "" {
			s.stops.halt.Aid, s.stops.halt.loading = aid, loading
			if loading && s.IsMain() && s.cfg.ReplicateRoles {
				s.stops.SetImageRoles(true)
			}
		}
	}
}

// SetImageRoles records whether the server may have roles that an image has brought. The caller holds mu.
func (sts *Stops) SetImageRoles(present bool) { sts.halt.ImageRoles = present }

// StopForImageRoles has replay refuse its next entry for as long as the server may have roles that an image has brought. The caller holds mu.
func (sts *Stops) StopForImageRoles() { sts.halt.missingRole = errImageRoles }

var errGoesOn = errors.New("replay is not stopped in this region: see paxosctl status")

// StoppedAt returns the shard whose replay has stopped at a slot, or at any slot if slot is 0. If there is none,
// it returns a shard that has stopped elsewhere, or else main.
func (set *Set) StoppedAt(slot paxosgroup.Slot) *Shard {
	set.mu.Lock()
	defer set.mu.Unlock()
	found := set.main
	for _, other := range set.running {
		if stop := other.stops.halt.Stop; stop != nil && (slot == 0 || stop.Slot == slot) {
			return other
		} else if stop != nil {
			found = other
		}
	}
	return found
}

// Skip continues replay without the entry at which it has stopped.
func (sts *Stops) Skip(slot paxosgroup.Slot) (string, error) {
	sts.shard.mu.Lock()
	stop := sts.halt.Stop
	sts.shard.mu.Unlock()
	switch {
	case stop == nil:
		return "", errGoesOn
	case stop.Slot != slot:
		return "", fmt.Errorf("replay is stopped at slot %d, not at %d", stop.Slot, slot)
	}
	what := stop.Describe()
	sts.EndHalt(replaystop.EndedByLeaving, "")
	return "skipped " + what + "; this region may differ from the others until it is re-seeded", nil
}

// AskRepair restores the rows of the entry at which replay has stopped from another
// region.
func (sts *Stops) AskRepair(ctx context.Context) (string, error) {
	sts.shard.mu.Lock()
	se, stop := sts.shard.session, sts.halt.Stop
	sts.shard.mu.Unlock()
	if stop == nil || se == nil {
		return "", errGoesOn
	}
	req := request{done: make(chan error, 1)}
	select {
	case se.repairs <- req:
	case <-se.done:
		return "", errors.New("the connection to PostgreSQL ended")
	case <-ctx.Done():
		return "", ctx.Err()
	}
	select {
	case err := <-req.done:
		if err != nil {
			return "", fmt.Errorf("%w: re-seed the region with paxosctl replay seed", err)
		}
		return "restored the rows of " + stop.Describe() + " from another region", nil
	case <-se.done:
		return "", errors.New("the connection to PostgreSQL ended")
	}
}

// Halt returns where replay has stopped. The caller holds mu.
func (sts *Stops) Halt() Halt { return sts.halt }

// AnyStopped reports whether replay has stopped in some shard. The caller holds mu.
func (set *Set) AnyStopped() bool {
	return slices.ContainsFunc(set.known, func(s *Shard) bool { return s.stops.halt.Stop != nil })
}
