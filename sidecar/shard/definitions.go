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
	"quorate/sidecar/cluster/placement"
	"quorate/tick"
)

// Definitions returns the definitions of the secondary shards, dropped ones included.
func (set *Set) Definitions() (all placement.Definitions) {
	set.mu.Lock()
	defer set.mu.Unlock()
	for _, s := range set.known[1:] {
		all = append(all, placement.Definition{Name: s.name, Schemas: s.placed.Schemas, Leader: s.placed.Leader})
	}
	return all
}

// Dropped reports whether the shard was dropped. It stays folded, without schemas. The caller does not hold mu.
func (s *Shard) Dropped() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.dropped()
}

func (s *Shard) dropped() bool { return !s.IsMain() && len(s.placed.Schemas) == 0 }

// CheckRedefinition returns why main's leader cannot give shards these definitions, or the shards
// could not have their own logs afterwards.
func (s *Shard) CheckRedefinition(ctx context.Context, changes placement.Definitions) error {
	return s.decides(ctx, func(ctx context.Context, se *Session, _ paxosgroup.Ballot) error {
		var placed []catalog.Placed
		var fromMain []string
		se.mu.Lock()
		for _, d := range changes {
			placed = append(placed, catalog.Placed{Name: d.Name, Schemas: d.Schemas, Apart: se.set.named(d.Name).placed.Apart})
			for _, schema := range d.Schemas {
				if !slices.ContainsFunc(se.set.known, func(x *Shard) bool { return slices.Contains(x.placed.Schemas, schema) }) {
					fromMain = append(fromMain, schema)
				}
			}
		}
		se.mu.Unlock()
		if err := catalog.SchemasFor(ctx, se.ctl, fromMain); err != nil {
			return err
		}
		found, err := catalog.CrossingAfter(ctx, se.ctl, placed)
		if found != "" {
			return fmt.Errorf("afterwards %s: drop that, or keep both in one shard", found)
		}
		return err
	})
}

// Redefine gives a folded shard another definition, where main is led.
func (s *Shard) Redefine(ctx context.Context, d placement.Definition) error {
	return s.decides(ctx, func(ctx context.Context, se *Session, ballot paxosgroup.Ballot) error {
		return se.redefine(ctx, ballot, d)
	})
}

func (se *Session) redefine(ctx context.Context, ballot paxosgroup.Ballot, d placement.Definition) error {
	se.mu.Lock()
	x := se.set.named(d.Name)
	refused, placed := se.set.Directory().MayRedefine(x, d.Schemas), x.placedAs()
	se.mu.Unlock()
	if refused != nil {
		return fmt.Errorf("shard %s cannot be changed, because %w: run the command again", d.Name, refused)
	}
	placed.Schemas, placed.Leader = d.Schemas, d.Leader
	proposed, decided := false, paxosgroup.Slot(0)
	err := catalog.Redefine(ctx, se.ctl, placed, func() (uint64, error) {
		proposed = true
		ctx, cancel := context.WithTimeout(ctx, DrainWithin) // writers of the schemas wait
		defer cancel()
		p := entry.Placement{Shard: d.Name, Number: placed.Number, Step: d.Step(), Schemas: d.Schemas, Leader: d.Leader}
		err := se.placeIn(ctx, ballot, &p, func() bool {
			decided = x.placed.Decided
			return uint64(decided) > placed.Decided
		})
		return uint64(decided), err
	})
	if err != nil && proposed { // the next term records what the log says
		return se.inDoubt(err)
	}
	if err == nil {
		se.mu.Update(func() { x.recorded = decided })
	}
	return err
}

// Schemas of main join a shard that stays apart. Package placement says in which steps; the functions below perform them.

const (
	// joinsLook is the timeout of each wait for main's replay while schemas are joining, and the pause before RunRoles retries.
	joinsLook = 50 * time.Millisecond
	// admittedWithin bounds the wait of AwaitAdmitted. It outlasts an election in the shard.
	admittedWithin = 30 * time.Second
)

