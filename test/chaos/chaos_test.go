package chaos

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/awkward"
	"quorate/test/cluster"
	"quorate/test/eventually"
)

var (
	seed      = flag.Uint64("chaos.seed", 0, "draw the features and the faults from this seed; 0 takes the fixed ones of the suite")
	seeds     = flag.Uint64("chaos.seeds", 1, "with -chaos.seed: play so many seeds, from that one on")
	duration  = flag.Duration("chaos.duration", 0, "begin rounds of each seed for so long; 0: one short round, or a minute with -chaos.release; with -chaos.mutants: of the runs without a mutant")
	only      = flag.String("chaos.only", "", "all kinds of faults whose name contains one of these words, separated by commas, instead of the seed's half")
	wan       = flag.String("chaos.wan", "none", "delay between the regions: none or global")
	quorate   = flag.String("chaos.quorate", "", "run this daemon instead of the one that is shipped")
	withDisks = flag.Bool("chaos.disks", false, "disks that fail, too, where there are five regions; needs root and /dev/fuse")
	verbose   = flag.Bool("chaos.verbose", false, "tell what happened, also if all was well")
	keep      = flag.Bool("chaos.keep", false, "keep the logs of a run that was good, too; with -chaos.mutants: those of a run that notices a mutant")
)

// TestFixedSeedsCoverTheFeatures and TestFixedSeedsKillALeader say what the fixed seeds must have.
var (
	// shortGames are played without flags. They name their features, so that a new one does not make them longer.
	shortGames = []game{
		{seed: 449512, short: true, features: features{withFiveRegions, withEarlyCommits, withSequences, withOutcomes, withFragments, withShapes, withPgbench,
			withLargeObjects, withListeners, withSubscriber, withAwkward, withKeptSessions}},
		{seed: 5022077, short: true, features: features{withShards, withEarlyCommits, withReads, withSequences, withOutcomes, withFragments, withSubscriber, withBackups, withTenants}},
	}
	// releaseSeeds draw their features.
	releaseSeeds = []uint64{449512, 5022077, 11731544, 207, 398}
)

const (
	roundLength      = 18 * time.Second
	shortRoundLength = 12 * time.Second
)

// options configure a cluster that soon reaches its limits: small fragments, and small
// files of the log, which is truncated within a round.
func options() cluster.Options {
	return cluster.Options{
		WAN: *wan, Quorate: *quorate,
		Settings: map[string]string{
			"capture.fragment_bytes_max": fragmentsBytes,
			"log.segment_bytes":          "1MiB", "log.keep_bytes": "4MiB", "log.max_bytes": "64MiB",
			"peer_compression": "on",
		},
	}
}

// game is what one run plays.
type game struct {
	seed     uint64
	features features
	further  bool          // the workloads play in a further database
	duration time.Duration // for which it begins rounds

	short   bool // it leaves out the kinds of faults that can take minutes: safeguardKinds, and those with wider targets
	packets bool // its links carry packets, and its faults are packetKinds
	spoils  bool // it ends with corruptions that the checks must notice
}

// TestChaos is the suite: a seed decides which features are used, and which faults come. It ends at the first
// seed that fails.
func TestChaos(t *testing.T) {
	t.Parallel()
	postgrestest.SkipIfShort(t)
	for i, g := range chosenGames(t) {
		if len(kindsOf(g.seed, g.features, *only)) == 0 {
			t.Fatalf("with the features %v, no kind of fault has %q in its name", g.features, *only)
		}
		g.spoils = i == 0
		if begun := time.Now(); !t.Run(fmt.Sprint("seed_", g.seed), g.play) && !*keep {
			reportShortest(t, g, time.Since(begun))
			return
		}
	}
}

// chosenGames returns the games that the flags ask for.
func chosenGames(t *testing.T) (games []game) {
	length := shortRoundLength
	if *release {
		length = time.Minute
	}
	switch {
	case *seed != 0:
		for n := range *seeds {
			games = append(games, game{seed: *seed + n})
		}
	case *release:
		for _, s := range releaseSeeds {
			games = append(games, game{seed: s})
		}
	default:
		games = slices.Clone(shortGames)
	}
	for i := range games {
		g := &games[i]
		g.duration = cmp.Or(*duration, length)
		if g.features == nil || *chosenFeatures != "" {
			var err error
			if g.features, err = featuresOf(g.seed, *chosenFeatures); err != nil {
				t.Fatal(err)
			}
			g.chooseDatabase()
		}
	}
	return games
}

