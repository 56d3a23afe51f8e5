package shard

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/sequence"
	"quorate/sidecar/cluster/placement"
	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
)

// The region that leads main makes shards and moves them between logs. Package placement says in
// which steps; this file performs them.

// decides runs a change of placement where the shard's log is led, between other steps.
func (s *Shard) decides(ctx context.Context, do func(context.Context, *Session, paxosgroup.Ballot) error) error {
	if err := s.AwaitWritable(ctx); err != nil {
		return err
	}
	return s.askLeader(ctx, func(ctx context.Context, se *Session) error {
		se.mu.Lock()
		ballot, leads := se.role.proposing, se.shard.Writable()
		se.mu.Unlock()
		if !leads {
			return se.shard.leaderChanged()
		}
		return do(ctx, se, ballot)
	})
}

// AwaitWritable returns when this region takes the writes that go to the shard's log: this takes a moment after an
// election.
func (s *Shard) AwaitWritable(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, promoteWithin)
	defer cancel()
	elsewhere := false
	err := s.mu.Await(ctx, func() bool {
		elsewhere = s.leaderLocked() != s.cfg.Region
		return elsewhere || s.Writable()
	})
	if err != nil {
		return fmt.Errorf("region %s does not take the writes of shard %s yet: see paxosctl status, and run the command again", s.cfg.Region, s.name)
	}
	if elsewhere {
		return s.leaderChanged()
	}
	return nil
}

func (s *Shard) leaderChanged() error {
	return fmt.Errorf("the leader of shard %s has changed meanwhile: run the command again", s.name)
}

// Make makes a shard, folded.
func (s *Shard) Make(ctx context.Context, name string, schemas []string, leader string) error {
	if err := admin.CheckShardName(name); err != nil {
		return err
	}
	if name == admin.MainShard {
		return errors.New("main is the shard of all schemas that belong to no other: choose another name")
	}
	if len(schemas) == 0 {
		return errors.New("a shard needs schemas: which tables does it have?")
	}
	slices.Sort(schemas)
	schemas = slices.Compact(schemas)
	if err := s.CheckLeader(leader); err != nil {
		return err
	}
	if len(s.cfg.Current().RemoteApplyRegions) > 0 {
		return errors.New("with remote_apply_regions no shard can be made: two regions that lead one each could wait for each other")
	}
	return s.decides(ctx, func(ctx context.Context, se *Session, ballot paxosgroup.Ballot) error {
		se.mu.Lock()
		number := uint32(se.set.known[len(se.set.known)-1].groupID) + 1
		taken := se.set.named(name) != nil
		dropped := taken && se.set.named(name).dropped()
		se.mu.Unlock()
		if dropped {
			if err := catalog.SchemasFor(ctx, se.ctl, schemas); err != nil {
				return err
			}
			return se.redefine(ctx, ballot, placement.Definition{Name: name, Schemas: schemas, Leader: leader})
		}
		if taken {
			return fmt.Errorf("there is a shard %s already: see paxosctl shard list", name)
		}
		if err := catalog.RoomForShards(ctx, se.ctl, int(number)); err != nil {
			return err
		}
		if err := catalog.SchemasFor(ctx, se.ctl, schemas); err != nil {
			return err
		}
		p := entry.Placement{Shard: name, Number: number, Step: entry.Made, Schemas: schemas, Leader: leader,
			Members: paxosgroup.EncodeMembership(se.group.Status().Membership.WithoutRecord())}
		if err := se.placeIn(ctx, ballot, &p, func() bool { return se.set.named(name) != nil && slices.Contains(se.set.running, se.set.named(name)) }); err != nil {
			return err
		}
		return se.openFolded(ctx, name, ballot)
	})
}

// CheckLeader returns why a region cannot be the preferred leader of a shard.
func (s *Shard) CheckLeader(leader string) error {
	var able []string
	for _, r := range s.cfg.Staying() {
		if r.Kind == config.KindVoter {
			able = append(able, r.Name)
		}
	}
	if !slices.Contains(able, leader) {
		return fmt.Errorf("region %q cannot lead a shard: choose one of %s", leader, strings.Join(able, ", "))
	}
	return nil
}

// olderWritersWithin bounds the wait of AwaitOlderWriters.
const olderWritersWithin = 10 * time.Second

// AwaitOlderWriters precedes SetApart, while no client is held. See catalog.AwaitUnentered.
func (s *Shard) AwaitOlderWriters(ctx context.Context) error {
	return s.decides(ctx, func(ctx context.Context, se *Session, _ paxosgroup.Ballot) error {
		return catalog.AwaitUnentered(ctx, se.ctl, olderWritersWithin)
	})
}

