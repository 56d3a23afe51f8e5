package recovery

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/replay"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/operator/recovery/merge"
	"quorate/sidecar/operator/recovery/recoverypb"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// report is a region's answer to Survey.
type report struct {
	merge.Holder
	Cluster   string
	ClusterID uint64
	Replica   paxosgroup.ReplicaID
	Witness   bool               // it has no database
	Gateway   bool               `json:",omitempty"` // according to its file
	Store     string             // of backups
	Recovered *cluster.Recovered // the last recovery

	Phase     phase
	Apart     bool // its logs no longer change
	Attempt   uint64
	Lost      []string // according to that attempt
	MaySwitch []string // see state

	Adopts          bool       // its version can adopt a database
	FromDatabase    string     // according to that attempt
	Writable        bool       // it takes the writes of main
	Candidate       *candidate // its database, if the survey has asked for that
	Unsound         bool       // its database is defective or empty; false also if that is not known
	WithoutDatabase []string   `json:",omitempty"` // the regions that have none, according to its configuration

	Shards    map[paxosgroup.GroupID]string
	Links     links    // none from an older sidecar
	Unfit     string   // why its database cannot go on
	Answering []string // of the regions that were called lost
	Ahead     []string // see cluster.Evidence
	Rivals    []string
}

var errStarting = status.Error(codes.Unavailable, "its sidecar is starting, or has not joined the cluster")

func (r *Region) survey(ctx context.Context, req *recoverypb.SurveyRequest) (*report, error) {
	s, log := r.now()
	if log == nil {
		return nil, errStarting
	}
	if s.Phase != running && req.GetTarget().GetAttempt() == s.Attempt { // see attempt.keepAlive
		r.noteStep()
	}
	cfg := r.cfg.Region
	id, _ := r.cfg.Member.Current()
	rep := &report{
		Name: cfg.Region, Cluster: cfg.Cluster, ClusterID: id.ClusterID, Replica: id.ReplicaID, Witness: r.cfg.Database == nil,
		Gateway: cfg.Own().IsGateway(),
		Store:   cfg.Backup.Store, Recovered: id.Recovered, Phase: s.Phase, Apart: r.apart, Attempt: s.Attempt, Lost: s.Lost, MaySwitch: s.MaySwitch,
		Shards: map[paxosgroup.GroupID]string{merge.Main: mainShard}, Adopts: true, FromDatabase: s.FromDatabase, Writable: r.writable(),
	}
	r.askSuccessor(ctx, req.Lost, func(region string, _ successor, err error) {
		if code := status.Code(err); code != codes.Unavailable && code != codes.DeadlineExceeded {
			rep.Answering = append(rep.Answering, region)
		}
	})
	if slices.Sort(rep.Answering); !req.Logs {
		return rep, nil
	}
	for _, shard := range id.Shards {
		rep.Shards[paxosgroup.GroupID(shard.Number)] = shard.Name
	}
	rep.WithoutDatabase = cfg.Current().Names(func(x config.Region) bool { return !x.HasDatabase() })
	// The database comes first, so that it is not found ahead of a log that still grows.
	var err error
	switch {
	case rep.Witness:
	case req.FromDatabase == "":
		rep.Applied, err = r.applied(ctx, id)
	case req.FromDatabase == cfg.Region:
		if rep.Candidate, err = r.examine(ctx, id); err == nil {
			rep.Applied = furthest(rep.Candidate.Position)
		}
		if err == nil && !rep.Candidate.Intact {
			err = r.countDoubtful(rep.Candidate)
		}
	default:
		rep.Unsound = r.isUnsound(ctx, id)
		err = errors.New("the cluster goes on with the database of " + req.FromDatabase)
	}
	if rep.Database = !rep.Witness && err == nil; err != nil {
		rep.Unfit = err.Error()
	}
	if rep.Logs, rep.Links, err = r.scan(); err != nil {
		return nil, err
	}
	calls := r.cfg.Peers.Callers().Evidence(id, merge.Newest(merge.Main, []merge.Holder{rep.Holder}).Epoch)
	rep.Ahead, rep.Rivals = calls.Ahead, calls.Rivals
	return rep, nil
}

const mainShard = "main"

// links identify the histories of a region's logs, each at its last chosen slot.
type links map[paxosgroup.GroupID]backup.Link

// scanner describes one log, and keeps the link of the last entry that it has read.
type scanner struct {
	merge.Scanner
	link backup.Link
	at   paxosgroup.Slot
}

func newScanner() *scanner {
	s := &scanner{}
	s.Visit = func(entries []paxosgroup.Delivered) {
		if entries[0].Slot != s.at+1 {
			s.link = backup.Link{}
		}
		s.link, s.at = s.link.Extended(entries), entries[len(entries)-1].Slot
	}
	return s
}