// play has a cluster under the game's faults.
func (g game) play(t *testing.T) {
	t.Logf("seed %d, database %s, features %v", g.seed, g.database(), g.features)
	defer t.Logf("seed %d: %s", g.seed, g.command())
	var dir string
	t.Cleanup(func() { // after the cluster is down
		if left := processesIn(dir); len(left) > 0 {
			t.Errorf("left running after the end: %v", left)
		}
	})
	r := g.start(t)
	dir = r.Dir
	defer r.report()
	r.prepare()
	rng, drawn := rand.New(rand.NewPCG(g.seed, 0)), g.kinds(*only)
	for last := false; !last; {
		p := draw(rng, min(roundLength, max(g.duration, shortRoundLength)), drawn)
		r.note("round %d:%v", r.rounds+1, p)
		kept := r.round(rng.Uint64(), p)
		if kept && r.excused() {
			t.Logf("the run ends after round %d: the database that the operator has chosen had void commits, as the plan had warned", r.rounds)
			return
		}
		if last = time.Since(r.begun) >= g.duration; kept && last {
			kept = r.finish(t.Context(), rng)
		}
		if !kept || !r.resetAll(t.Context()) {
			t.Logf("round %d of seed %d failed; its plan:%v", r.rounds, g.seed, p)
			return
		}
	}
	if g.spoils {
		if err := r.canTell(t.Context()); err != nil {
			t.Error(err)
		}
	}
	if *keep {
		t.Errorf("logs are kept as asked for")
	}
}

// start starts the cluster that the game's features need.
func (g game) start(t *testing.T) *run {
	o := options()
	o.Regions, o.Feed = g.features.regions(), g.features.has(withFeed)
	if g.features.has(withKeptSessions) {
		o.Regions++
		o.Gateways = []string{fmt.Sprint("r", o.Regions)}
	}
	if g.features.has(withBackups) {
		o.Backup, o.Settings["backup.image_every"] = true, imageEvery.String()
		o.Settings["backup.store"] = flakyStore(t, g.seed)
	}
	if g.features.has(withComparison) {
		o.Settings["verify.every"] = "5s"
	}
	if *withPoints {
		if o.Quorate == "" {
			o.Quorate = mutations(t).BuildSidecar()
		}
		o.PostgresBin = buildServers(t)
	}
	var failing *disks
	if g.features.hasFailingDisks() {
		failing = mountDisks(t)
		failing.settings(o.Settings)
	}
	var logDirs map[string]string
	if g.features.has(withSmallDisks) {
		logDirs = mountLogDisks(t, g.features.regions(), o.Settings)
		o.AllowStops = true // see checkStops
	}
	if g.packets {
		delete(o.Settings, "capture.fragment_bytes_max") // large entries are what holds up a narrow link
	}
	r := startUnderFaults(t, o)
	if g.packets {
		r.joinPackets(t, g.seed)
	}
	if r.further = g.further; g.further {
		r.Cluster = r.InFurther(homeDatabase)
	}
	r.features, r.brief, r.disks, r.logDirs = g.features, g.duration <= shortRoundLength, failing, logDirs
	if g.features.has(withSmallDisks) {
		r.moveToOwnDisks(t)
	}
	return r
}

// prepare makes the shards, the workloads' tables, the subscriber and the first image.
func (r *run) prepare() {
	if r.features.has(withMembers) {
		r.adopt()
	}
	r.works = workloads(r)
	r.Exec(r.Leader(), safeguardTables...)
	if r.features.has(withShards) {
		r.split(*shards)
	}
	if r.features.has(withManyRoles) {
		r.Exec(r.Leader(), manyRoles)
	}
	if r.features.has(withAwkward) {
		r.loadAwkward()
	}
	if r.features.has(withDatabases) {
		r.createFurther()
	}
	r.createTables()
	if r.features.has(withSubscriber) {
		r.subscriber = r.subscribe()
	}
	r.AwaitEqual()
	if r.features.has(withBackups) {
		r.Backup(true)
	}
}

// createTables creates the objects of the workloads, while the shards are still folded.
func (r *run) createTables() {
	for _, s := range r.shards {
		statements := []string{"SET search_path = " + s.schema()}
		for _, w := range s.works {
			statements = append(statements, schemaOf(w)...)
		}
		r.Exec(r.Leader(), statements...)
	}
	if r.features.hasTenants() {
		workloadOf[*tenants](r).settle()
	}
}