// joinState says how far the database has followed the joins of a shard, as slots of main's log.
type joinState struct {
	recorded paxosgroup.Slot // the shard has the schemas of the joins up to here
	admitted paxosgroup.Slot // the tables of the joins up to here have the shard's fence
}

// CheckJoin returns why main's leader cannot let schemas join a shard. It is catalog.ErrJoinNeedsFold if a fold would do.
func (s *Shard) CheckJoin(ctx context.Context, name string, schemas []string) error {
	return s.decides(ctx, func(ctx context.Context, se *Session, _ paxosgroup.Ballot) error {
		if err := catalog.SchemasFor(ctx, se.ctl, schemas); err != nil {
			return err
		}
		return catalog.CheckJoin(ctx, se.ctl, name, schemas)
	})
}

// LetJoin gives schemas of main to a shard that is apart, where main is led. No region takes their writes until the shard's leader
// has admitted them.
func (s *Shard) LetJoin(ctx context.Context, x *Shard, schemas []string) error {
	return s.decides(ctx, func(ctx context.Context, se *Session, ballot paxosgroup.Ballot) error {
		se.mu.Lock()
		refused, before := se.set.Directory().MayJoin(x, schemas), x.placed.Joins.Last()
		se.mu.Unlock()
		if refused != nil {
			return fmt.Errorf("the schemas cannot join shard %s, because %w: run the command again", x.name, refused)
		}
		p := entry.Placement{Shard: x.name, Number: uint32(x.groupID), Step: entry.Joined, Schemas: schemas}
		recovery, err := placement.Joining().Run(func(step placement.Step) (err error) {
			if step == placement.CloseGate {
				p.Refers, err = catalog.CloseSchemas(ctx, se.ctl, x.name, schemas)
				return err
			}
			ctx, cancel := context.WithTimeout(ctx, DrainWithin)
			defer cancel()
			switch step {
			case placement.Drain:
				return se.drain(ctx)
			case placement.ReleaseSequences:
				return se.releaseSchemas(ctx, schemas, ballot)
			case placement.Propose:
				return se.placeIn(ctx, ballot, &p, func() bool { return x.placed.Joins.Last() > before })
			}
			return unknownStep(step)
		})
		if err == nil {
			return se.recordJoins(ctx, se.ctl, x, func() placement.Joins { return x.placed.Joins.After(x.joins.recorded) })
		}
		se.mayHaveClosed = true // see cancelJoins
		if recovery == placement.Resign {
			se.mu.Update(func() { se.shard.joinInDoubt = ballot })
			return se.inDoubt(err)
		}
		se.mu.Update(func() { se.set.Directory().ReleaseSchemas(nil, ballot) })
		if !se.ctl.IsClosed() {
			_ = se.cancelJoins(ctx) // before the clients go on; tendJoins repeats it
		}
		return err
	})
}

// releaseSchemas is releaseSequences for schemas that are about to join a shard.
func (se *Session) releaseSchemas(ctx context.Context, schemas []string, term paxosgroup.Ballot) error {
	if err := se.markUnlogged(ctx, schemas); err != nil {
		return fmt.Errorf("mark the unlogged sequences of the schemas: %w", err)
	}
	se.mu.Update(func() { se.set.Directory().ReleaseSchemas(schemas, term) })
	if err := se.set.AwaitMarks(ctx, []entry.Database{entry.FirstDatabase}, never); err != nil {
		return fmt.Errorf("wait for the last sequence marks of the schemas: %w", err)
	}
	return nil
}

// AwaitAdmitted returns when the shard's leader has admitted the joins that this region knows.
func (s *Shard) AwaitAdmitted(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, admittedWithin)
	defer cancel()
	if err := s.mu.Await(ctx, func() bool { return len(s.placed.Unadmitted()) == 0 }); err != nil {
		return fmt.Errorf("the schemas belong to shard %s, but its leader takes their writes only when it has caught up with main: "+
			"see paxosctl status --shard %[1]s: %w", s.name, err)
	}
	return nil
}

