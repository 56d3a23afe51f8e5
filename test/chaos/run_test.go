package chaos

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/test/cluster"
	"quorate/test/packets"
)

// run is one shard of a cluster, with its workloads.
type run struct {
	*cluster.Cluster
	*journal
	shard  string // and the schema of its tables
	works  []workload
	stamps *stamps // the first of them
	shards []*run  // all of the cluster, main first

	locking atomic.Bool // a moment is being taken: clients begin nothing

	// Guarded by mu of the journal.
	hint    string // where a client was acknowledged last
	lastAck time.Time
	longest time.Duration // between two acknowledgements
}

// journal is what the shards of a cluster have in common.
type journal struct {
	t     testing.TB
	begun time.Time

	features features
	further  bool          // the workloads play in homeDatabase
	brief    bool          // brief is true if the run is one short round, as those of CI are.
	rest     time.Duration // of each client between two transactions
	checked  cluster.State // of all regions at the last check; nil: they differ

	disks   *disks            // nil: none fails
	logDirs map[string]string // by region, of the other logs that have disks of their own

	subscriber *cluster.Subscriber // nil: none
	network    *packets.Network    // nil: relays join the regions

	values atomic.Int64 // every value written is another one

	members members
	copies  copies

	rounds    int // that have begun
	survivors survivors

	interrupted atomic.Int64 // see lastInterruption

	clusterID      string       // at the last check
	adoptedInRound bool         // that check has found a new id
	fixed          atomic.Int64 // the time of the run at which the operator last worked on a fix
	warnedOfVoid   atomic.Bool  // in this round the operator has accepted that the adopted database may have void commits

	// calm is held for reading by each fault, and for writing by what needs that no other begins or ends. The faults
	// of time and space let go of it meanwhile, and hold lasting instead, which is taken first.
	calm, lasting sync.RWMutex

	combining atomic.Bool            // a combined fault is in progress
	reserved  atomic.Pointer[string] // the region in which only that fault reads through the gateway

	mu         sync.Mutex
	violations []string
	notes      []string
	counts     map[string]int // numbers of injected faults and of checks
	faults     map[string]int // injected, by kind
	recovered  []time.Duration
	lingering  []func(context.Context) error // see linger
}

func newRun(t testing.TB, c *cluster.Cluster) *run {
	r := &run{Cluster: c, shard: mainShard, journal: &journal{t: t, begun: time.Now(), counts: map[string]int{}, faults: map[string]int{}}}
	r.shards, r.stamps = []*run{r}, newStamps(r)
	return r
}

// tables returns the URL to the shard's tables in a region.
func (r *run) tables(region string) string {
	return r.DSN(region) + "?sslmode=disable&search_path=" + r.schema()
}

// gateway returns the URL to the shard's tables through a port of a region's gateway.
func (r *run) gateway(region, port, level string) string {
	dsn, more := r.GatewayAt(region, port, level), "?"
	if strings.Contains(dsn, "?") {
		more = "&"
	}
	return dsn + more + "search_path=" + r.schema()
}

func (r *run) leading() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.hint
}

// pauseTold is from when on a pause of all writes is worth a note.
const pauseTold = 4 * time.Second

// leads takes in that a client was acknowledged in a region.
func (r *run) leads(region string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	if pause := now.Sub(r.lastAck); !r.lastAck.IsZero() {
		r.longest = max(r.longest, pause)
		if pause > pauseTold {
			r.tell("%s: no write had been acknowledged for %v, until now in %s", r.shard, pause.Round(time.Millisecond), region)
		}
	}
	r.hint, r.lastAck = region, now
	r.counts["acknowledged"]++
}

// nowLeads takes in that a region is said to lead.
func (r *run) nowLeads(region string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.hint = region
}

func (r *run) notLeading(region string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.hint == region {
		r.hint = ""
	}
}

func (r *run) lastAcknowledged() time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.lastAck
}