// finish checks the backups, before the last round's rows are deleted. It reports whether all
// promises were kept.
func (r *run) finish(ctx context.Context, rng *rand.Rand) bool {
	if r.features.has(withAwkward) {
		r.Exec(r.Leader(), "SET search_path = grown", awkward.Upkeep)
		r.AwaitEqual()
		if r.features.has(withBackups) { // for the restore
			r.checked = r.checkEverything(ctx)
		}
	}
	if r.features.has(withBackups) && r.checked != nil {
		r.restoreEverything(ctx, r.checked)
		r.restoreMoments(rng)
	}
	return r.broken() == 0
}

// round runs a plan under load, and reports whether all promises were kept.
func (r *run) round(seed uint64, p plan) bool {
	return r.roundWith(seed, func(ctx context.Context, begun time.Time) bool {
		return r.inflictAll(ctx, p, r.awaitKeptSessions(ctx, p, begun))
	})
}

// roundWith is round for faults that follow no plan. inflict reports whether they came about.
func (r *run) roundWith(seed uint64, inflict func(ctx context.Context, begun time.Time) bool) bool {
	if err := r.eventually(context.Background(), *within, r.spread); err != nil {
		r.violate("the shards cannot be led where they belong: %v", err)
		return false
	}
	begun := time.Now()
	r.rounds++
	r.warnedOfVoid.Store(false)
	l := r.start(seed)
	stopped := false
	defer func() {
		if !stopped {
			l.stop()
		}
	}()
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Minute)
	defer cancel()
	if !inflict(ctx, begun) || !r.comeBack(ctx) {
		return false
	}
	sleep(ctx, time.Second)
	l.stop()
	stopped = true
	r.note("the clients have ended")
	return r.endLingering(ctx) && r.makeUp(ctx, ^seed) && r.check(ctx) || r.excused() && r.broken() == 0
}

// noFault begins the report of a round in which no fault came about.
const noFault = "no fault came about"

// inflictAll does the faults of a plan, each at its time, and reports whether any came about.
// A round without a fault has shown nothing, and fails.
func (r *run) inflictAll(ctx context.Context, p plan, begun time.Time) bool {
	var playing sync.WaitGroup
	errs := make([]error, len(p))
	for i, f := range p {
		sleep(ctx, time.Until(begun.Add(f.at)))
		playing.Go(func() { errs[i] = r.inflict(ctx, f) })
	}
	playing.Wait()
	if slices.Contains(errs, nil) {
		return true
	}
	r.violate("%s in round %d: %v", noFault, r.rounds, errors.Join(errs...))
	return false
}

// inflict does one fault of a plan. It returns an error if the fault did not come about.
func (r *run) inflict(ctx context.Context, f fault) error {
	var k kind
	for _, k = range withWiderTargets(slices.Concat(kinds, safeguardKinds, shardKinds, memberKinds, pointKinds(r.features), clockKinds, diskKinds, gatewayKinds, spaceKinds, packetKinds)) {
		if k.name == f.kind {
			break
		}
	}
	turn, beside := r.calm.RLocker(), r.lasting.RLocker()
	if k.comesAlone() {
		turn, beside = &r.calm, &r.lasting
	}
	if k.lasts() {
		beside.Lock()
		defer beside.Unlock()
	}
	turn.Lock()
	defer turn.Unlock()
	begun := time.Now()
	mend, err := k.inject(ctx, r, f)
	if err != nil {
		err = fmt.Errorf("%s (%s) did not come about: %w", f.kind, f.role, err)
		r.note("%v", err)
	} else {
		r.note("%s (%s)", f.kind, f.role)
		r.mu.Lock()
		r.faults[f.kind]++
		r.mu.Unlock()
	}
	if mend == nil {
		return err
	}
	if err == nil && k.lasts() {
		turn.Unlock()
		r.trySpare(ctx, f.kind)
		turn.Lock()
	}
	sleep(ctx, f.hold-time.Since(begun))
	mendCtx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if err := mend(mendCtx); err != nil {
		r.note("%s (%s) is not mended yet: %v", f.kind, f.role, err)
	} else {
		r.note("%s (%s) is over", f.kind, f.role)
	}
	return err
}

func (r *run) states(ctx context.Context) string {
	var states []string
	for _, s := range r.Status(ctx).Regions {
		states = append(states, fmt.Sprintf("%s is %s (%s), chosen %d, applied %d, %s", s.Region, s.State, s.Role, s.Chosen, s.Applied, s.Health))
	}
	return strings.Join(states, "; ")
}

