package replicationslots

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/replication/walsend"
	"quorate/sidecar/cluster"
	"quorate/sidecar/status/admin"
	"quorate/tick"
)

// consumer is one session of an allowed role, or an operator's command. One goroutine at a time uses it.
type consumer struct {
	service  *Service
	database entry.Database // of the session
	role     string
	shard    string                  // that the role's slots carried when the session began
	operator bool                    // may drop the slots of every role
	process  uint32                  // of the session in this region's server
	end      context.CancelCauseFunc // ends the session
}

// grant returns the current registry, and what it allows the role.
func (c *consumer) grant() (*registry, grant, error) {
	r, err := c.service.journal.current()
	if err != nil {
		return nil, grant{}, err
	}
	g, allowed := r.Roles[c.role]
	if !allowed && !c.operator {
		return nil, g, refuse(codeNoPrivilege, "An operator allows it with paxosctl slot allow.", "role %q may not use the cluster's replication slots", c.role)
	}
	return r, g, nil
}

func (c *consumer) acquire(name string) (*use, Slot, error) {
	if !c.service.main.Snapshot().Writable {
		return nil, Slot{}, c.service.notLeading()
	}
	r, _, err := c.grant()
	if err != nil {
		return nil, Slot{}, err
	}
	return c.service.uses.acquire(r, c, name)
}

// cancellable returns a context that the client's request to cancel ends too, until done is called.
func (c *consumer) cancellable(ctx context.Context) (_ context.Context, done func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	c.service.waits.Store(c.process, cancel)
	return ctx, func() {
		c.service.waits.Delete(c.process)
		cancel(nil)
	}
}

// Cancel ends the command of the session with a process of this region's server, if that creates, drops or streams a slot.
func (s *Service) Cancel(process uint32) {
	if cancel, waits := s.waits.Load(process); waits && process != 0 {
		cancel.(context.CancelCauseFunc)(refuse(codeCancelled, "", "canceling statement due to user request"))
	}
}

// create creates a slot at the end of a new snapshot, which the caller must release. adopt gets the snapshot's
// name first; if it fails, there is no slot. patience is the session's lock_timeout.
func (c *consumer) create(ctx context.Context, name string, temporary bool, patience time.Duration, adopt func(snapshot string) error) (*export, error) {
	s := c.service
	if err := s.dropOrphans(ctx); err != nil { // one may have the name
		return nil, err
	}
	r, g, err := c.grant()
	if err != nil {
		return nil, err
	}
	if c.database != entry.FirstDatabase { // the grant may have changed since the session began
		if err := s.obstacleInFurther(c.role, g); err != nil {
			return nil, refuse(codeNotSupported, "", "%v", err)
		}
	}
	slot := Slot{Name: name, Role: c.role, grant: g, Database: c.database, ClusterID: s.cfg.ClusterID, Region: s.cfg.Region.Region, Incarnation: s.incarnation()}
	u, err := s.uses.reserve(r, c, slot, temporary)
	if err != nil {
		return nil, err
	}
	waiting, done := c.cancellable(ctx)
	e, err := s.export(waiting, c.database, g.Shard, patience)
	done()
	if err != nil {
		s.uses.forget(u)
		s.showNow(context.WithoutCancel(ctx), c.database) // it may have been shown as creating
		return nil, err
	}
	slot.Confirmed, slot.Facts = e.end, e.facts
	if err = adopt(e.name); err == nil && !temporary {
		slot.Created, err = s.change(ctx, func(r *registry) (*record, error) {
			if _, allowed := r.Roles[c.role]; !allowed {
				return nil, refuse(codeNoPrivilege, "", "role %q may no longer use the cluster's replication slots", c.role)
			}
			return &record{Create: &slot}, nil
		})
		if _, ours := s.journal.cached().find(slot.id()); err == nil && !ours { // an earlier attempt became effective after all
			err = refuse(codeDuplicate, "", "replication slot %q already exists", name)
		}
	}
	if err != nil {
		e.release()
		s.uses.forget(u)
		return nil, err
	}
	s.uses.created(u, slot, slot.Created)
	e.releaseImage()
	s.cfg.Logger.Info("replication slot created", "replication_slot", name, "role", c.role, "temporary", temporary, "lsn", walsend.End(e.end.number()))
	s.showNow(ctx, c.database)
	return e, nil
}