// tendJoins does what is left of joins between the other steps of RunRoles. It returns when to look again; nil: at the next change.
func (se *Session) tendJoins(ctx context.Context) (again <-chan time.Time, err error) {
	var ballot paxosgroup.Ballot // the term in which the region takes the log's writes
	se.mu.Lock()
	if se.shard.Writable() {
		ballot = se.role.proposing
	}
	known := !ballot.IsZero() || se.role.settled // the outcome of this region's proposals is known
	arriving := se.shard.placed.Joins.After(min(se.shard.joins.admitted, se.shard.placed.Admitted))
	se.mu.Unlock()
	switch {
	case se.shard.IsMain() && se.mayHaveClosed && known:
		err = se.cancelJoins(ctx)
	case len(arriving) > 0 && known:
		err = se.admitJoins(ctx, ballot, arriving[0].Slot)
	default:
		return nil, nil
	}
	if catalog.IsLocked(err) || errors.Is(err, errNotAdmitted) {
		se.log.Debug("schemas are still on their way to a shard", "err", err)
		err = nil
	}
	return time.After(joinsLook), err
}

// cancelJoins opens the schemas that this region has closed for a join which has not taken effect.
func (se *Session) cancelJoins(ctx context.Context) error {
	var logged []string
	se.mu.Lock()
	inDoubt := !se.shard.joinInDoubt.IsZero() && se.shard.joinInDoubt == se.view.term.ballot
	alone := len(se.set.known) == 1
	for _, x := range se.set.known[1:] {
		logged = append(logged, x.placed.Joins.After(x.joins.recorded).Schemas()...)
	}
	se.mu.Unlock()
	if inDoubt { // the next term decides
		return nil
	}
	var err error
	if !alone {
		err = catalog.CancelJoins(ctx, se.ctl, logged)
	}
	se.mayHaveClosed = err != nil
	return err
}

// errNotAdmitted ends an attempt to admit schemas, which is repeated later.
var errNotAdmitted = errors.New("the admission has not taken effect")

// admitJoins opens the tables of the joins that are due. first is the slot of the oldest pending join. The leader takes their
// sequences over, and notes in its log that this log orders them from here on.
func (se *Session) admitJoins(ctx context.Context, ballot paxosgroup.Ballot, first paxosgroup.Slot) error {
	s, main, leads := se.shard, se.set.main, !ballot.IsZero()
	if leads {
		main.hasten(first)
		waiting, cancel := context.WithTimeout(ctx, joinsLook)
		defer cancel()
		if se.mu.Await(waiting, func() bool { return main.role.applied >= first }) != nil || !se.hasIDsOf(ctx, main) {
			return errNotAdmitted
		}
	}
	return se.Control(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		if err := se.placeMissing(ctx, conn); err != nil {
			return err
		}
		se.mu.Lock()
		due := se.set.Directory().ToAdmit(s, leads)
		se.mu.Unlock()
		if len(due) == 0 {
			return nil
		}
		admit := func(decide func() error) error {
			return catalog.AdmitJoins(ctx, conn, s.name, uint64(due.Last()), func() error {
				err := decide()
				if err == nil { // before the first commit in these tables can be captured
					se.mu.Update(func() { se.admitted(due, leads) })
				}
				return err
			})
		}
		if !leads {
			return admit(func() error { return nil })
		}
		_, err := placement.Admission().Run(func(step placement.Step) error {
			switch step {
			case placement.AdvanceSequences:
				return se.takeOver(ctx, conn, due)
			case placement.Propose:
				return admit(func() error { return se.noteAdmission(ctx, ballot, due) })
			}
			return unknownStep(step)
		})
		return err
	})
}

// admitted records that the database opens the tables of some joins. The caller holds mu.
func (se *Session) admitted(due placement.Joins, leads bool) {
	se.shard.joins.admitted = due.Last()
	if leads {
		se.set.Directory().Admit(due)
		se.needSamples()
	}
}

