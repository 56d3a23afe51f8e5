package region

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/region/export"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/database"
	"quorate/sidecar/shard/seeding"
	"quorate/sidecar/shard/shardlog"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
	"quorate/sidecar/status/replaystop"
	"quorate/snapshot"
	"quorate/tick"
)

// The database of a region whose replay has stopped holds an exact prefix of the log:
// clients can still read it, but the region does not lead. It loads an image of a
// region that has applied the entry. When the image is complete it replaces the
// database, and replay continues after the entry. Other shards that the region leads are
// written there until then, and handed to other regions first. Only main is handed over before the load.
const (
	// An entry must have been refused for healAfter, and healTries times, so that
	// temporary errors cause no re-seeding.
	healAfter = 2 * time.Second
	healTries = 2
	// If the connection or the server has failed brokenTries times at the same entry,
	// the entry is taken to be the cause.
	brokenTries = 10
	healLook    = tick.Idle
	// A failed load is retried after healRetry, then after twice as long each time, up
	// to healRetryMax, or up to healRetryUrgent while a failover depends on it.
	healRetry       = time.Second
	healRetryMax    = 10 * time.Minute
	healRetryUrgent = 30 * time.Second
)

// replacement is the error that ends an incarnation whose image is ready to replace the
// database.
type replacement struct {
	image   seeding.Image
	release func() // returns the permission to load the image, and ends the sparing of its roles
}

func (r *replacement) Error() string {
	return "an image of region " + r.image.From + " is ready to replace the database"
}

// heal watches replay until ctx ends, and then returns nil, or until an image is ready.
func (r *Region) heal(ctx context.Context, db *pgserver.Server, member *cluster.Member) *replacement {
	if !r.tidyUp(ctx, db) {
		return nil
	}
	failures := 0
	var failed time.Time
	var succession seeding.Succession
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(healLook):
		}
		now := time.Now()
		urgent := r.seedingIsUrgent(&succession, now)
		if now.Before(failed.Add(retryAfter(failures, urgent))) {
			continue
		}
		wanted, why := r.healDue(now, urgent)
		r.shards.SetAid(why, false)
		if wanted == nil {
			continue
		}
		ready, err := r.fetchImage(ctx, db, member, wanted)
		switch {
		case ctx.Err() != nil:
			if ready != nil {
				ready.release()
			}
			return nil
		case ready != nil:
			r.mu.Update(func() { r.database.seedFailed = "" })
			return ready
		case errors.Is(err, errWaits):
			r.shards.SetAid(err.Error(), false)
		case err != nil:
			failures, failed = failures+1, time.Now()
			wait := retryAfter(failures, urgent)
			r.log.Warn("re-seeding failed, retrying", "retry_in", wait, "err", err)
			r.mu.Update(func() { r.database.seedFailed = strings.ReplaceAll(err.Error(), "\n", "; ") })
			r.shards.SetAid(fmt.Sprintf("re-seeding failed, next attempt in %v", wait), false)
		}
	}
}

// retryAfter returns the wait after the given number of failed loads.
func retryAfter(failures int, urgent bool) time.Duration {
	wait := min((healRetry/2)<<min(failures, 20), healRetryMax)
	if urgent {
		return min(wait, healRetryUrgent)
	}
	return wait
}

// seedingIsUrgent reports whether a failover would depend on this region's seeding, by the last answers of the others.
func (r *Region) seedingIsUrgent(succession *seeding.Succession, now time.Time) bool {
	st := r.main.Group().Status()
	if own, ok := st.Membership.Member(st.ID); !ok || own.Kind != paxosgroup.Voter {
		return false
	}
	leader, _ := st.Membership.Member(st.Leader)
	return succession.Urgent(r.others.Latest(admin.RegionStatus{Name: r.cfg.Region}, st.Membership), r.cfg.Region, leader.Region, now)
}

// tidyUp drops what an earlier seeding left behind, and retries until the server is
// available. It returns false if ctx ended first.
func (r *Region) tidyUp(ctx context.Context, db *pgserver.Server) bool {
	for tried := 0; ; tried++ {
		err := db.Tidy(ctx, r.Incarnation())
		if err == nil {
			return true
		}
		if tried == 0 && ctx.Err() == nil {
			r.log.Warn("cannot drop what an earlier seeding left behind, retrying", "err", err)
		}
		select {
		case <-ctx.Done():
			return false
		case <-time.After(time.Second):
		}
	}
}

// askedInVain says why the copy that an operator asked for is not loaded; "" if it is, or if nobody asked. Where
// replay has stopped, the failure is reported with the reason of the stop. The caller holds mu.
func (r *Region) askedInVain() string {
	if !r.database.seedAsked && r.database.lowLevel == 0 || r.database.seedFailed == "" {
		return ""
	}
	return "the copy of another region that was asked for cannot be loaded, retrying: " + r.database.seedFailed
}

