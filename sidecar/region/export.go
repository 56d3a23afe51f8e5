package region

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pglogrepl"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/sequence"
	"quorate/sidecar/cluster/placement"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/seeding"
	"quorate/sidecar/shard/shardlog"
	"quorate/sidecar/status/admin"
	"quorate/snapshot"
)

// Open implements snapshot.Source: it exports this region's databases at a slot
// that is known exactly.
func (r *Region) Open(ctx context.Context) (*snapshot.Exported, error) {
	st := r.main.Group().Status()
	r.mu.Lock()
	c, settled, conflict, lowLevel := r.conn, true, "", r.database.lowLevel
	leading := st.Role == paxosgroup.Leader && r.main.Proposing() == st.Ballot && r.main.Term() == st.Ballot && r.main.FenceOpen()
	for _, s := range r.shards.Running() {
		settled, conflict = settled && s.Settled(), cmp.Or(conflict, s.Conflict())
		leading = leading || !s.IsMain() && s.Writable()
	}
	r.mu.Unlock()
	switch {
	case c == nil:
		return nil, errors.New("this region's PostgreSQL is not connected")
	case r.shards.Profiles().StaleIndexes():
		return nil, errors.New("this region gives no copy, because " + admin.UnfitIndexes)
	case conflict != "":
		return nil, shard.UnlikeLog(conflict)
	case leading:
		return c.exportLeader(ctx)
	case lowLevel != 0:
		return nil, errors.New("this region gives no copy, because " + unfitForLevel)
	case settled:
		return c.exportFollower(ctx)
	}
	return nil, errors.New("this region's database is changing roles: try again")
}

// exportFollower exports between two batches of replay, so the image is exactly
// what was applied.
func (c *connection) exportFollower(ctx context.Context) (*snapshot.Exported, error) {
	short, cancel := context.WithTimeout(ctx, exportWithin)
	defer cancel()
	release, err := c.shards.PauseReplay(short, c.shards.All())
	if err != nil {
		return nil, err
	}
	defer release()
	// Nothing from other regions is applied meanwhile, and a settled database has no
	// local commits: the snapshot holds exactly what was applied before the export.
	stand := func() (slots map[*shard.Shard]paxosgroup.Slot, err error) {
		c.mu.Lock()
		defer c.mu.Unlock()
		if !c.shards.AllRunning() {
			return nil, shard.ErrNotSettled
		}
		slots = make(map[*shard.Shard]paxosgroup.Slot)
		for _, s := range c.shards.Running() {
			if !s.Settled() {
				return nil, shard.ErrNotSettled
			}
			if slots[s], err = s.ImageSlot(); err != nil {
				return nil, err
			}
		}
		return slots, nil
	}
	slots, err := stand()
	if err != nil {
		return nil, err
	}
	e, err := c.session.Replay().Export(short)
	if err != nil {
		return nil, err
	}
	further, err := c.holdDatabases(short)
	if err != nil {
		e.Release()
		return nil, err
	}
	if _, err = stand(); err != nil {
		further.release()
		e.Release()
		return nil, err
	}
	return c.exported(ctx, e.Name, further, slots, e.Release)
}

// exportLeader exports the snapshot that comes with a new replication slot. That is an
// exact prefix of the WAL, which an ordinary snapshot is not. It may include commits
// that are not effective yet, so it is handed out only when all of them are.
//
// The region may lead some shards and follow others: replay of these rests until the
// snapshot is there. They must be settled, because replay counts this region's own commits
// as applied even while it rests, and the image would claim some that its snapshot lacks.
func (c *connection) exportLeader(ctx context.Context) (e *snapshot.Exported, err error) {
	c.mu.Lock()
	led, shards, complete := c.shards.Directory().Tenures(), c.shards.Running(), c.shards.AllRunning()
	c.mu.Unlock()
	followed := slices.DeleteFunc(slices.Clone(shards), func(s *shard.Shard) bool {
		return slices.ContainsFunc(led, func(t shard.Tenure) bool { return t.Log == s })
	})
	if len(led) == 0 || !complete {
		return nil, shard.ErrNotSettled
	}
	conn, err := c.server.ConnectWalsender(ctx, purpose.Export) // the snapshot lasts as long as the connection
	if err != nil {
		return nil, fmt.Errorf("connect for an export: %w", err)
	}
	release := func() {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		conn.Close(ctx)
	}
	resume, err := c.shards.PauseReplay(ctx, followed)
	if err != nil {
		release()
		return nil, err
	}
	defer resume()
	c.mu.Lock()
	same := c.shards.Directory().LeadsOnly(led)
	c.mu.Unlock()
	if !same { // this region was about to lead one of those that it followed
		release()
		return nil, shard.ErrNotSettled
	}
	slotCtx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	further, err := c.holdDatabases(slotCtx) // before the slot, so that vacuum keeps the rows of its snapshot
	if err != nil {
		release()
		return nil, fmt.Errorf("export: %w", err)
	}
	defer func() {
		if err != nil {
			further.release()
		}
	}()
	stopWatching := c.watchExport(slotCtx, conn.PID()) // the next call waits for every running transaction
	made, err := pglogrepl.CreateReplicationSlot(slotCtx, conn, "quorate_export_"+pgserver.NewIncarnation().String(), "pgoutput",
		pglogrepl.CreateReplicationSlotOptions{Temporary: true, SnapshotAction: "EXPORT_SNAPSHOT"})
	stopWatching(err == nil)
	if err != nil {
		release()
		return nil, fmt.Errorf("make a slot to export a snapshot (it waits for running transactions): %w", err)
	}
	point, err := pglogrepl.ParseLSN(made.ConsistentPoint)
	if err != nil {
		release()
		return nil, err
	}
	slots := make(map[*shard.Shard]paxosgroup.Slot)
	nudged := make(chan error, 1)
	go func() {
		probe, err := c.server.Connect(slotCtx, purpose.Export)
		if err == nil {
			_, err = probe.Exec(slotCtx, "SELECT pg_logical_emit_message(true, $1, 'export')", entry.LocalPrefix)
			probe.Close(context.WithoutCancel(slotCtx))
		}
		nudged <- err
	}()
	lost := errors.New("this region lost leadership during the export")
	var unknown error
	err = c.mu.Await(slotCtx, func() bool {
		if !placement.Held(led) {
			return true
		}
		for _, p := range c.ledger.Pending {
			if p.Of != nil && p.LSN <= point && p.LSN > p.Of.Judged() {
				return false
			}
		}
		if c.ledger.Captured < point {
			return false
		}
		if !c.shards.Directory().LeadsOnly(led) {
			unknown = shard.ErrNotSettled
			return true
		}
		for _, t := range led {
			slots[t.Log] = t.Log.LeaderImageSlot(point)
		}
		for _, s := range followed {
			if slots[s], unknown = s.ImageSlot(); unknown != nil {
				break
			}
		}
		return true
	})
	err = errors.Join(err, unknown, <-nudged)
	if err == nil && len(slots) == 0 {
		err = lost
	}
	if err == nil {
		err = further.align(slotCtx, c.server.SuperuserDSN(), made.SnapshotName)
	}
	if err != nil {
		release()
		return nil, fmt.Errorf("export: %w", err)
	}
	e, err = c.exported(ctx, made.SnapshotName, further, slots, release)
	if err == nil {
		e.Writable = true
		e.Verify = func(ctx context.Context) error { return c.markAgain(ctx, led) }
	}
	return e, err
}

