package recovery

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/host/config"
	"quorate/sidecar/operator/recovery/merge"
	"quorate/sidecar/operator/recovery/recoverypb"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/fanout"
)

// Log is the region's durable log.
type Log interface {
	Stored() (map[paxosgroup.GroupID]paxosgroup.Restored, error)
	Group(paxosgroup.GroupID) paxosgroup.Storage
}

// Config is what a Region needs.
type Config struct {
	Region   *config.Config
	Member   *cluster.Member
	Peers    *cluster.Clients
	Database *pgserver.Server // nil in a witness
	Logger   *slog.Logger
	// Restart ends this run of the sidecar, and has another begin.
	Restart func()
	// Failed is when this region's last attempt of its own has failed. It outlasts the run.
	Failed *time.Time
}

// Running is the region's database while it takes part in the cluster.
type Running interface {
	Standing() role.Standing
	Writable() bool
	AwaitsCopy() bool
	// NoteUnadopted says why the cluster does not go on with the database by itself, and whose database loses least. Each may be empty.
	NoteUnadopted(why, best string)
}

// Region is one sidecar's part in a recovery, during one run.
type Region struct {
	cfg   Config
	apart bool // this run takes no part in the cluster

	examining sync.Mutex // held while the database is open for an examination

	working  sync.Mutex // held during a step or a survey; taken before mu
	scanners map[paxosgroup.GroupID]*scanner
	counted  countedFor // see countDoubtful
	doubtful uint64
	draft    *draft // nil unless new logs are being written

	mu      sync.Mutex
	state   state
	log     Log       // nil until Run
	stepped time.Time // see noteStep
	part    Running   // nil until Run, and in a run that is apart
}

// Open reads how far the region is. It starts nothing.
func Open(cfg Config) (*Region, error) {
	s, err := loadState(cfg.Region.DataDir)
	if err != nil {
		return nil, err
	}
	if id, _ := cfg.Member.Current(); s.Phase != running && (id == nil || id.ClusterID != s.ClusterID) {
		return nil, fmt.Errorf("%s in data_dir %s does not belong to %s: move data_dir and the log away, and the region joins as a new replica", stateFile, cfg.Region.DataDir, cluster.IdentityFile)
	}
	return &Region{cfg: cfg, state: s, apart: s.Phase != running, stepped: time.Now(), scanners: map[paxosgroup.GroupID]*scanner{}}, nil
}

// Apart says why this run must take no part in the cluster; empty if it may.
func (r *Region) Apart() string {
	switch s, _ := r.now(); {
	case !r.apart:
		return ""
	case s.Phase == retired:
		return "retired: the cluster was recovered without this region. Its database is closed, and may hold commits that the cluster lost. Take it out of the applications' lists of hosts. To use the machine again, move region.yaml, data_dir and the log away, empty the database, and add it as a new region"
	case s.FromDatabase != "":
		return fmt.Sprintf("frozen for a recovery from the database of %s: if this lasts, repeat paxosctl recover apply, or run paxosctl recover cancel. If %[1]s is lost, plan with --from-database and another region", s.FromDatabase)
	default:
		return fmt.Sprintf("frozen for a recovery from the loss of %s: repeat paxosctl recover apply, or run paxosctl recover cancel", strings.Join(s.Lost, ", "))
	}
}

// Standing is Apart as admin.RegionStatus has it, for a run that is apart.
func (r *Region) Standing() string {
	if s, _ := r.now(); s.Phase == retired {
		return admin.StandingRetired
	}
	return admin.StandingFrozen
}

func (r *Region) now() (state, Log) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state, r.log
}

// running returns the region's database; nil if it takes no part in the cluster.
func (r *Region) running() Running {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.part
}

func (r *Region) writable() bool {
	part := r.running()
	return part != nil && part.Writable()
}

// set saves a state. The caller holds working.
func (r *Region) set(s state) error {
	if err := s.save(r.cfg.Region.DataDir); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.state = s
	return nil
}

const (
	// askEvery is the interval between questions for a successor.
	askEvery = 2 * time.Second
	// askWithin bounds an answer, which may need a new connection.
	askWithin = 2 * time.Second
)

// Run lets the region answer with its log, follows a recovery that others have completed, and begins one if
// its database is to be adopted, until ctx ends. The log must stay open until then. part is nil in a run that is apart.
func (r *Region) Run(ctx context.Context, log Log, part Running) error {
	r.mu.Lock()
	r.log, r.part = log, part
	r.mu.Unlock()
	defer r.close()
	var adopting sync.WaitGroup
	defer adopting.Wait()
	adopting.Go(func() { r.adoptUnattended(ctx) })
	told, heard := "", time.Now()
	for {
		var err error
		if s, _ := r.now(); s.Phase != retired {
			err = errors.Join(r.followSuccessor(ctx), r.followCancellation(ctx, &heard))
		} else if r.apart && r.cfg.Database != nil {
			err = r.cfg.Database.ShutOut(ctx) // again and again: the server may start later, or be restored
		}
		if err != nil && ctx.Err() == nil && err.Error() != told {
			told = err.Error()
			r.cfg.Logger.Error("the cluster was recovered, and this region cannot follow or retire, retrying", "err", err)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(r.askPause()):
		}
	}
}