func (r *Region) scan() (map[paxosgroup.GroupID]*merge.Log, links, error) {
	r.working.Lock()
	defer r.working.Unlock()
	_, log := r.now()
	if log == nil {
		return nil, nil, errStarting
	}
	stored, err := log.Stored()
	if err != nil {
		return nil, nil, err
	}
	logs, ends := map[paxosgroup.GroupID]*merge.Log{}, links{}
	for g, now := range stored {
		if r.scanners[g] == nil {
			r.scanners[g] = newScanner()
		}
		s := r.scanners[g]
		if logs[g], err = s.Scan(now, log.Group(g)); err != nil {
			return nil, nil, fmt.Errorf("read the log of group %d: %w", g, err)
		}
		if s.at == logs[g].Chosen {
			ends[g] = s.link
		}
	}
	return logs, ends, nil
}

// databaseWithin bounds the questions to PostgreSQL.
const databaseWithin = 10 * time.Second

// applied returns how far the database is in each log, or why it cannot go on.
func (r *Region) applied(ctx context.Context, id *cluster.Identity) (map[paxosgroup.GroupID]paxosgroup.Slot, error) {
	switch {
	case id.Replace != "":
		return nil, errors.New("it is to be replaced: " + id.Replace)
	case id.Rewind != "":
		return nil, errors.New("it is to be repaired: " + id.Rewind)
	case id.Adoption != nil:
		return nil, errUnadopted
	}
	ctx, cancel := context.WithTimeout(ctx, databaseWithin)
	defer cancel()
	conn, err := r.cfg.Database.Connect(ctx, purpose.Recovery)
	if err != nil {
		return nil, err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	at, err := r.position(ctx, conn, id)
	if err != nil {
		return nil, err
	}
	if restored, err := pgserver.Restored(ctx, conn); err != nil || restored {
		return nil, errors.Join(errors.New("it has lost its replication slot"), err)
	}
	return furthest(at), nil
}

var errUnseeded = errors.New("it has not been seeded")

// position returns how far replay is in each database and each log. It names no new incarnation.
func (r *Region) position(ctx context.Context, conn *pgx.Conn, id *cluster.Identity) (at pgserver.Adoption, err error) {
	st, err := r.cfg.Database.ReadState(ctx, conn)
	if err != nil {
		return at, err
	}
	if at.Former = st.Incarnation; at.Former == 0 {
		return at, errUnseeded
	}
	first, err := replay.Progress(ctx, conn, st.Origin(), true)
	if err != nil {
		return at, err
	}
	at.First, at.Shards = paxosgroup.Slot(first), map[paxosgroup.GroupID]paxosgroup.Slot{}
	if at.Further, err = r.positionsOfFurther(ctx, conn, st.Origin()); err != nil {
		return at, err
	}
	positions, err := catalog.Positions(ctx, conn)
	for _, shard := range id.Shards {
		g := paxosgroup.GroupID(shard.Number)
		at.Shards[g] = paxosgroup.Slot(positions[pgserver.PositionName(st.Incarnation, g)])
	}
	return at, err
}

// furthest returns the last slot of each log that any database has applied. A further database is beyond the first
// one if a batch was interrupted, and the recovered log must not use these slots for other entries.
func furthest(at pgserver.Adoption) map[paxosgroup.GroupID]paxosgroup.Slot {
	applied := map[paxosgroup.GroupID]paxosgroup.Slot{merge.Main: at.First}
	for _, slot := range at.Further {
		applied[merge.Main] = max(applied[merge.Main], slot)
	}
	maps.Copy(applied, at.Shards)
	return applied
}

// checkDirectory refuses a further database that was exchanged for a copy with the same oid.
func (r *Region) checkDirectory(ctx context.Context, conn *pgx.Conn, oid uint32) error {
	now, err := pgserver.ReadDirectory(ctx, conn)
	if id, _ := r.cfg.Member.Current(); err == nil && id.Directories[oid].Remade(now) {
		return pgserver.ErrExchanged
	}
	return err
}

// positionsOfFurther returns the last slot that each further database has applied, or why one cannot go on.
func (r *Region) positionsOfFurther(ctx context.Context, first *pgx.Conn, instance string) (map[string]paxosgroup.Slot, error) {
	recorded, err := catalog.Databases(ctx, first)
	if err != nil || len(recorded) == 0 {
		return nil, err
	}
	present, err := r.cfg.Database.Further(ctx)
	if err != nil {
		return nil, err
	}
	positions := map[string]paxosgroup.Slot{}
	for _, d := range recorded {
		i := slices.IndexFunc(present, func(p catalog.Database) bool { return p.ID == d.ID })
		if i < 0 && d.Released { // a client has dropped it
			continue
		}
		if i < 0 {
			return nil, fmt.Errorf("its server lacks database %q", d.Name)
		}
		conn, err := r.cfg.Database.In(present[i].Name).Connect(ctx, purpose.Recovery)
		if err != nil {
			return nil, err
		}
		slot, err := replay.Progress(ctx, conn, d.Origin(instance), true)
		if err == nil {
			err = r.checkDirectory(ctx, conn, d.OID)
		}
		if err = errors.Join(err, conn.Close(context.WithoutCancel(ctx))); err != nil {
			return nil, fmt.Errorf("database %q: %w", d.Name, err)
		}
		positions[d.ID.String()] = paxosgroup.Slot(slot)
	}
	return positions, nil
}