// check checks all promises when nothing changes any more.
func (r *run) check(ctx context.Context) bool {
	before := r.broken()
	// No client is left that could still commit, in any server.
	if err := r.eventually(ctx, *within, r.gone); err != nil {
		r.violate("%v", err)
		return false
	}
	if err := r.eventually(ctx, *within, r.equal); err != nil {
		r.fail("the regions are not equal %v after the faults: %v; %s", *within, err, r.states(ctx))
		return false
	}
	if err := r.noteClusterID(ctx); err != nil {
		r.fail("cannot read the cluster's id: %v", err)
		return false
	}
	if r.adoptedInRound {
		r.followAdoption(ctx)
	}
	r.checked = r.checkEverything(ctx)
	for _, s := range r.shards {
		conn, err := connect(ctx, s.tables(r.Names[0]), nil)
		if err == nil {
			for _, w := range s.works {
				err = errors.Join(err, w.check(ctx, r, conn))
			}
			conn.Close(ctx)
		}
		if err != nil {
			r.violate("%s: check: %v", s.shard, err)
		}
	}
	r.checkGatewayMembers(ctx)
	r.checkSubscriber(ctx)
	r.checkCopies(ctx)
	r.checkAlarms()
	if r.features.has(withSmallDisks) {
		if err := r.eventually(ctx, *within, r.well); err != nil {
			r.violate("the cluster is not whole %v after the faults: %v", *within, err)
		}
	}
	err := r.eventually(ctx, time.Minute, r.normal)
	if errors.Is(err, errLogKept) && r.eventually(ctx, *within, r.pushLog) == nil {
		err = r.eventually(ctx, time.Minute, r.normal)
	}
	if err != nil {
		r.violate("%v", err)
	}
	return r.broken() == before
}

// resetAll prepares all shards for the next round, and reports whether they took the writes.
func (r *run) resetAll(ctx context.Context) bool {
	before := r.broken()
	for _, s := range r.shards {
		if err := r.eventually(ctx, *within, s.reset); err != nil {
			r.violate("%s: not writable after the checks: %v", s.shard, err)
		}
	}
	return r.broken() == before
}

// reset deletes the rows that were checked, in the region that takes writes.
func (r *run) reset(ctx context.Context) error {
	lead, err := ask[string](r, r.Names[0], `SELECT coalesce(leader, '') FROM quorate.shards WHERE shard = $1`, r.shard)
	if err != nil {
		return err
	}
	if lead == "" {
		return errors.New("no region takes writes")
	}
	conn, err := connect(ctx, r.tables(lead), nil)
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	// At once: regions that follow are read again before they have it all.
	return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		for _, w := range r.works {
			for _, sql := range w.reset() {
				if _, err := tx.Exec(ctx, sql); err != nil {
					return fmt.Errorf("%s: %w", sql, err)
				}
			}
		}
		return nil
	})
}

// gone wants no session to be left of clients that have ended.
func (r *run) gone(ctx context.Context) error {
	for _, region := range r.Names {
		var n int
		if err := r.maintenance(ctx, region, `SELECT count(*) FROM pg_stat_activity WHERE application_name = '`+applicationName+`'`, &n); err != nil {
			return fmt.Errorf("%s: %w", region, err)
		} else if n > 0 {
			return fmt.Errorf("%d sessions of clients that have gone are left in %s", n, region)
		}
	}
	return nil
}

func (r *run) broken() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.counts["violations"]
}

// eventually calls f until it succeeds. If it does not in time, it returns the last
// error, but not that of an interrupted call if there was an earlier one.
func (r *run) eventually(ctx context.Context, within time.Duration, f func(context.Context) error) error {
	const pause = 50 * time.Millisecond
	return eventually.Poll(ctx, within, eventually.Pause{Min: pause, Max: pause}, func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
		defer cancel()
		return f(ctx)
	})
}

// databases returns the status of the regions that have a database.
func (r *run) databases(ctx context.Context) []sandbox.RegionStatus {
	return slices.DeleteFunc(r.Status(ctx).Regions, func(s sandbox.RegionStatus) bool { return s.Kind == sandbox.KindGateway })
}

// well checks that all regions are healthy, and follow or lead.
func (r *run) well(ctx context.Context) error { return r.wellAt(ctx, 0) }

// wellAt also checks that they have applied a slot.
func (r *run) wellAt(ctx context.Context, slot uint64) error {
	for _, s := range r.databases(ctx) {
		if s.Applied < slot || !s.Healthy || s.State != "following" && s.State != "leading" {
			return fmt.Errorf("%s is %s at slot %d: %s", s.Region, s.State, s.Applied, s.Health)
		}
	}
	return nil
}

