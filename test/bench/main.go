package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres"
	"quorate/sidecar/host/cputuning"
	"quorate/test/packets"
)

// plan is how long and how often things are measured.
type plan struct {
	short             bool
	latencyRounds     int
	latencySeconds    int
	loadRounds        int
	loadSeconds       int
	scaleTPCB         int
	clientsTPCB       []int // with several clients; none: not measured
	kills             int
	manyDatabases     int
	transfers         int
	availabilityLasts time.Duration
	repairMegabytes   []int
	repairRounds      int
	seedScale         int // of pgbench: 1 is about 16 MB
	seedRounds        int
	fenceScale        int
	shardScale        int
	memoryScale       int
	schemaRounds      int
	signUpRounds      int
	manyTenants       int
	probeFlushes      int
	probeRoundTrips   int
	scalingClients    []int

	backlogTransactions, backlogRows, backlogRounds int
	migrationRows, jobRows                          int

	latencyTurns, loadTurns, trafficTurns, fenceTurns schedule
	hotTurns, earlyTurns, pacedTurns, shardTurns      schedule
}

func planOf(short bool) plan {
	if short {
		return plan{short: true, latencyRounds: 2, latencySeconds: 2, loadRounds: 1, loadSeconds: 5, scaleTPCB: 1,
			kills: 3, manyDatabases: 8, transfers: 8, availabilityLasts: 15 * time.Second, repairMegabytes: []int{100}, repairRounds: 1, seedScale: 13, seedRounds: 1, fenceScale: 5, shardScale: 4, memoryScale: 20, schemaRounds: 3, signUpRounds: 5, manyTenants: 100,
			probeFlushes: 100, probeRoundTrips: 20, scalingClients: []int{1, 8, 64}, backlogTransactions: 80_000, backlogRows: 500_000, backlogRounds: 1, migrationRows: 300_000, jobRows: 150_000,
			latencyTurns: schedule{time.Second / 2, time.Second, 3}, loadTurns: schedule{time.Second, time.Second, 4},
			hotTurns: schedule{hotWarmUp, 1500 * time.Millisecond, 2}, earlyTurns: schedule{time.Second / 2, time.Second, 1}, pacedTurns: schedule{time.Second, 5 * time.Second, 1},
			shardTurns:   schedule{2 * time.Second, 3 * time.Second, 2},
			trafficTurns: schedule{time.Second / 2, 3 * time.Second, 1}, fenceTurns: schedule{time.Second / 2, 50 * time.Millisecond, 60}}
	}
	return plan{latencyRounds: 4, latencySeconds: 15, loadRounds: 4, loadSeconds: 10, scaleTPCB: 10, clientsTPCB: []int{1, 8, 32, 64},
		kills: 10, manyDatabases: 16, transfers: 20, availabilityLasts: 15 * time.Second, repairMegabytes: []int{200, 2000}, repairRounds: 3, seedScale: 67, seedRounds: 3, fenceScale: 20, shardScale: 10, memoryScale: 100, schemaRounds: 9, signUpRounds: 9, manyTenants: 300,
		probeFlushes: 300, probeRoundTrips: 100, scalingClients: []int{1, 8, 32, 64}, backlogTransactions: 200_000, backlogRows: 1_000_000, backlogRounds: 3, migrationRows: 5_000_000, jobRows: 6_000_000,
		latencyTurns: schedule{time.Second, 3 * time.Second, 16}, loadTurns: schedule{3 * time.Second, 2 * time.Second, 14},
		hotTurns: schedule{hotWarmUp, 4 * time.Second, 6}, earlyTurns: schedule{time.Second, 3 * time.Second, 6}, pacedTurns: schedule{time.Second, 30 * time.Second, 3},
		shardTurns:   schedule{3 * time.Second, 5 * time.Second, 5},
		trafficTurns: schedule{time.Second, 10 * time.Second, 1}, fenceTurns: schedule{2 * time.Second, 50 * time.Millisecond, 600}}
}

// shorten makes a short plan so brief that the usual parts together fit into four minutes.
func (p *plan) shorten() {
	const half = time.Second / 2
	p.kills, p.transfers = 1, 2
	p.latencyTurns, p.loadTurns, p.trafficTurns = schedule{half, half, 2}, schedule{half, half, 3}, schedule{half, time.Second, 1}
	p.hotTurns.warmUp, p.hotTurns.rounds = hotWarmUp/2, 1
	p.shardTurns = schedule{time.Second, 2 * time.Second, 1}
}

