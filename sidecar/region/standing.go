package region

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
	"quorate/tick"
)

// A database with a defect waits for a sound one to appear, before it is adopted or HEALTH calls for an operator.
// No time justifies an adoption while a region is silent, and HEALTH waits longer then, because it may only be starting.
const (
	waitAmongDefective = 3 * time.Second
	waitForUnknown     = 20 * time.Second
	standingLook       = tick.Idle
)

const (
	// markRetry is the pause after the identity could not be saved.
	markRetry = 3 * time.Second
	// adoptWithin bounds one attempt to begin an adopted incarnation. A new replication slot waits for running transactions.
	adoptWithin = 5 * time.Minute
)

// Standing returns what role.FateOf decides by, as far as this region knows. Intact does not say whether the
// server has been restarted since. Unrivalled is false, because only the other regions' reports to a recovery prove it.
func (r *Region) Standing() role.Standing {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.standing
}

// Writable reports whether this region takes the writes of main.
func (r *Region) Writable() bool { return r.main.Snapshot().Writable }

// AwaitsCopy reports whether this region has no database in service, and waits for one of another region.
func (r *Region) AwaitsCopy() bool {
	status, _ := r.main.Assess()
	return status.State == admin.StateSeeding
}

// unadopted is what the regions' reports have shown.
type unadopted struct {
	known bool
	why   string // the cluster does not go on with this database by itself; empty: that was not tried
	best  string // the region whose database loses least; empty: none can be adopted now
}

// NoteUnadopted has HEALTH say why the cluster does not go on with this database by itself, and which one an operator should choose.
func (r *Region) NoteUnadopted(why, best string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.unadopted = unadopted{known: true, why: why, best: best}
}

// adoptionShown is how long HEALTH tells of an adoption.
const adoptionShown = 24 * time.Hour

// showAdoption has HEALTH tell of the last adoption, because subscribers and consumers of the feed have to act on it.
func (r *Region) showAdoption(recovered *cluster.Recovered) {
	if recovered == nil || recovered.FromDatabase == "" {
		return
	}
	text := fmt.Sprintf("the cluster adopted the database of %s at %s: its replication slots from before are lost, and its change feed has a gap",
		recovered.FromDatabase, recovered.At.UTC().Format("2006-01-02 15:04:05 UTC"))
	r.health.SetUntil(health.Adopted, recovered.At.Add(adoptionShown), health.Of(text, "paxosctl history"))
}

// watchStanding keeps Standing up to date until ctx ends.
func (r *Region) watchStanding(ctx context.Context, member *cluster.Member) {
	id, _ := member.Current()
	r.showAdoption(id.Recovered)
	var stranded time.Time // since when no sound database is known
	for tick.Wait(ctx, standingLook) == nil {
		if !stranded.IsZero() { // The last answers may be old, because nothing else asks while this region's server hangs.
			r.others.AskEach(ctx, r.cfg.Others(), r.clusterID)
		}
		now, patience := r.standingOf(member)
		switch {
		case now.Defect == role.NoDefect || now.Successor || now.Source:
			stranded = time.Time{}
		case stranded.IsZero():
			stranded = time.Now()
		default:
			now.Waited = time.Since(stranded) >= patience
		}
		r.mu.Lock()
		if r.standing = now; !now.Waited {
			r.unadopted = unadopted{}
		}
		r.mu.Unlock()
	}
}

// standingOf leaves out Waited, and returns how long that takes.
func (r *Region) standingOf(member *cluster.Member) (s role.Standing, patience time.Duration) {
	id, _ := member.Current()
	if s.Defect = id.Defective(); s.Defect == role.NoDefect || id.Incarnation() == 0 {
		return s, waitForUnknown
	}
	own := id.Incarnation()
	s.Intact, s.HoldsAll = id.Intact != nil && id.Intact.Incarnation == own, true
	for _, log := range r.shards.All() {
		if log.IsMain() || log.Snapshot().Apart {
			holds := log.Group().Status().Judge.Incarnation == own
			s.HoldsSome, s.HoldsAll = s.HoldsSome || holds, s.HoldsAll && holds
		}
	}
	st := r.main.Group().Status()
	chosen, _ := r.main.Group().Chosen()
	patience = waitAmongDefective
	for _, other := range r.others.Latest(admin.RegionStatus{Name: r.cfg.Region}, st.Membership).Regions {
		listed, _ := cluster.Configured(r.cfg, other.Name)
		switch {
		case other.Name == r.cfg.Region || !listed.HasDatabase():
		case !other.FollowsLog():
			if !other.Reachable || other.State == admin.StateStarting || other.State == admin.StateStopped {
				patience = waitForUnknown
			}
		case other.Kind != cluster.MemberKind(paxosgroup.Voter) && other.Applied >= chosen:
			s.Source = true
		default: // a region without a vote becomes a source when it has caught up
			s.Successor = true
		}
	}
	return s, patience
}

// spared reports whether the database must not be replaced at present, because it may be the last good one.
func (r *Region) spared(member *cluster.Member) bool {
	now, _ := r.standingOf(member)
	fate := role.FateOf(now)
	return fate == role.AwaitSuccessor || fate == role.Adopt
}

// noSoundDatabase says that this region waits for a copy that no region can give; "": it does not. The caller holds mu.
func (r *Region) noSoundDatabase() (text, fix string) {
	const none = "no region that answers has a database that matches the log"
	switch u := r.unadopted; {
	case !r.standing.Waited || !u.known: // the sidecar is asking the other regions
		return "", ""
	case u.why != "":
		text = none + ", and the cluster does not go on with this one by itself: " + u.why
	default:
		text = none + ": start one that has, or go on with the one that loses least"
	}
	best := cmp.Or(r.unadopted.best, r.main.Group().Status().Judge.Region)
	if !slices.Contains(r.cfg.Current().Names(nil), best) {
		best = r.cfg.Region
	}
	return text, "paxosctl recover plan --from-database " + best
}

// noteIntact records, once for each run of the server, that it has all effective commits of the database.
func (c *connection) noteIntact(ctx context.Context) error {
	if c.mu.Await(ctx, func() bool { return !c.ledger.Looking }) != nil {
		return nil
	}
	for c.member.MarkIntact(c.state.Incarnation, c.start) != nil { // HEALTH reports a data_dir that cannot be written
		if tick.Sleep(ctx, markRetry) != nil {
			break
		}
	}
	return nil
}

// adoptDatabase begins the incarnation that a recovery has decided on, if there is one. The databases stay
// closed until they have settled.
func (r *Region) adoptDatabase(ctx context.Context, db *pgserver.Server, member *cluster.Member) error {
	id, _ := member.Current()
	if id.Adoption == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, adoptWithin)
	defer cancel()
	if err := db.Adopt(ctx, *id.Adoption, id.ClusterID, r.cfg.Region, func(conn *pgx.Conn) error { return followRecovery(ctx, conn, id) }); err != nil {
		return fmt.Errorf("make this database the cluster's: %w", err)
	}
	r.log.Warn("recovery: this database is now the cluster's, and the other regions are seeded from it", "incarnation", id.Adoption.Incarnation.String())
	return member.Mark(func(id *cluster.Identity) { id.Adoption = nil })
}