// equal checks that all regions have applied everything and hold the same rows.
func (r *run) equal(ctx context.Context) error {
	status := r.databases(ctx)
	var highest uint64
	for _, s := range status {
		highest = max(highest, s.Chosen)
	}
	for _, s := range status {
		if s.Applied < highest || s.State != "following" && s.State != "leading" {
			return fmt.Errorf("%s is %s at slot %d of %d: %s", s.Region, s.State, s.Applied, highest, s.Health)
		}
	}
	var first map[string]string
	for _, region := range r.Names {
		conn, err := pgx.Connect(ctx, r.DSN(region))
		if err != nil {
			return err
		}
		content, err := cluster.Content(ctx, conn)
		conn.Close(ctx)
		if err != nil {
			return fmt.Errorf("%s: %w", region, err)
		}
		if first == nil {
			first = content
			continue
		}
		if len(content) != len(first) {
			return fmt.Errorf("%s has %d tables, %s has %d", r.Names[0], len(first), region, len(content))
		}
		for table, want := range first {
			if content[table] != want {
				return fmt.Errorf("%s: %s has %s, %s has %s", table, r.Names[0], want, region, content[table])
			}
		}
	}
	return nil
}

// What use of disk is normal a while after the load.
const (
	normalLogBytes = 24 << 20 // log.keep_bytes, files that are prepared, and some that are about to go
	normalWALBytes = 64 << 20 // the WAL that a slot retains
)

// normal checks that the faults have left no process, slot, database, log or WAL
// behind.
func (r *run) normal(ctx context.Context) error {
	var errs []error
	replicated := 1
	if r.further {
		replicated++
	}
	if r.features.has(withDatabases) {
		replicated += len(furtherDatabases)
	}
	for _, region := range r.Names {
		var slots, idle int
		var databases []string
		var retained int64
		err := r.maintenance(ctx, region, `SELECT count(*), count(*) FILTER (WHERE NOT active), coalesce(max(pg_wal_lsn_diff(pg_current_wal_lsn(), restart_lsn)), 0)::bigint,
			ARRAY(SELECT datname::text FROM pg_database WHERE NOT datistemplate) FROM pg_replication_slots`, &slots, &idle, &retained, &databases)
		if err != nil {
			return fmt.Errorf("%s: %w", region, err)
		}
		if slots != replicated || idle != 0 || len(databases) != replicated+1 {
			errs = append(errs, fmt.Errorf("%s has %d replication slots, %d of them idle, and the databases %q", region, slots, idle, databases))
		}
		if retained > normalWALBytes {
			errs = append(errs, fmt.Errorf("a replication slot of %s retains %d bytes of WAL", region, retained))
		}
	}
	for _, region := range r.sidecars() {
		if n := bytesIn(r.logDir(region)); n > normalLogBytes {
			errs = append(errs, fmt.Errorf("the log of %s takes %d bytes: %w", region, n, errLogKept))
		}
	}
	sidecars := 0
	for _, p := range processesIn(r.Dir) {
		switch name, _, _ := strings.Cut(p, " "); name {
		case "postgres":
		case "quorate":
			sidecars++
		default:
			errs = append(errs, fmt.Errorf("%s runs in a region", p))
		}
	}
	if sidecars != len(r.sidecars()) {
		errs = append(errs, fmt.Errorf("%d sidecars run: %v", sidecars, processesIn(r.Dir)))
	}
	return errors.Join(errs...)
}

var errLogKept = errors.New("its files are not removed")

// pushLog writes more than log.keep_bytes. A region that has caught up got its newest entries first,
// and keeps all files from theirs on until the log has grown past them.
func (r *run) pushLog(ctx context.Context) error {
	conn, err := connect(ctx, r.DSN(r.Leader()), nil)
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	_, err = conn.Exec(ctx, "SELECT pg_logical_emit_message(true, 'filler', repeat('x', 1 << 14)) FROM generate_series(1, 320)")
	return err
}

func bytesIn(dir string) (n int64) {
	filepath.Walk(dir, func(_ string, info os.FileInfo, err error) error {
		if err == nil && info.Mode().IsRegular() {
			n += info.Size()
		}
		return nil
	})
	return n
}

// processesIn returns the processes that work in a directory, as "name pid".
func processesIn(dir string) (found []string) {
	links, _ := filepath.Glob("/proc/[0-9]*/cwd")
	for _, link := range links {
		at, err := os.Readlink(link)
		if err != nil || dir == "" || !strings.HasPrefix(at, dir+"/") {
			continue
		}
		name, _ := os.ReadFile(filepath.Join(filepath.Dir(link), "comm"))
		found = append(found, strings.TrimSpace(string(name))+" "+filepath.Base(filepath.Dir(link)))
	}
	return found
}
