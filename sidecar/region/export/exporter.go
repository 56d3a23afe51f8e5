package export

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pglogrepl"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/sequence"
	"quorate/sidecar/cluster/placement"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/monitor"
	"quorate/sidecar/shard/seeding"
	"quorate/sidecar/shard/shardlog"
	"quorate/sidecar/status/health"
	"quorate/snapshot"
)

// Databases are the replicated databases of the server.
type Databases interface {
	// IDs lists them. It is called under the monitor.
	IDs() []entry.Database
}

// CPUs are the processors that the sidecar may use.
type CPUs interface {
	// UseAll lets it use all of the machine's, until release is called.
	UseAll() (release func())
}

// Config is what an Exporter needs.
type Config struct {
	Region      *config.Config
	Incarnation paxosgroup.Incarnation // of the databases
	Monitor     *monitor.Monitor       // the region's, which guards Ledger and the state of Shards
	Ledger      *shard.Ledger
	Shards      *shard.Set
	Session     *shard.Session // main's, whose replay exports the snapshot of a follower
	Server      *pgserver.Server
	Databases   Databases
	CPUs        CPUs
	Health      *health.Board
	Logger      *slog.Logger
	// Explain tells a gateway's client why its session is about to be terminated; nil: there is no gateway.
	Explain func(process uint32, why string)
}

// Exporter exports images during one connection of the region to its server. Several exports may run at a time.
type Exporter struct {
	cfg         *config.Config
	incarnation paxosgroup.Incarnation
	ledger      *shard.Ledger
	shards      *shard.Set
	main        *shard.Shard
	session     *shard.Session
	server      *pgserver.Server
	databases   Databases
	cpus        CPUs
	health      *health.Board
	log         *slog.Logger
	explain     func(process uint32, why string)

	mu    *monitor.Monitor
	delay exportDelay
}

// New returns an Exporter, and starts nothing.
func New(c Config) *Exporter {
	return &Exporter{
		cfg: c.Region, incarnation: c.Incarnation, ledger: c.Ledger, shards: c.Shards, main: c.Shards.Main(), session: c.Session,
		server: c.Server, databases: c.Databases, cpus: c.CPUs, health: c.Health, log: c.Logger, explain: c.Explain, mu: c.Monitor,
	}
}