func (r *run) at() time.Duration { return time.Since(r.begun).Round(time.Millisecond) }

// noteInterruption takes in that a fault has cancelled or terminated sessions of clients until now. A COMMIT that
// is interrupted shows its rows at once, even through a gateway.
func (r *run) noteInterruption() { r.interrupted.Store(int64(time.Since(r.begun) + time.Second)) }

// lastInterruption returns the time of the run after which no COMMIT was interrupted by a fault.
func (r *run) lastInterruption() time.Duration { return time.Duration(r.interrupted.Load()) }

// violationsMax limits how many violations a run reports: the first ones say enough.
const violationsMax = 20

// violate notes a broken promise, unless the operator has given it up by adopting a database with void commits.
func (r *run) violate(format string, args ...any) {
	if !r.warnedOfVoid.Load() {
		r.fail(format, args...)
		return
	}
	r.note("excused by the plan's warning: "+format, args...)
	r.count(excusedFindings, 1)
}

const excusedFindings = "findings excused by a plan's warning"

// excused reports whether violate has excused anything. The workloads' records are then of no further use.
func (r *run) excused() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.counts[excusedFindings] > 0
}

// fail notes a broken promise that no operator has given up.
func (r *run) fail(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.counts["violations"]++
	if len(r.violations) < violationsMax {
		r.violations = append(r.violations, fmt.Sprintf("%8v  ", r.at())+fmt.Sprintf(format, args...))
	}
}

// note logs an event, for readers of a failed run's log.
func (r *run) note(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.tell(format, args...)
}

// tell is note for who holds mu.
func (r *run) tell(format string, args ...any) {
	r.notes = append(r.notes, fmt.Sprintf("%8v  %s  ", r.at(), time.Now().UTC().Format("15:04:05.000"))+fmt.Sprintf(format, args...))
}

func (r *run) count(what string, n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.counts[what] += n
}

// report prints a summary of the run, and fails the test if a promise was broken.
func (r *run) report() {
	r.t.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.Cluster != nil { // its directory is kept if the test fails
		timeline := strings.Join(slices.Concat(r.notes, []string{""}, r.violations), "\n") + "\n"
		if err := os.WriteFile(filepath.Join(r.Dir, "timeline.log"), []byte(timeline), 0o644); err != nil {
			r.t.Error(err)
		}
	}
	if len(r.violations) > 0 || *verbose {
		r.t.Logf("what happened:\n%s", strings.Join(r.notes, "\n"))
	}
	if len(r.violations) > 0 {
		r.t.Errorf("%d promises broken:\n%s", r.counts["violations"], strings.Join(r.violations, "\n"))
	}
	var faults []string
	total := 0
	for _, kind := range slices.Sorted(maps.Keys(r.faults)) {
		faults = append(faults, fmt.Sprintf("%s %d", kind, r.faults[kind]))
		total += r.faults[kind]
	}
	var counts []string
	for _, what := range slices.Sorted(maps.Keys(r.counts)) {
		counts = append(counts, fmt.Sprintf("%s %d", what, r.counts[what]))
	}
	slices.Sort(r.recovered)
	recovery := ""
	if n := len(r.recovered); n > 0 {
		recovery = fmt.Sprintf("; writable after the last mending within %v, median %v", r.recovered[n-1].Round(time.Millisecond), r.recovered[n/2].Round(time.Millisecond))
	}
	r.t.Logf("%d faults: %s", total, strings.Join(faults, ", "))
	var pauses []string
	for _, s := range r.shards {
		pauses = append(pauses, fmt.Sprintf("%s %v", s.shard, s.longest.Round(time.Millisecond)))
	}
	r.t.Logf("transactions: %s; longest pause: %s%s", strings.Join(counts, ", "), strings.Join(pauses, ", "), recovery)
}