// takeOver moves the sequences of joins past their marks and stored values, as a promotion does.
func (se *Session) takeOver(ctx context.Context, conn *pgx.Conn, due placement.Joins) error {
	in := sequence.Schemas{Only: due.Schemas()}
	if err := se.conn.RestoreSequences(ctx, entry.FirstDatabase, conn, in); err != nil {
		return err
	}
	// A region that a recovery has called lost may have admitted these joins, and handed out values of their sequences.
	if early := due.Between(0, se.set.main.RecoveredAt()); len(early) > 0 && se.set.recovered.SequenceMargin > 0 {
		if err := sequence.Skip(ctx, conn, sequence.Schemas{Only: early.Schemas()}, se.set.recovered.SequenceMargin, false); err != nil {
			return err
		}
	}
	return sequence.ForgetStored(ctx, conn, in)
}

func (se *Session) noteAdmission(ctx context.Context, ballot paxosgroup.Ballot, due placement.Joins) error {
	ctx, cancel := context.WithTimeout(ctx, DrainWithin)
	defer cancel()
	s := se.shard
	p := entry.Placement{Shard: s.name, Number: uint32(s.groupID), Step: entry.Admitted, After: uint64(due.Last()), Schemas: due.Schemas()}
	if err := se.placeIn(ctx, ballot, &p, func() bool { return s.placed.Admitted >= due.Last() }); err != nil {
		return errors.Join(errNotAdmitted, err)
	}
	return nil
}

// recordJoins records the joins of a shard that due returns, which is called under mu.
func (se *Session) recordJoins(ctx context.Context, conn *pgx.Conn, x *Shard, due func() placement.Joins) error {
	return se.withJoins(x, due, func(decided uint64, joins []catalog.Join) error {
		return catalog.RecordJoins(ctx, conn, x.name, decided, joins)
	})
}

// replayJoin records another region's join within the open transaction of replay, with the earlier ones that the database lacks. The
// record has no such join if the shard was placed again since. Its gate then stays closed here until replay has recorded that.
func (se *Session) replayJoin(ctx context.Context, conn *pgx.Conn, x *Shard, p *entry.Placement) error {
	return se.withJoins(x, func() placement.Joins {
		due := x.placed.Joins.After(x.joins.recorded)
		if x.recorded < x.placed.Decided {
			return nil
		}
		return due[:1+slices.IndexFunc(due, func(j placement.Join) bool { return slices.Equal(j.Schemas, p.Schemas) })]
	}, func(decided uint64, joins []catalog.Join) error {
		return catalog.ReplayJoins(ctx, conn, x.name, decided, joins)
	})
}

func (se *Session) withJoins(x *Shard, due func() placement.Joins, record func(decided uint64, joins []catalog.Join) error) error {
	se.mu.Lock()
	all, decided := due(), x.placed.Decided
	se.mu.Unlock()
	if len(all) == 0 {
		return nil
	}
	var joins []catalog.Join
	for _, j := range all {
		joins = append(joins, catalog.Join{Slot: uint64(j.Slot), Schemas: j.Schemas})
	}
	if err := record(uint64(decided), joins); err != nil {
		return err
	}
	se.mu.Update(func() { x.joins.recorded = max(x.joins.recorded, all.Last()) })
	return nil
}

// joinsIn returns how far a database has followed the shard's joins, given its schemas with whether each is open. The caller holds mu.
func (s *Shard) joinsIn(schemas map[string]bool) (state joinState) {
	if s.recorded < s.placed.Decided {
		return state
	}
	for _, j := range s.placed.Joins {
		open, recorded := schemas[j.Schemas[0]]
		if recorded {
			state.recorded = j.Slot
		}
		if open {
			state.admitted = j.Slot
		}
	}
	return state
}

// learnAdmissions asks other regions whether joins were admitted, in a region without a database. Such a region reads only main's
// log, and its gateway routes by these entries.
func (set *Set) learnAdmissions(ctx context.Context) error {
	unadmitted := func() bool {
		return slices.ContainsFunc(set.known, func(x *Shard) bool { return len(x.placed.Unadmitted()) > 0 })
	}
	for set.mu.Await(ctx, unadmitted) == nil && tick.Sleep(ctx, joinsLook) == nil {
		set.main.learnShards(ctx)
	}
	return nil
}
