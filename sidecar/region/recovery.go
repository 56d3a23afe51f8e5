package region

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard/database"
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

// Standing returns the facts by which role.FateOf decides, as far as this region knows. Intact does not say whether the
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
	why   string // why the cluster does not go on with this database by itself; empty if that was not tried
	best  string // the region whose database loses least; empty: none can be adopted now
}

// NoteUnadopted has HEALTH say why the cluster does not go on with this database by itself, and which database an operator should choose.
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

// standingOf returns the region's standing without the field Waited, and how long the region must wait before Waited is set.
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

// noSoundDatabase says that this region waits for a copy that no region can give. Otherwise text is empty. The caller holds mu.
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

// recordDiscontinuity notes for the backups that the cluster's only database is kept, although it
// may not follow from the log.
func (r *Region) recordDiscontinuity() error {
	chosen := cluster.FormerSlots{}
	for _, s := range r.shards.All() {
		chosen[s.GroupID()], _ = s.Group().Chosen()
	}
	return cluster.DiscontinuityFile{DataDir: r.cfg.DataDir, ClusterID: r.clusterID}.Record(chosen)
}

// keeps reports whether a database stays although its replication slot or its publication has a fault, so that
// commits may have gone unseen. A follower has made no commits. The only database stays whatever it has made, and
// the discontinuity is recorded first, because a new slot leaves no trace of it.
func (r *Region) keeps(member *cluster.Member, mark pgserver.Mark, serverStarted time.Time, fault error) (bool, error) {
	if r.main.Alone() {
		r.log.Warn("keeping the database, because no other region has one: what was committed unseen is not in the log", "reason", fault)
		return true, r.recordDiscontinuity()
	}
	return pgserver.SlotLost(fault) && r.onlyFollowed(member, mark, serverStarted), nil
}

// onlyFollowed reports whether the database has opened no fence since it settled, and was neither restored nor exchanged.
func (r *Region) onlyFollowed(member *cluster.Member, mark pgserver.Mark, serverStarted time.Time) bool {
	id, _ := member.Current()
	return !r.doubt.HasLed() && id.Defective() == role.NoDefect && id.IsIntact(mark, serverStarted)
}

// recogniseFurther returns a pgserver.ErrReplace if a further database was exchanged for a copy with the same oid. Otherwise it
// saves the state of the database's directory, which shows a later exchange. The only database stays, and the loss of its
// replication slot records the discontinuity.
func (c *connection) recogniseFurther(ctx context.Context, d *database.Database, conn *pgx.Conn, made bool) error {
	now, err := pgserver.ReadDirectory(ctx, conn)
	if err != nil {
		return err
	}
	id, _ := c.member.Current()
	if was := id.Directories[d.OID]; !made && !c.main.Alone() && was.Newer(now) {
		// Recovery from a crash makes a directory newer too. But it keeps the replication slot, which DROP DATABASE does not.
		_, err := d.Server.RequireNamedSlot(ctx, conn, d.SlotName())
		if was.Remade(now) || pgserver.SlotLost(err) {
			return fmt.Errorf("%w: %w", pgserver.ErrReplace, pgserver.ErrExchanged)
		}
		if err != nil {
			return err
		}
	}
	var present []uint32
	if err := conn.QueryRow(ctx, "SELECT array_agg(oid) FROM pg_database").Scan(&present); err != nil {
		return fmt.Errorf("list the databases: %w", err)
	}
	_ = c.member.Mark(func(id *cluster.Identity) { // HEALTH reports a data_dir that cannot be written, and the region goes on
		kept := map[uint32]pgserver.Directory{}
		for _, other := range present {
			if directory, known := id.Directories[other]; known {
				kept[other] = directory
			}
		}
		kept[d.OID], id.Directories = now, kept
	})
	return nil
}

// renewSlot makes a lost replication slot of the first database again, if the database stays.
func (r *Region) renewSlot(ctx context.Context, db *pgserver.Server, conn *pgx.Conn, member *cluster.Member, st pgserver.State, serverStarted time.Time) error {
	_, fault := db.RequireSlot(ctx, conn, st)
	if !pgserver.SlotLost(fault) {
		return fault
	}
	mark, err := pgserver.ReadMark(ctx, conn, st.Incarnation)
	if err != nil {
		return err
	}
	if kept, err := r.keeps(member, mark, serverStarted, fault); err != nil || !kept {
		return err
	}
	if _, err := db.RenewSlot(ctx, conn, st); err != nil {
		return err
	}
	r.log.Warn("made the replication slot again and kept the database", "reason", fault)
	return nil
}

// followRecovery gives the database the id of the recovered cluster, if the region has survived a recovery.
func followRecovery(ctx context.Context, conn *pgx.Conn, id *cluster.Identity) error {
	if id.Recovered == nil {
		return nil
	}
	return catalog.ChangeCluster(ctx, conn, id.Region, id.Recovered.FormerIDs(), fmt.Sprintf("%016x", id.ClusterID))
}

// noteRecovery tells quorate.outcome of the recovery. It needs the current schema.
func noteRecovery(ctx context.Context, conn *pgx.Conn, id *cluster.Identity) error {
	if id.Recovered == nil {
		return nil
	}
	var logs []string
	var ends []int64
	for name, end := range id.Recovered.Ends {
		logs, ends = append(logs, name), append(ends, int64(end))
	}
	return catalog.NoteRecovery(ctx, conn, logs, ends, id.Recovered.Lost)
}