// drop drops a slot. busy decides about one that another consumer holds: it returns whether to wait for that.
func (c *consumer) drop(ctx context.Context, name string, busy func(holder *consumer) bool) error {
	s := c.service
	waiting, done := c.cancellable(ctx)
	defer done()
	u, slot, err := c.acquire(name)
	for {
		held, ok := errors.AsType[*inUseError](err)
		if !ok || !busy(held.holder) {
			break
		}
		select {
		case <-held.released:
		case <-waiting.Done():
			return context.Cause(waiting)
		}
		u, slot, err = c.acquire(name)
	}
	if err != nil {
		return err
	}
	if !u.temporary {
		_, err = s.change(ctx, func(*registry) (*record, error) {
			return &record{Drop: slot.id(), Revivable: !c.operator && copiesTable(name)}, nil
		})
	}
	s.uses.forget(u) // if it stays, the registry has it
	if err == nil {
		s.cfg.Logger.Info("replication slot dropped", "replication_slot", name)
		s.showNow(ctx, slot.Database)
	}
	return err
}

// reading is a slot that a consumer holds in order to read it.
type reading struct {
	service *Service
	use     *use
	slot    Slot // when it was acquired
	source  *source
	from    walsend.Position
	closed  sync.Once

	facts   *walsend.Facts // the last that were confirmed,
	encoded []byte         // and their encoding
}

// open acquires a slot that can be read here. The caller must close the result.
func (c *consumer) open(ctx context.Context, name string) (_ *reading, err error) {
	s := c.service
	u, slot, err := c.acquire(name)
	if err != nil {
		return nil, err
	}
	r := &reading{service: s, use: u, slot: slot, encoded: slot.Facts}
	defer func() {
		if err != nil {
			r.close()
		}
	}()
	if slot.Database != c.database {
		return nil, refuse(codeWrongState, "paxosctl slot list names its database.", "replication slot %q was not created in this database", name)
	}
	if err := s.readable(&slot); err != nil {
		return nil, err
	}
	if r.facts, err = walsend.DecodeFacts(slot.Facts); err != nil {
		return nil, fmt.Errorf("replication slot %q: %w", name, err)
	}
	r.from = walsend.Position{Slot: slot.Confirmed.number(), Facts: r.facts}
	r.source, err = s.newSource(ctx, slot.Database, slot.Shard, slot.Confirmed, func(number uint64) {
		s.uses.update(func() { u.lastTransaction = max(u.lastTransaction, number) })
	})
	return r, err
}

// adoptedAfter reports whether the recovery that has ended a former cluster id was an adoption with all members.
func (s *Service) adoptedAfter(clusterID uint64) bool {
	id, _ := s.cfg.Member.Current()
	if id == nil { // This region has not joined yet.
		return false
	}
	former, known := id.Predecessor(clusterID)
	return known && former.ReplicasBelow == cluster.NobodyRetires
}

// readable says why a slot cannot be read in this region.
func (s *Service) readable(slot *Slot) error {
	const copyAgain = "Drop the slot, create it again, and copy the tables again."
	switch {
	case slot.ClusterID != s.cfg.ClusterID && s.adoptedAfter(slot.ClusterID):
		return refuse(codeWrongState, copyAgain, "replication slot %q is lost: no database was sound, so the cluster adopted one, which may have transactions that are in no log", slot.Name)
	case slot.ClusterID != s.cfg.ClusterID:
		return refuse(codeWrongState, copyAgain, "replication slot %q is lost: the cluster was recovered from the loss of its majority, and its consumer may have transactions that the cluster lacks", slot.Name)
	case slot.Lost && slot.ByNumber:
		return refuse(codeWrongState, copyAgain, "replication slot %q is lost: the database of region %s, whose table OIDs it knows, was replaced or removed, or its consumer was further behind than the log's budget (log.max_bytes, or less on a small disk)", slot.Name, slot.Region)
	case slot.Lost:
		return refuse(codeWrongState, copyAgain, "replication slot %q is lost: its consumer was further behind than the log's budget (log.max_bytes, or less on a small disk)", slot.Name)
	case !slot.ByNumber || slot.Incarnation == s.incarnation():
		return nil
	case s.stranded(slot):
		return refuse(codeWrongState, copyAgain, "replication slot %q knows tables by their OIDs in a database of region %s that was replaced or removed since", slot.Name, slot.Region)
	}
	return refuse(codeCannotConnectNow, "Nothing is lost meanwhile. To have that region lead, run: paxosctl leader transfer --to "+slot.Region,
		"replication slot %q knows tables by their OIDs in region %s, and waits until that leads", slot.Name, slot.Region)
}