// SetApart gives a folded shard a log of its own. It returns since when this region has not
// taken the shard's writes.
func (s *Shard) SetApart(ctx context.Context, name string) (closed time.Time, err error) {
	x, err := s.set.Find(name)
	if err != nil {
		return closed, err
	}
	if err := x.AwaitLeader(ctx); err != nil {
		return closed, err
	}
	return closed, s.decides(ctx, func(ctx context.Context, se *Session, ballot paxosgroup.Ballot) error {
		se.mu.Lock()
		apart := x.Apart()
		se.mu.Unlock()
		if apart {
			return fmt.Errorf("shard %s has a log of its own already", name)
		}
		gate := x.gate(se.shard)
		counter, replica := int64(ballot.Counter), int64(ballot.Replica)
		p := entry.Placement{Shard: name, Number: uint32(x.groupID), Step: entry.Apart}
		cancel := func() {}
		defer func() { cancel() }()
		recovery, err := placement.Unfold().Run(func(step placement.Step) (err error) {
			switch step {
			case placement.CheckCrossing:
				p.Refers, err = se.separate(ctx, name)
				return err
			case placement.CloseGate:
				closed = time.Now()
				ctx, cancel = context.WithTimeout(ctx, DrainWithin) // the rest is a pause of writes
				return gate.Close(ctx, se.ctl, counter, replica, handOverWait)
			case placement.Drain:
				return se.drain(ctx)
			case placement.ReleaseSequences:
				return se.releaseSequences(ctx, x, ballot)
			case placement.Propose:
				return se.placeIn(ctx, ballot, &p, func() bool { return x.placed.Apart })
			}
			return unknownStep(step)
		})
		switch {
		case recovery == placement.Resign:
			return se.inDoubt(err)
		case recovery == placement.Reopen && se.group.Status().Ballot == ballot: // else the next leader finds out
			again, cancel := context.WithTimeout(context.WithoutCancel(ctx), DrainWithin)
			defer cancel()
			return errors.Join(err, gate.Open(again, se.ctl, counter, replica, 0))
		case err != nil:
			return err
		}
		return se.record(ctx, x)
	})
}

func unknownStep(step placement.Step) error {
	return fmt.Errorf("this move has no step %q: report this as a bug", step)
}

// separate checks that nothing joins a folded shard with another, and gives its new tables the shard's fence. The
// result is final only behind a closed gate; a call before the gate closes spares writers a needless pause. refers
// reports that the shard has foreign keys to main.
func (se *Session) separate(ctx context.Context, name string) (refers bool, err error) {
	found, err := catalog.Crossing(ctx, se.ctl, name)
	if err != nil {
		return false, err
	}
	if found != "" {
		return false, fmt.Errorf("shard %s %w: %s. Drop that, or keep both in one shard", name, admin.ErrInseparable, found)
	}
	return catalog.PlaceFences(ctx, se.ctl, name)
}

// inDoubt gives up leadership after a step was proposed whose outcome is not known. It may
// still become effective, so the gate stays closed until a later term has judged it.
func (se *Session) inDoubt(err error) error {
	se.group.Resign("it is not known which log orders the commits of a shard")
	return err
}

// ElectedWithin bounds how long a new group may take to elect its first leader.
const ElectedWithin = 15 * time.Second

// AwaitLeader returns when some region leads the shard's group.
func (s *Shard) AwaitLeader(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, ElectedWithin)
	defer cancel()
	for {
		changed := s.group.StatusChanged()
		if s.group.Status().Leader != 0 {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("no region leads the group of shard %s: %w", s.name, ctx.Err())
		}
	}
}

// Fold gives a shard's commits back to main's log, after the region that leads it has closed its log.
func (s *Shard) Fold(ctx context.Context, name string) error {
	x, err := s.set.Find(name)
	if err != nil {
		return err
	}
	if err := s.mu.Await(ctx, func() bool { return !x.placed.Apart || s.set.Directory().MayFold(x) }); err != nil {
		return fmt.Errorf("shard %s was closed, but that has not arrived here: %w", name, err)
	}
	return s.decides(ctx, func(ctx context.Context, se *Session, ballot paxosgroup.Ballot) error {
		return se.fold(ctx, x, ballot)
	})
}

// closedLook is how often main's leader looks for a closed shard that it can fold by now.
const closedLook = time.Second