// bench is one run.
type bench struct {
	plan
	dir     string // everything of the run lies in it
	bin     string // holds the commands measured
	pgBin   string
	report  report
	plot    string // file to plot throughput into
	verbose bool
	only    *regexp.Regexp
	variant variant // of part against
}

func main() {
	if len(os.Args) > 3 && os.Args[1] == withDelayedFlushes {
		fmt.Fprintln(os.Stderr, "bench:", execWithDelayedFlushes(os.Args[2], os.Args[3:]))
		os.Exit(1)
	}
	cputuning.CoarseTimers(false) // as in a sandbox, for the peers' relays
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	begin := run
	if len(os.Args) == 5 && slices.Contains([]string{leastLeader, leastFollower, leastWatcher}, os.Args[1]) {
		begin = func(ctx context.Context) error { return runLeast(ctx, os.Args[1], os.Args[2], os.Args[3], os.Args[4]) }
	}
	if len(os.Args) == 4 && os.Args[1] == copyBytes {
		begin = func(ctx context.Context) error { return runCopy(ctx, os.Args[2], os.Args[3]) }
	}
	if err := begin(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) (err error) {
	short := os.Getenv("SHORT") == "1"
	usual := "^(local|wan|besideshard|cores|flexible|seed|fence|ddl)$"
	if short {
		usual = "^(local|wan|besideshard)$"
	}
	only := flag.String("only", usual, "run the parts whose name matches; also cores, flexible, seed, fence, ddl, distant, logical, least, shards, signups, manyshards, manyclients, memory, memorycap, traffic, hot, tpcc, bulk, large, sequences, restore, schema, tls, replay, catchup, orm, slowdisk, burst, sizing, migration, jobs, wanjobs, imports, gateway, member, slots, copy, failover, kept, idlesessions, manytables, databases, neighbours, near, network, tail, flush, transfer, availability, repair, backup, against, againstreplay")
	kills := flag.Int("kills", 0, "how often the leader is killed; 0: as planned")
	databases := flag.Int("databases", 0, "how many databases the cluster of part databases has; 0: as planned")
	jobRows := flag.Int("job-rows", 0, "how many rows the bulk statements of part jobs write; 0: as planned")
	rounds := flag.Int("rounds", 0, "how many turns each contender takes in parts tail, flush, besideshard and schema; 0: as planned")
	cases := flag.String("cases", "", "part schema: run the cases whose name matches")
	turnSeconds := flag.Int("turn-seconds", 0, "how long such a turn lasts; 0: as planned")
	bin := flag.String("bin", "bin", "directory of quorate and paxosctl")
	verbose := flag.Bool("v", false, "tell what the sandbox does")
	plot := flag.String("plot", "bin/availability.svg", "file to plot throughput over time into, of part availability")
	var v variant
	flag.StringVar(&v.bin, "against-bin", "", "part against: directory of another build to compare with")
	flag.StringVar(&v.env, "against-env", "", "part against: NAME=VALUE for the sidecars to compare with")
	flag.Parse()
	b := &bench{plan: planOf(short), verbose: *verbose, plot: *plot, variant: v}
	if short && *only == usual {
		b.shorten()
	}
	if *databases > 1 {
		b.manyDatabases = *databases
	}
	if *kills > 0 {
		b.kills = *kills
	}
	if *jobRows > 0 {
		b.jobRows = *jobRows
	}
	if *rounds > 0 {
		b.pacedTurns.rounds, b.shardTurns.rounds, b.schemaRounds = *rounds, *rounds, *rounds
	}
	if *turnSeconds > 0 {
		b.pacedTurns.turn = time.Duration(*turnSeconds) * time.Second
		b.shardTurns.turn = b.pacedTurns.turn
	}
	if b.only, err = regexp.Compile(*only); err != nil {
		return fmt.Errorf("-only: %w", err)
	}
	chosenCases, err := regexp.Compile(*cases)
	if err != nil {
		return fmt.Errorf("-cases: %w", err)
	}
	if b.only.MatchString("network") || b.only.MatchString("tail") || b.only.MatchString("catchup") {
		if err := packets.Isolate(); err != nil {
			return err
		}
	}
	if b.bin, err = filepath.Abs(*bin); err != nil {
		return err
	}
	for _, name := range []string{"quorate", "paxosctl"} {
		if _, err := os.Stat(filepath.Join(b.bin, name)); err != nil {
			return fmt.Errorf("%w: build first (make build)", err)
		}
	}
	if b.pgBin, err = postgres.BinDir(); err != nil {
		return err
	}
	if b.dir, err = os.MkdirTemp("/tmp", "quorate-bench-"); err != nil {
		return err
	}
	if err := os.Chmod(b.dir, 0o755); err != nil { // user postgres has to enter it
		return err
	}
	defer func() {
		if err != nil {
			fmt.Fprintln(os.Stderr, "logs are kept in", b.dir)
			return
		}
		os.RemoveAll(b.dir)
	}()

	began := time.Now()
	b.report.machine = machine(ctx, b.pgBin)
	var errs []error
	for _, part := range []struct {
		name string
		run  func(context.Context) error
	}{
		{"local", func(ctx context.Context) error { return b.commits(ctx, sandbox.WANNone) }},
		{"wan", func(ctx context.Context) error { return b.commits(ctx, sandbox.WANGlobal) }},
		{"besideshard", b.besideShard},
		{"distant", b.distant},
		{"cores", b.cores},
		{"logical", b.logical},
		{"least", b.least},
		{"shards", b.shards},
		{"continents", b.continents},
		{"signups", b.signUps},
		{"manyshards", b.manyShards},
		{"manyclients", b.manyClients},
		{"memory", b.memory},
		{"memorycap", b.memoryCap},
		{"traffic", b.trafficAlone},
		{"hot", b.hotAlone},
		{"tpcc", b.tpcc},
		{"bulk", b.bulk},
		{"large", b.largeAlone},
		{"flexible", b.flexible},
		{"seed", b.seed},
		{"fence", b.fence},
		{"ddl", b.ddl},
		{"restore", b.restoreSchema},
		{"schema", func(ctx context.Context) error { return b.schema(ctx, chosenCases) }},
		{"sequences", b.sequences},
		{"tls", b.tls},
		{"replay", b.replay},
		{"catchup", b.catchUp},
		{"orm", b.orm},
		{"slowdisk", b.slowDisk},
		{"burst", b.burst},
		{"sizing", b.sizing},
		{"migration", b.migration},
		{"jobs", func(ctx context.Context) error { return b.jobs(ctx, sandbox.WANNone) }},
		{"imports", b.imports},
		{"wanjobs", func(ctx context.Context) error { return b.jobs(ctx, sandbox.WANGlobal) }},
		{"gateway", b.gateway},
		{"member", b.member},
		{"slots", b.slots},
		{"copy", b.copies},
		{"failover", b.failovers},
		{"kept", b.kept},
		{"idlesessions", b.besideIdle},
		{"manytables", b.manyTables},
		{"databases", b.databases},
		{"neighbours", b.neighbours},
		{"near", b.near},
		{"network", b.network},
		{"tail", b.tail},
		{"flush", b.flush},
		{"transfer", b.transfer},
		{"availability", b.availability},
		{"repair", b.repair},
		{"backup", b.backups},
		{"against", b.against},
		{"againstreplay", b.againstReplay},
	} {
		if !b.only.MatchString(part.name) || ctx.Err() != nil {
			continue
		}
		partBegan := time.Now()
		if err := part.run(ctx); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", part.name, err))
		}
		b.progress("%s took %v", part.name, time.Since(partBegan).Round(time.Second))
	}
	b.report.note("load average at the end %s; the run took %v", loadAverage(), time.Since(began).Round(time.Second))
	b.report.write(os.Stdout)
	return errors.Join(append(errs, ctx.Err())...)
}

// progress reports to standard error what the command is doing.
func (b *bench) progress(format string, args ...any) {
	fmt.Fprintf(os.Stderr, "%s "+format+"\n", append([]any{time.Now().Format("15:04:05")}, args...)...)
}

// machine says on what this runs.
func machine(ctx context.Context, pgBin string) string {
	version, _ := exec.CommandContext(ctx, filepath.Join(pgBin, "postgres"), "--version").Output()
	return fmt.Sprintf("%d CPUs, %s, %s, load average at the start %s", runtime.NumCPU(), strings.TrimSpace(string(version)), runtime.Version(), loadAverage())
}

func loadAverage() string {
	b, err := os.ReadFile("/proc/loadavg")
	if err != nil {
		return "unknown"
	}
	return strings.Join(strings.Fields(string(b))[:3], " ")
}