// close may be called again.
func (r *reading) close() { r.closed.Do(func() { r.service.uses.release(r.use) }) }

// confirm notes what the consumer no longer needs.
func (r *reading) confirm(p walsend.Position) {
	if p.Facts != r.facts {
		r.facts, r.encoded = p.Facts, p.Facts.Encode()
	}
	at := r.source.positionOf(p.Slot)
	r.service.uses.update(func() {
		if slot := &r.use.slot; at.number() >= slot.Confirmed.number() {
			slot.Confirmed, slot.Facts = at, r.encoded
		}
	})
}

// awaitStart keeps a consumer from being told that its position is of another log, if this region is merely
// behind: it may have been deposed, or have yet to learn what the former leader sent of a shard.
func (r *reading) awaitStart(ctx context.Context, start uint64) error {
	for begun := time.Now(); start > r.source.end(); {
		if !r.service.leads() {
			return r.service.notLeading()
		}
		if r.slot.Shard == admin.MainShard || time.Since(begun) > learnWithin {
			break
		}
		if tick.Sleep(ctx, movePause) != nil {
			return context.Cause(ctx)
		}
	}
	return nil
}

// stream serves a START_REPLICATION.
func (c *consumer) stream(ctx context.Context, conn net.Conn, command walsend.StartReplication, timeout time.Duration, settings map[string]string) error {
	s := c.service
	if err := c.revive(ctx, command.Slot); err != nil {
		return err
	}
	r, err := c.open(context.WithoutCancel(ctx), command.Slot) // the last confirmation may need entries after the session has ended
	if err != nil {
		return err
	}
	defer s.showNow(context.WithoutCancel(ctx), c.database)
	defer r.close()
	if err := r.awaitStart(ctx, walsend.Through(command.Start)); err != nil {
		return err
	}
	server, err := s.connector(c.database)(ctx)
	if err != nil {
		return err
	}
	defer pgsession.Close(server)
	s.uses.update(func() { r.use.slot.Publications = slices.Clone(command.Options.Publications) })
	s.showNow(ctx, c.database)
	cfg := walsend.Config{From: r.from, Source: r.source, End: r.source.end, Server: server, Incarnation: uint64(s.incarnation()), Role: c.role, Confirm: r.confirm, Timeout: timeout, Settings: settings}
	if r.slot.Shard != admin.MainShard {
		cfg.Shard = r.slot.Shard
	}
	return walsend.Stream(ctx, conn, command, cfg)
}

// advance moves a slot without sending anything, and returns its new position when that is recorded.
func (c *consumer) advance(ctx context.Context, name string, to walsend.LSN) (walsend.LSN, error) {
	r, err := c.open(ctx, name)
	if why, ok := errors.AsType[*walsend.Error](err); ok && why.Code == codeCannotConnectNow {
		return 0, refuse(codeWrongState, why.Hint, "%s", why.Message)
	} else if err != nil {
		return 0, err
	}
	defer r.close()
	if least := walsend.End(r.from.Slot); to < least {
		return 0, refuse(codeWrongState, "", "cannot advance replication slot to %s, minimum is %s", to, least)
	}
	p, err := walsend.Advance(ctx, r.source, r.from, min(walsend.Through(to), r.source.end()))
	if err != nil {
		return 0, err
	}
	r.confirm(p)
	if err := c.service.recordProgress(ctx); err != nil {
		return 0, err
	}
	r.close()
	c.service.showNow(ctx, c.database)
	return walsend.End(p.Slot), nil
}

// recordProgress records what the consumers have confirmed, where that is worth it.
func (s *Service) recordProgress(ctx context.Context) error {
	if len(s.journal.cached().Slots) == 0 || !s.leads() {
		return nil
	}
	_, err := s.change(ctx, func(r *registry) (*record, error) {
		var change record
		for _, u := range s.uses.list(r) {
			if recorded, ok := r.find(u.slot.id()); ok {
				if a, due := u.due(&recorded); due {
					change.Advance = append(change.Advance, a)
				}
			}
		}
		if change.Advance == nil {
			return nil, nil
		}
		return &change, nil
	})
	return err
}