// askPause is short where the adopted region decides for all, because no region takes writes meanwhile.
func (r *Region) askPause() time.Duration {
	if s, _ := r.now(); s.FromDatabase != "" {
		return askEvery / 10
	}
	return askEvery
}

func (r *Region) close() {
	r.working.Lock()
	defer r.working.Unlock()
	r.dropDraft()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.log = nil
}

// successor is the cluster that a recovery has made of another. It is zero if there is none.
type successor struct {
	clusterID     uint64
	replicasBelow paxosgroup.ReplicaID // as in cluster.Predecessor
	led           bool                 // it has had a leader
}

// askSuccessor calls each region at once, and passes the results to each, one at a time.
func (r *Region) askSuccessor(ctx context.Context, regions []string, each func(region string, next successor, err error)) {
	id, _ := r.cfg.Member.Current()
	var one sync.Mutex
	fanout.Tell(ctx, regions, askWithin, func(ctx context.Context, name string) {
		conn, err := r.cfg.Peers.Conn(name)
		if err != nil || name == r.cfg.Region.Region {
			return
		}
		reply, err := recoverypb.NewRecoveryClient(conn).Successor(ctx, &recoverypb.SuccessorRequest{ClusterId: id.ClusterID})
		one.Lock()
		defer one.Unlock()
		each(name, successor{reply.GetClusterId(), paxosgroup.ReplicaID(reply.GetReplicasBelow()), reply.GetLed()}, err)
	})
}

func (r *Region) followSuccessor(ctx context.Context) (failed error) {
	// Regions that are down must not delay the news.
	r.askSuccessor(ctx, r.cfg.Region.Names(nil), func(region string, next successor, _ error) {
		if next.clusterID != 0 {
			failed = errors.Join(failed, r.follow(ctx, region, next))
		}
	})
	return failed
}

// follow switches to a successor if this region is prepared for it, and retires if the recovery has given it up.
func (r *Region) follow(ctx context.Context, heardFrom string, next successor) error {
	r.working.Lock()
	defer r.working.Unlock()
	s, _ := r.now()
	switch {
	case s.Phase == retired || s.Phase == switching || s.Phase == rejoining:
		return nil
	case s.Phase == prepared && s.Next.ClusterID == next.clusterID:
		return r.switchOver(s)
	case slices.Contains(s.Abandoned, next.clusterID):
		return nil // a later attempt calls that cluster's regions lost, and may need this one's database
	case next.replicasBelow == cluster.NobodyRetires && next.led: // until then this database may be needed
		return r.rejoin(ctx, heardFrom)
	}
	id, _ := r.cfg.Member.Current()
	if !(cluster.Predecessor{ReplicasBelow: next.replicasBelow}).Retires(id.ReplicaID) {
		return nil // HEALTH reports the second cluster
	}
	if err := r.set(state{Phase: retired, ClusterID: id.ClusterID, Successor: next.clusterID, ReplicasBelow: next.replicasBelow}); err != nil {
		return err
	}
	r.cfg.Logger.Error("region retired: the cluster was recovered without it", "peer_region", heardFrom, "cluster_id", idText(next.clusterID))
	r.cfg.Restart()
	return nil
}

func (r *Region) switchOver(s state) error {
	s.Phase = switching
	if err := r.set(s); err != nil {
		return err
	}
	r.cfg.Logger.Warn("recovery: going on as a new cluster", "lost", s.Next.Recovered.Lost, "from_database", s.FromDatabase, "cluster_id", idText(s.Next.ClusterID))
	r.cfg.Restart()
	return nil
}

// successorOf returns the cluster that has replaced one, as far as this region knows.
func (r *Region) successorOf(clusterID uint64) successor {
	id, _ := r.cfg.Member.Current()
	if id == nil {
		return successor{}
	}
	if s, _ := r.now(); s.Phase == retired && s.ClusterID == clusterID {
		return successor{clusterID: s.Successor, replicasBelow: s.ReplicasBelow}
	}
	if former, ok := id.Predecessor(clusterID); ok {
		return successor{id.ClusterID, former.ReplicasBelow, r.ledSince(id.Recovered)}
	}
	return successor{}
}

// ledSince reports whether a region has led since a recovery. Without one, a leader has added this replica.
func (r *Region) ledSince(recovered *cluster.Recovered) bool {
	_, log := r.now()
	if recovered == nil || log == nil {
		return recovered == nil
	}
	stored, err := log.Stored()
	return err == nil && stored[merge.Main].Chosen > recovered.Ends[mainShard]
}

func idText(clusterID uint64) string { return fmt.Sprintf("%016x", clusterID) }