// workload is a kind of client, with its record of outcomes.
type workload interface {
	// schema returns the statements that make its tables.
	schema() []string
	// clients returns how many clients step.
	clients() int
	// step does one transaction.
	step(ctx context.Context, c *client)
	// check compares a database's content with the record.
	check(ctx context.Context, r *run, conn *pgx.Conn) error
	// reset forgets, and returns the statements that empty its tables.
	reset() []string
}

// throughGateways is a workload that also has clients of the gateways, and one that commits early.
type throughGateways interface{ gatewayClients() int }

// watcher is a workload with further sessions in each region's gateway. watch is one session.
type watcher interface {
	watch(ctx context.Context, region string, rng *rand.Rand)
}

// schemaOf returns the statements that make a workload's objects in the cluster. Some workloads have objects
// that the subscriber must not have.
func schemaOf(w workload) []string {
	if w, ok := w.(interface{ unpublished() []string }); ok {
		return slices.Concat(w.unpublished(), w.(workload).schema())
	}
	return w.schema()
}

// workloads returns those of a shard for the run's features, in the order of their checks.
func workloads(r *run) []workload {
	all := []workload{r.stamps, newBank(r), newLists(r), newRegisters(r)}
	const everyShard, mainOnly = false, true
	for _, w := range []struct {
		feature  feature
		mainOnly bool
		make     func() workload
	}{
		{withSequences, everyShard, func() workload { return newTickets(r) }},
		{withOutcomes, everyShard, func() workload { return newReceipts(r) }},
		{withReads, everyShard, func() workload { return newLevels(r) }},
		{withReads, everyShard, func() workload { return lostCommits{r} }},
		{withRoles, everyShard, func() workload { return newRoles(r) }},
		{withListeners, everyShard, func() workload { return &listeners{run: r} }},
		{withKeptSessions, everyShard, func() workload { return newKeptSessions(r) }},
		{withFeed, everyShard, func() workload { return newFeed(r) }},
		{withFragments, mainOnly, func() workload { return newLarge(r) }},
		{withShapes, mainOnly, func() workload { return newShapes(r) }},
		{withPgbench, mainOnly, func() workload { return newTPCB(r) }},
		{withOwners, mainOnly, func() workload { return &owners{run: r} }},
		{withDDL, mainOnly, func() workload { return &ddl{run: r} }},
		{withLargeObjects, mainOnly, func() workload { return &largeObjects{run: r} }},
		{withUpkeep, mainOnly, func() workload { return upkeep{} }},
		{withAwkward, mainOnly, func() workload { return awkwardRows{r} }},
		{withSmallDisks, mainOnly, func() workload { return filler{} }},
		{withDatabases, mainOnly, func() workload { return newFurtherRows(r) }},
		{withDatabaseCommands, mainOnly, func() workload { return &databaseCommands{run: r} }},
		{withBackups, everyShard, func() workload { return &moments{run: r} }},
	} {
		if r.features.has(w.feature) && (!w.mainOnly || r.shard == mainShard) {
			all = append(all, w.make())
		}
	}
	if r.features.hasTenants() && r.shard == mainShard {
		w := newTenants(r)
		all = append(all, w, buyers{w.family})
	} else if r.features.hasTenants() {
		all = append(all, purchases{r, workloadOf[*tenants](r.shards[0])})
	}
	if r.network != nil && r.shard == mainShard {
		all = append(all, newFiles())
	}
	return all
}

// load runs the clients of workloads, and readers in all regions, until stop is called.
type load struct {
	cancel  context.CancelFunc
	waiting sync.WaitGroup
}

func (r *run) start(seed uint64) *load {
	ctx, cancel := context.WithCancel(context.Background())
	l := &load{cancel: cancel}
	for i, s := range r.shards {
		s.join(ctx, l, seed+uint64(i), s.works)
		for _, region := range r.Names {
			l.waiting.Go(func() { s.readAll(ctx, region) })
		}
		if r.commitsEarly() {
			s.joinEarly(ctx, l, seed+uint64(i))
		}
	}
	if r.features.has(withTemporaryTables) {
		for _, region := range r.Names {
			l.waiting.Go(func() { r.keepTemporaryTable(ctx, region) })
		}
	}
	return l
}