// foldClosed finishes a fold that another leader has begun, if this database has all of the shard's log.
func (se *Session) foldClosed(ctx context.Context, ballot paxosgroup.Ballot) error {
	se.mu.Lock()
	x, ok := se.set.Directory().NextToFold()
	se.mu.Unlock()
	if !ok {
		return nil
	}
	return se.fold(ctx, x, ballot)
}

func (se *Session) fold(ctx context.Context, x *Shard, ballot paxosgroup.Ballot) error {
	se.mu.Lock()
	dir := se.set.Directory()
	due, after, sequences := dir.MayFold(x), x.placed.Gate, dir.SequencesToFold(x)
	se.mu.Unlock()
	if !due {
		return nil // another step has folded it
	}
	if !se.hasIDsOf(ctx, x) {
		return nil
	}
	_, err := placement.Fold().Run(func(step placement.Step) error {
		switch step {
		case placement.AdvanceSequences: // replay has applied the shard's last mark
			if err := se.skipLostValuesOf(ctx, x, sequences); err != nil {
				return err
			}
			if err := se.conn.RestoreSequences(ctx, entry.FirstDatabase, se.ctl, sequences); err != nil {
				return err
			}
			return sequence.ForgetStored(ctx, se.ctl, sequences)
		case placement.Propose:
			p := entry.Placement{Shard: x.name, Number: uint32(x.groupID), Step: entry.Folded, After: uint64(after)}
			return se.placeIn(ctx, ballot, &p, func() bool { return !x.placed.Apart })
		}
		return unknownStep(step)
	})
	if err != nil {
		return err
	}
	return se.openFolded(ctx, x.name, ballot)
}

// openFolded records a folded shard, and opens its gate at the same moment.
func (se *Session) openFolded(ctx context.Context, name string, ballot paxosgroup.Ballot) error {
	se.mu.Lock()
	x := se.set.named(name)
	placed := x.placedAs()
	se.mu.Unlock()
	if err := catalog.PlaceOpen(ctx, se.ctl, placed, x.gate(se.shard), int64(ballot.Counter), int64(ballot.Replica)); err != nil {
		return err
	}
	se.mu.Update(func() { x.recorded = paxosgroup.Slot(placed.Decided) })
	return nil
}

// record records in the database how a shard is placed.
func (se *Session) record(ctx context.Context, x *Shard) error {
	se.mu.Lock()
	placed := x.placedAs()
	se.mu.Unlock()
	if err := catalog.PlaceShards(ctx, se.ctl, []catalog.Placed{placed}); err != nil {
		return err
	}
	se.mu.Update(func() { x.recorded = paxosgroup.Slot(placed.Decided) })
	return nil
}

// placeIn proposes an entry about a shard in a term that this region leads, and returns
// when it is effective here.
func (se *Session) placeIn(ctx context.Context, ballot paxosgroup.Ballot, p *entry.Placement, learned func() bool) error {
	payload := entry.Payload{Type: entry.TypePlacement, Placement: p}
	if _, err := se.group.ProposeIn(ctx, ballot, payload.Append(nil)); err != nil {
		return fmt.Errorf("shard %s: propose that it is %s: %w", p.Shard, p.Step, err)
	}
	lost := false
	err := se.mu.Await(ctx, func() bool {
		lost = se.view.term.ballot != ballot
		return lost || learned()
	})
	if err == nil && lost {
		err = se.shard.leaderChanged()
	}
	if err != nil {
		return fmt.Errorf("shard %s: wait until it is %s: %w", p.Shard, p.Step, err)
	}
	return nil
}

// drain waits until all that was committed by now is effective and confirmed.
func (se *Session) drain(ctx context.Context) error {
	end, err := se.Nudge(ctx)
	if err != nil {
		return err
	}
	if err := se.mu.Await(ctx, func() bool { return se.drained(end) }); err != nil {
		return fmt.Errorf("commits in flight do not become effective: %w", err)
	}
	return nil
}

// drained reports whether every commit up to a position is effective. The caller holds mu.
func (se *Session) drained(end entry.LSN) bool {
	return se.set.ledger.Drained(&se.shard.account, end)
}

// errLogClosed: the log of a secondary shard is closed, so its leader takes no writes.
var errLogClosed = errors.New("the shard's log is closed: main's log orders its commits next")