// markAgain has every sequence in use marked again, after the slot of an image that was
// just sent. An image of the leader holds the sequences' values without the marks ahead
// of them, and marks chosen before its slot are not replayed into it. A region that
// starts from the image must receive new marks before it may lead.
func (c *connection) markAgain(ctx context.Context, led []shard.Tenure) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	marked := []entry.Database{entry.FirstDatabase}
	lost := false
	gaveUp := func() bool { lost = lost || !placement.Held(led); return lost }
	c.mu.Update(func() {
		if slices.ContainsFunc(led, func(t shard.Tenure) bool { return t.Log.IsMain() }) {
			marked = c.databases.IDs()
		}
		for _, db := range marked {
			if !gaveUp() {
				c.shards.DirectoryOf(db).Marks.Tracker = sequence.NewTracker()
			}
		}
	})
	err := c.shards.AwaitMarks(ctx, marked, gaveUp)
	if err == nil && lost {
		err = errors.New("this region lost leadership while it sent the image")
	}
	if err != nil {
		return fmt.Errorf("wait for sequence marks that cover the image: %w", err)
	}
	return nil
}

// exported describes a snapshot that has everything up to a slot of each shard's log.
func (c *connection) exported(ctx context.Context, name string, further *heldDatabases, slots map[*shard.Shard]paxosgroup.Slot, release func()) (*snapshot.Exported, error) {
	e := &snapshot.Exported{ConnString: c.server.SuperuserDSN(), SnapshotName: name, Further: further.further(), Slot: uint64(slots[c.main]), Incarnation: uint64(c.region.database.incarnation)}
	held := []func(){release, further.release, c.region.cpus.UseAll()}
	e.Release = func() {
		for _, f := range slices.Backward(held) {
			f()
		}
	}
	fail := func(err error) (*snapshot.Exported, error) {
		e.Release()
		return nil, fmt.Errorf("export at slot %d: %w", e.Slot, err)
	}
	outgrown := make(chan struct{})
	yielded := sync.OnceFunc(func() { close(outgrown) })
	var claims []*shardlog.Claim
	e.Outgrown, e.FreeLog = outgrown, func() {
		for _, claim := range claims {
			claim.Drop()
		}
	}
	var shards []seeding.ShardImage
	earlier := seeding.Earlier{}
	for _, s := range c.shards.All() {
		needs := s.Needs(slots[s])
		claim, err := s.Space().Holds().Claim(shardlog.Image, needs, yielded) // from before the receiver reads the base
		if err != nil {
			return fail(err)
		}
		claims, held = append(claims, claim), append(held, claim.Release)
		base, err := s.Group().BaseAt(slots[s])
		if err != nil {
			return fail(err)
		}
		if needs < slots[s] {
			first, err := s.Group().BaseAt(needs)
			if err != nil {
				return fail(err)
			}
			earlier[s.GroupID()] = paxosgroup.EncodeBase(first)
		}
		if s.IsMain() {
			e.Base = paxosgroup.EncodeBase(base)
			continue
		}
		c.mu.Lock()
		record := s.Placement()
		c.mu.Unlock()
		record.Members, record.Cut, record.Checkpoints = paxosgroup.EncodeMembership(base.Membership), false, nil
		shards = append(shards, seeding.ShardImage{Record: record, Base: paxosgroup.EncodeBase(base)})
	}
	var err error
	if e.Earlier, err = earlier.Encode(); err != nil {
		return fail(err)
	}
	if len(shards) > 0 {
		if e.Shards, err = json.Marshal(shards); err != nil {
			return fail(err)
		}
	}
	if e.BinDir, err = c.server.BinDir(ctx); err != nil {
		return fail(err)
	}
	return e, nil
}

// exportWithin bounds the export of a snapshot, during which replay waits.
const exportWithin = 5 * time.Second