// healDue returns the image to load now. If there is none, it returns nil and, if a stop of replay has to wait,
// the reason.
func (r *Region) healDue(now time.Time, urgent bool) (wanted *shard.WantedImage, why string) {
	base := r.main.Group().Status().Base
	r.mu.Lock()
	defer r.mu.Unlock()
	stopped := r.main
	for _, other := range r.shards.Running() {
		if stopped.Stops().Halt().Stop == nil {
			stopped = other
		}
	}
	h := stopped.Stops().Halt()
	leads := len(r.shards.Directory().Tenures()) > 0
	if leads && r.database.seedAsked {
		r.log.Warn("the copy that was asked for is not loaded, because this region has begun to lead: transfer its leadership, and repeat paxosctl replay seed")
	}
	if leads || r.database.divergent != "" {
		r.database.seedAsked = false
	}
	switch {
	case r.database.divergent != "" || !stopped.Proposing().IsZero():
		return nil, ""
	case r.database.seedAsked:
		return &shard.WantedImage{Shard: r.main, Above: base, Asked: true}, ""
	case r.database.lowLevel != 0 && r.cfg.Replay.Heal && r.main.Proposing().IsZero() && h.Stop == nil:
		return &shard.WantedImage{Shard: r.main, Above: base, Asked: true}, ""
	case h.Stop == nil:
		return nil, ""
	case !r.cfg.Replay.Heal:
		return nil, "replay.heal is off: resolve this with paxosctl replay"
	case h.Refused && (h.Tries < healTries || now.Sub(h.Stop.Since) < healAfter) || !h.Refused && h.Tries < brokenTries:
		return nil, ""
	}
	if next := replaystop.NextImage(r.stoppages.All(), now, urgent); now.Before(next) {
		return nil, fmt.Sprintf("replay has stopped too often lately, so that the next re-seeding is not before %s: "+
			"some statement that recurs on the leader cannot be replayed, please report it", next.Format(time.TimeOnly))
	}
	return &shard.WantedImage{Shard: stopped, Above: h.Stop.Slot}, ""
}

// needsImage is why a region whose replay of another shard has stopped gives main away.
const needsImage paxosgroup.Reason = "its database must be replaced by a copy of another region's"

// errWaits: the image is not loaded yet, although nothing is wrong.
var errWaits = errors.New("waiting to be re-seeded")

// fetchImage loads an image. It returns nil and no error if replay has resumed by
// itself in the meantime.
func (r *Region) fetchImage(ctx context.Context, db *pgserver.Server, member *cluster.Member, wanted *shard.WantedImage) (*replacement, error) {
	// The image brings roles, which the leader of main would send to all regions as its own changes.
	if r.main.Leader() == r.cfg.Region && !r.main.Transfers().StepAside(ctx, r.main.Group().Status().Membership, needsImage) {
		return nil, errors.New("no other region takes over shard main")
	}
	returnPermit, err := r.seeder(db, member).AwaitPermit(ctx, r.main.Leader)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errWaits, err)
	}
	endSparing := r.carried.SpareImageRoles()
	release := func() {
		endSparing()
		returnPermit()
	}
	ready := &replacement{release: release}
	kept := false
	defer func() {
		if !kept {
			release()
		}
	}()
	loading, cancel := context.WithCancel(ctx)
	defer cancel()
	// After the image, replay continues from this region's own logs.
	for _, s := range r.shards.All() {
		from := s.Group().Status().Base
		if s.IsMain() {
			from = wanted.InMain()
		}
		claim, err := s.Space().Holds().Claim(shardlog.Seeding, from, cancel)
		if err != nil {
			return nil, err
		}
		defer claim.Release()
	}
	// Stop loading if replay resumes in the meantime, for instance because someone
	// fixed the cause.
	var watch sync.WaitGroup
	defer watch.Wait()
	defer cancel()
	watch.Go(func() {
		if r.mu.Await(loading, func() bool { return !wanted.Needed() }) == nil {
			cancel()
		}
	})
	begun := time.Now()
	ready.image, err = r.loadAny(loading, db, member, wanted.InMain())
	if err == nil && !wanted.IncludedIn(&ready.image) {
		err = fmt.Errorf("the image of region %s lacks slot %d of shard %s", ready.image.From, wanted.Above, wanted.Shard.Name())
	}
	if err == nil {
		err = r.shards.Relieve(loading)
	}
	if err == nil {
		// Replay is between two attempts here, and makes no further attempt.
		kept, err = wanted.Claim(loading)
	}
	switch {
	case kept:
		r.log.Info("copy of another region is complete: ending sessions and replacing the database", "peer_region", ready.image.From, "slot", ready.image.Base.Slot,
			"took", time.Since(begun))
		return ready, nil
	case loading.Err() != nil:
		return nil, nil
	}
	return nil, err
}