// openLog notes in the log of a secondary shard where it continues main's, unless it has
// done so. It returns errLogClosed if the last leader had closed the log.
func (se *Session) openLog(ctx context.Context, ballot paxosgroup.Ballot) error {
	if se.shard.IsMain() {
		return nil
	}
	var decided paxosgroup.Slot
	var next placement.Opening
	err := se.mu.Await(ctx, func() bool {
		decided, next = se.shard.placed.Decided, se.shard.placed.NextOpening(se.set.main.role.applied)
		return next != placement.AwaitMain
	})
	if err != nil {
		return fmt.Errorf("apply main's log up to slot %d: %w", decided, err)
	}
	if next == placement.StayClosed {
		return errLogClosed
	}
	if err := se.Control(ctx, se.placeMissing); err != nil {
		return err
	}
	if next == placement.OpenLog {
		return nil
	}
	p := entry.Placement{Shard: se.shard.name, Number: uint32(se.shard.groupID), Step: entry.Opened, After: uint64(decided)}
	return se.placeIn(ctx, ballot, &p, func() bool { return se.shard.placed.Opened >= decided })
}

// CloseLog ends the writes of a shard that this region leads, because main's log is about to order them. It
// returns the time when writes stopped.
func (s *Shard) CloseLog(ctx context.Context) (closed time.Time, err error) {
	s.mu.Lock()
	already := s.placed.AwaitsFold()
	s.mu.Unlock()
	if already { // closed by a command whose region no longer leads main
		return time.Now(), nil
	}
	return closed, s.decides(ctx, func(ctx context.Context, se *Session, ballot paxosgroup.Ballot) error {
		se.sweepUnreported(ctx)
		closed = time.Now()
		var drainedBy time.Time
		recovery, err := placement.Close().Run(func(step placement.Step) error {
			draining, cancel := context.WithDeadline(ctx, drainedBy)
			defer cancel()
			switch step {
			case placement.CloseGate:
				err := se.Control(ctx, func(ctx context.Context, conn *pgx.Conn) error { return se.closeGates(ctx, conn, ballot, handOverWait) })
				if err == nil {
					se.mu.Update(se.shard.FenceClosed)
					drainedBy = time.Now().Add(DrainWithin)
				}
				return err
			case placement.Drain:
				return se.drain(draining)
			case placement.ReleaseSequences:
				return se.releaseSequences(draining, se.shard, ballot)
			case placement.Propose:
				p := entry.Placement{Shard: se.shard.name, Number: uint32(se.shard.groupID), Step: entry.Closed}
				placing, cancel := context.WithTimeout(ctx, DrainWithin)
				defer cancel()
				return se.placeIn(placing, ballot, &p, func() bool { return !se.shard.placed.MayOpen() })
			}
			return unknownStep(step)
		})
		switch st := se.group.Status(); {
		case recovery == placement.Resign:
			return se.inDoubt(err)
		case recovery == placement.Reopen && st.Role == paxosgroup.Leader && st.Ballot == ballot:
			return errors.Join(err, se.reopenFence(ctx, ballot))
		case err != nil:
			return err
		}
		se.mu.Update(se.shard.logClosed)
		return se.conn.SetReadOnlyDefault(ctx, se, true)
	})
}

// ReplayPlacement records a step of another region's leader in this database. What this
// region has learned may go further, which does no harm: every gate is closed here.
func (se *Session) ReplayPlacement(ctx context.Context, conn *pgx.Conn, p *entry.Placement) error {
	se.mu.Lock()
	x := se.set.named(p.Shard)
	placed := x.placedAs()
	se.mu.Unlock()
	switch p.Step {
	case entry.Joined: // the shard's gate may be open
		return se.replayJoin(ctx, conn, x, p)
	case entry.Doubted:
		return catalog.ReplayDoubt(ctx, conn, p.Schemas)
	}
	if err := catalog.ReplayUnlogged(ctx, conn, p.Shard); err != nil || !se.shard.IsMain() {
		return err
	}
	if err := catalog.ReplayPlacement(ctx, conn, placed); err != nil {
		return err
	}
	se.mu.Update(func() { x.recorded = paxosgroup.Slot(placed.Decided) })
	return nil
}

// schemas selects the sequences of this shard's log.
func (se *Session) schemas(db entry.Database) sequence.Schemas {
	se.mu.Lock()
	defer se.mu.Unlock()
	return se.set.DirectoryOf(db).SequencesOf(se.shard)
}

// PlaceAll records the shards in the database as its main log has them, in case this region's own leadership ended
// between a decision and its record.
func (se *Session) PlaceAll(ctx context.Context) error {
	var due []catalog.Placed
	se.mu.Lock()
	for _, s := range se.set.known[1:] {
		if s.placed.Decided <= se.role.applied {
			due = append(due, s.placedAs())
		}
	}
	se.mu.Unlock()
	return se.placeDue(ctx, se.ctl, due)
}