// commitsEarly reports whether this round has early commits. In the other rounds the gateways hold no answers.
func (r *run) commitsEarly() bool { return r.features.has(withEarlyCommits) && r.rounds%2 == 1 }

// join starts the clients of some workloads of one shard.
func (r *run) join(ctx context.Context, l *load, seed uint64, works []workload) {
	r.mu.Lock()
	r.lastAck = time.Now() // the checks since the last round are no pause of the cluster
	r.mu.Unlock()
	id := 0
	nextRNG := func() *rand.Rand { id++; return rand.New(rand.NewPCG(seed, uint64(id))) }
	share := func(clients int) int { return (clients + len(r.shards) - 1) / len(r.shards) }
	for _, w := range works {
		for range share(w.clients()) {
			rng := nextRNG()
			l.run(ctx, w, &client{run: r, id: id, rng: rng, region: r.Names[id%len(r.Names)], loose: true})
		}
		if through, ok := w.(throughGateways); ok {
			for range share(through.gatewayClients()) {
				rng := nextRNG()
				l.run(ctx, w, &client{run: r, id: id, rng: rng, gateway: true})
			}
		}
	}
	for _, w := range works {
		if w, ok := w.(*keptSessions); ok {
			for _, member := range r.Gateways {
				rng := nextRNG()
				l.waiting.Go(func() { w.watch(ctx, member, rng) })
			}
		}
	}
	for i, region := range r.Names {
		for _, w := range works {
			switch w := w.(type) {
			case *levels:
				l.waiting.Go(func() { w.through(ctx, region, -1-i) })
			case watcher:
				rng := nextRNG()
				l.waiting.Go(func() {
					for ; ctx.Err() == nil; sleep(ctx, 200*time.Millisecond) {
						if !r.isReserved(region) {
							w.watch(ctx, region, rng)
						}
					}
				})
			}
		}
	}
}

// isReserved reports whether only a combined fault may read through a region's gateway.
func (r *run) isReserved(region string) bool {
	reserved := r.reserved.Load()
	return reserved != nil && *reserved == region
}

// run has a client step until ctx ends.
func (l *load) run(ctx context.Context, w workload, c *client) {
	l.waiting.Go(func() {
		defer func() {
			if c.conn != nil {
				c.drop()
			}
		}()
		for ctx.Err() == nil {
			w.step(ctx, c)
			if c.run.rest > 0 {
				sleep(ctx, c.run.rest)
			}
		}
	})
}

func (l *load) stop() {
	l.cancel()
	l.waiting.Wait()
}

// reader is a workload that can be looked at in any region at any time.
type reader interface {
	// open starts the record of one session.
	open(region string) any
	// read looks once; an error is the connection's.
	read(ctx context.Context, conn *pgx.Conn, session any) error
	// close ends the session.
	close(session any)
}

// readAll looks at a region as clients of its server do.
func (r *run) readAll(ctx context.Context, region string) {
	for ctx.Err() == nil {
		conn, err := connect(ctx, r.tables(region), nil)
		if err != nil {
			sleep(ctx, 100*time.Millisecond)
			continue
		}
		sessions := map[reader]any{}
		for _, w := range r.works {
			if rd, ok := w.(reader); ok {
				sessions[rd] = rd.open(region)
			}
		}
		for err == nil && ctx.Err() == nil {
			for rd, session := range sessions {
				opCtx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
				err = rd.read(opCtx, conn, session)
				cancel()
				if err != nil {
					break
				}
				r.count("reads", 1)
			}
			sleep(ctx, 60*time.Millisecond)
		}
		for rd, session := range sessions {
			rd.close(session)
		}
		closing, cancel := context.WithTimeout(context.Background(), time.Second)
		conn.Close(closing)
		cancel()
	}
}