// FromFollower exports between two batches of replay, so the image is exactly
// what was applied.
func (x *Exporter) FromFollower(ctx context.Context) (*snapshot.Exported, error) {
	short, cancel := context.WithTimeout(ctx, exportWithin)
	defer cancel()
	release, err := x.shards.PauseReplay(short, x.shards.All())
	if err != nil {
		return nil, err
	}
	defer release()
	// Nothing from other regions is applied meanwhile, and a settled database has no
	// local commits: the snapshot holds exactly what was applied before the export.
	stand := func() (slots map[*shard.Shard]paxosgroup.Slot, err error) {
		x.mu.Lock()
		defer x.mu.Unlock()
		if !x.shards.AllRunning() {
			return nil, shard.ErrNotSettled
		}
		slots = make(map[*shard.Shard]paxosgroup.Slot)
		for _, s := range x.shards.Running() {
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
	e, err := x.session.Replay().Export(short)
	if err != nil {
		return nil, err
	}
	further, err := x.holdDatabases(short)
	if err != nil {
		e.Release()
		return nil, err
	}
	if _, err = stand(); err != nil {
		further.release()
		e.Release()
		return nil, err
	}
	return x.exported(ctx, e.Name, further, slots, e.Release)
}

// FromLeader exports the snapshot that comes with a new replication slot. That is an
// exact prefix of the WAL, which an ordinary snapshot is not. It may include commits
// that are not effective yet, so it is handed out only when all of them are.
//
// The region may lead some shards and follow others: replay of these rests until the
// snapshot is there. They must be settled, because replay counts this region's own commits
// as applied even while it rests, and the image would claim some that its snapshot lacks.
func (x *Exporter) FromLeader(ctx context.Context) (e *snapshot.Exported, err error) {
	x.mu.Lock()
	led, shards, complete := x.shards.Directory().Tenures(), x.shards.Running(), x.shards.AllRunning()
	x.mu.Unlock()
	followed := slices.DeleteFunc(slices.Clone(shards), func(s *shard.Shard) bool {
		return slices.ContainsFunc(led, func(t shard.Tenure) bool { return t.Log == s })
	})
	if len(led) == 0 || !complete {
		return nil, shard.ErrNotSettled
	}
	conn, err := x.server.ConnectWalsender(ctx, purpose.Export) // the snapshot lasts as long as the connection
	if err != nil {
		return nil, fmt.Errorf("connect for an export: %w", err)
	}
	release := func() {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		conn.Close(ctx)
	}
	resume, err := x.shards.PauseReplay(ctx, followed)
	if err != nil {
		release()
		return nil, err
	}
	defer resume()
	x.mu.Lock()
	same := x.shards.Directory().LeadsOnly(led)
	x.mu.Unlock()
	if !same { // this region was about to lead one of those that it followed
		release()
		return nil, shard.ErrNotSettled
	}
	slotCtx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	further, err := x.holdDatabases(slotCtx) // before the slot, so that vacuum keeps the rows of its snapshot
	if err != nil {
		release()
		return nil, fmt.Errorf("export: %w", err)
	}
	defer func() {
		if err != nil {
			further.release()
		}
	}()
	stopWatching := x.watchExport(slotCtx, conn.PID()) // the next call waits for every running transaction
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
		probe, err := x.server.Connect(slotCtx, purpose.Export)
		if err == nil {
			_, err = probe.Exec(slotCtx, "SELECT pg_logical_emit_message(true, $1, 'export')", entry.LocalPrefix)
			probe.Close(context.WithoutCancel(slotCtx))
		}
		nudged <- err
	}()
	lost := errors.New("this region lost leadership during the export")
	var unknown error
	err = x.mu.Await(slotCtx, func() bool {
		if !placement.Held(led) {
			return true
		}
		for _, p := range x.ledger.Pending {
			if p.Of != nil && p.LSN <= point && p.LSN > p.Of.Judged() {
				return false
			}
		}
		if x.ledger.Captured < point {
			return false
		}
		if !x.shards.Directory().LeadsOnly(led) {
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
			if !slices.Contains(followed, x.main) { // the receiver will not wait at entries that it lacks
				slots[x.main] = max(slots[x.main], x.main.Whole(s.Needed()))
			}
		}
		return true
	})
	err = errors.Join(err, unknown, <-nudged)
	if err == nil && len(slots) == 0 {
		err = lost
	}
	if err == nil {
		err = further.align(slotCtx, x.server.SuperuserDSN(), made.SnapshotName)
	}
	if err != nil {
		release()
		return nil, fmt.Errorf("export: %w", err)
	}
	e, err = x.exported(ctx, made.SnapshotName, further, slots, release)
	if err == nil {
		e.Writable = true
		e.Verify = func(ctx context.Context) error { return x.markAgain(ctx, led) }
	}
	return e, err
}

// markAgain has every sequence in use marked again, after the slot of an image that was
// just sent. An image of the leader holds the sequences' values without the marks ahead
// of them, and marks chosen before its slot are not replayed into it. A region that
// starts from the image must receive new marks before it may lead.
func (x *Exporter) markAgain(ctx context.Context, led []shard.Tenure) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	marked := []entry.Database{entry.FirstDatabase}
	lost := false
	gaveUp := func() bool { lost = lost || !placement.Held(led); return lost }
	x.mu.Update(func() {
		if slices.ContainsFunc(led, func(t shard.Tenure) bool { return t.Log.IsMain() }) {
			marked = x.databases.IDs()
		}
		for _, db := range marked {
			if !gaveUp() {
				x.shards.DirectoryOf(db).Marks.Tracker = sequence.NewTracker()
			}
		}
	})
	err := x.shards.AwaitMarks(ctx, marked, gaveUp)
	if err == nil && lost {
		err = errors.New("this region lost leadership while it sent the image")
	}
	if err != nil {
		return fmt.Errorf("wait for sequence marks that cover the image: %w", err)
	}
	return nil
}

// exported describes a snapshot that has everything up to a slot of each shard's log.
func (x *Exporter) exported(ctx context.Context, name string, further *heldDatabases, slots map[*shard.Shard]paxosgroup.Slot, release func()) (*snapshot.Exported, error) {
	e := &snapshot.Exported{ConnString: x.server.SuperuserDSN(), SnapshotName: name, Further: further.further(), Slot: uint64(slots[x.main]), Incarnation: uint64(x.incarnation)}
	held := []func(){release, further.release, x.cpus.UseAll()}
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
	for _, s := range x.shards.All() {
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
		x.mu.Lock()
		record := s.Placement()
		x.mu.Unlock()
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
	if e.BinDir, err = x.server.BinDir(ctx); err != nil {
		return fail(err)
	}
	return e, nil
}

// exportWithin bounds the export of a snapshot, during which replay waits.
const exportWithin = 5 * time.Second