// loadAny loads an image from the first region that can supply one at the given slot or
// later.
func (r *Region) loadAny(ctx context.Context, db *pgserver.Server, member *cluster.Member, above paxosgroup.Slot) (seeding.Image, error) {
	seeder := r.seeder(db, member)
	var errs []error
	sources := seeder.ImageSources(ctx, above)
	r.mu.Lock()
	lowLevel := r.database.lowLevel
	r.mu.Unlock()
	if lowLevel != 0 { // Another follower may have had the same level, or a copy of such a database.
		sources = slices.DeleteFunc(sources, func(region string) bool { return region != r.main.Leader() })
	}
	for _, region := range sources {
		r.shards.SetAid(fmt.Sprintf("loading an image of region %s; until it is complete, reads see the state before this entry", region), true)
		image, err := seeder.Load(ctx, region, above)
		if err == nil || ctx.Err() != nil {
			return image, err
		}
		errs = append(errs, fmt.Errorf("from region %s: %w", region, err))
	}
	if errs == nil {
		return seeding.Image{}, fmt.Errorf("no region that answers has applied slot %d", above)
	}
	return seeding.Image{}, errors.Join(errs...)
}

// exchange replaces the database by a loaded image, after its incarnation has ended.
func (r *Region) exchange(ctx context.Context, db *pgserver.Server, member *cluster.Member, ready *replacement) error {
	defer ready.release()
	r.mu.Update(func() {
		r.main.BeginSeeding()
		r.health.Clear(health.OutOfService)
	})
	if err := database.SpareLocal(ctx, db, r.cfg.DataDir, r.log); err != nil {
		return err
	}
	if err := r.seeder(db, member).Place(ctx, ready.image); err != nil {
		return err
	}
	r.metrics.healed.Inc()
	for _, s := range r.shards.All() {
		s.Stops().EndHalt(replaystop.EndedByImage, ready.image.From)
	}
	bases, err := ready.image.LogBases()
	if err != nil {
		return err
	}
	return r.shards.RestartAll(ctx, member, bases)
}

// AskSeeding replaces this database by an image, whether or not replay has stopped.
func (r *Region) AskSeeding() (string, error) {
	if !r.cfg.Own().HasDatabase() {
		return "", fmt.Errorf("region %s is a %s: it has no database to replace", r.cfg.Region, r.cfg.Own().Kind)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, led := range r.shards.Running() {
		if led.FenceOpen() || !led.Proposing().IsZero() {
			return "", fmt.Errorf("this region leads shard %s: transfer its leadership first, with paxosctl leader transfer --shard %[1]s --to REGION", led.Name())
		}
	}
	if r.main.Session() == nil {
		return "", errors.New("the sidecar is not connected to PostgreSQL: repeat the command once paxosctl status shows STATE following")
	}
	r.database.seedAsked, r.database.seedFailed = true, ""
	return "loading an image of another region; it replaces the database when it is complete, and reads go on until then", nil
}

// cannotSeed says why this region stays without a working database. text is empty if the region has one, or has
// not tried yet. The caller holds mu.
func (r *Region) cannotSeed() (text, fix string) {
	switch {
	case r.shards.AnyStopped() && r.database.seedFailed != "":
		return fmt.Sprintf("this region cannot be re-seeded (%s): %s", r.database.seedFailed, seeding.WayOutOf(r.seeding.ServerTooOld())), "paxosctl replay list"
	case r.seeding.Problem() != "":
		return "this region cannot be re-seeded yet", health.ShowLog // the reason is a fault of its own
	}
	return "", ""
}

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
		return c.exporter.FromLeader(ctx)
	case lowLevel != 0:
		return nil, errors.New("this region gives no copy, because " + unfitForLevel)
	case settled:
		return c.exporter.FromFollower(ctx)
	}
	return nil, errors.New("this region's database is changing roles: try again")
}

// newExporter returns the connection's exporter of images. It needs the connection's databases, and main's session.
func (c *connection) newExporter() *export.Exporter {
	r := c.region
	return export.New(export.Config{
		Region: c.cfg, Incarnation: r.database.incarnation, Monitor: c.mu, Ledger: c.ledger, Shards: c.shards, Session: c.session,
		Server: c.server, Databases: c.databases, CPUs: r.cpus, Health: r.health, Logger: c.log, Explain: r.explain,
	})
}