// placeMissing is PlaceAll for decisions that this region made itself, as main's leader, and
// did not record because its session ended: its own entries are not replayed. It also records joins.
func (se *Session) placeMissing(ctx context.Context, conn *pgx.Conn) error {
	var due []catalog.Placed
	se.mu.Lock()
	for _, s := range se.set.Directory().Unrecorded() {
		due = append(due, s.placedAs())
	}
	beside := se.set.known[1:]
	se.mu.Unlock()
	if err := se.placeDue(ctx, conn, due); err != nil {
		return err
	}
	for _, x := range beside {
		if err := se.recordJoins(ctx, conn, x, func() placement.Joins { return se.set.Directory().ToRecord(x) }); err != nil {
			return err
		}
	}
	return nil
}

func (se *Session) placeDue(ctx context.Context, conn *pgx.Conn, due []catalog.Placed) error {
	if err := catalog.PlaceShards(ctx, conn, due); err != nil {
		return err
	}
	se.mu.Update(func() {
		for _, p := range due {
			se.set.named(p.Name).recorded = paxosgroup.Slot(p.Decided)
		}
	})
	return nil
}

// placedAs is the shard as the database records it, before its joins. The caller holds mu.
func (s *Shard) placedAs() catalog.Placed {
	return catalog.Placed{Name: s.name, Number: uint32(s.groupID), Schemas: s.placed.Joins.Except(s.placed.Schemas), Leader: s.placed.Leader,
		Apart: s.placed.Apart, Decided: uint64(s.placed.Decided)}
}

// When a shard is folded or unfolded, the region that takes its writes next must first apply
// the log that the shard leaves. So the gate stays open until that region is near the end of
// this log, and once it is closed no reader there may hold up the rest.

const (
	// nextWriterWithin bounds the wait. It outlasts the default of replay.max_reader_delay.
	nextWriterWithin = 40 * time.Second
	// nearSoon is how long AwaitNextWriter insists on a lag of at most nearLag, before it accepts nearLagMax.
	nearSoon = 2 * time.Second
)

// AwaitNextWriter returns when the leader of the shard "to" has applied all entries that are chosen by now in the
// log of the shard "from", and keeps up with it. The lag alone does not tell: a schema change that was chosen a
// moment ago may take minutes.
func AwaitNextWriter(ctx context.Context, from, to *Shard) error {
	ctx, cancel := context.WithTimeout(ctx, nextWriterWithin)
	defer cancel()
	goal, _ := from.group.Chosen()
	from.hasten(goal)
	why := fmt.Sprintf("no region leads the group of shard %s", to.name)
	for begun := time.Now(); ; {
		if region := to.Leader(); region != "" {
			r := from.RegionStatus()
			r.Decoding = false // this region's commits wait for that in either log
			if region != from.cfg.Region {
				r = from.others.Ask(ctx, region, from.set.clusterID)
			}
			if keepsUp(r, goal, time.Since(begun)) {
				return nil
			}
			if ctx.Err() == nil {
				why = fmt.Sprintf("region %s, which would take its writes, has not caught up with the log of %s (slot %d of %d, health: %s)", region, from.name,
					r.Applied, goal, r.Health)
			}
		}
		select {
		case <-time.After(nearEvery):
		case <-ctx.Done():
			return fmt.Errorf("%s. Writes go on as before: see paxosctl status --shard %s, and run the command again", why, from.name)
		}
	}
}

// keepsUp reports whether a region is near enough to the end of a log, given how long the caller has waited.
func keepsUp(r admin.RegionStatus, goal paxosgroup.Slot, waited time.Duration) bool {
	return r.Reachable && r.Applied >= goal && r.Unfit == "" && !r.Decoding && (r.Lag <= nearLag || waited >= nearSoon && r.Lag <= nearLagMax)
}

// Expedite has replay end the sessions that block it at once, in each log for which writers
// wait.
func (set *Set) Expedite(ctx context.Context) error {
	turns := set.mu.Watch(func() bool { return true })
	defer set.mu.Unwatch(turns)
	for {
		set.mu.Lock()
		dir := set.Directory()
		mainAwaited := dir.MainAwaited()
		for _, part := range set.sessions() {
			part.replays.SetPromoting(dir.WritersWait(part.shard, mainAwaited))
		}
		set.mu.Unlock()
		select {
		case <-turns.Woken():
		case <-ctx.Done():
			return nil
		}
	}
}
