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
	"quorate/tick"
)

// A database with a defect waits for a sound one to appear. An adoption costs a seeding of all regions, so it waits
// longer while a region may only be starting.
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
// server has been restarted since.
func (r *Region) Standing() role.Standing {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.standing
}

// Writable reports whether this region takes the writes of main.
func (r *Region) Writable() bool { return r.main.Snapshot().Writable }

// unadopted is what the merged logs of a quorum have shown of this database.
type unadopted struct {
	why       string // the cluster does not go on with it by itself
	successor string // has led since, which this region's log may not say
}

// NoteUnadopted has HEALTH say why the cluster does not go on with this database by itself.
func (r *Region) NoteUnadopted(why error, successor string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.unadopted = unadopted{why: why.Error(), successor: successor}
}

// watchStanding keeps Standing up to date until ctx ends.
func (r *Region) watchStanding(ctx context.Context, member *cluster.Member) {
	var stranded time.Time // since when no sound database is known
	for tick.Wait(ctx, standingLook) == nil {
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
		if r.standing = now; now.Defect == role.NoDefect {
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
	if !r.standing.Waited {
		return "", ""
	}
	text = "no region that answers has a database that matches the log: start one that has, or go on with the database that led last"
	switch {
	case role.FateOf(r.standing) != role.Adopt:
	case r.unadopted.why == "":
		text = "no region that answers has a database that matches the log: this one led last, so the sidecar looks whether the cluster can go on with it"
	default:
		text = "no region that answers has a database that matches the log, and the cluster does not go on with this one by itself: " + r.unadopted.why
	}
	last := cmp.Or(r.unadopted.successor, r.main.Group().Status().Judge.Region)
	if !slices.Contains(r.cfg.Current().Names(nil), last) {
		last = r.cfg.Region
	}
	return text, "paxosctl recover plan --from-database " + last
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
