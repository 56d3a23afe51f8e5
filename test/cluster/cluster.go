// Package cluster contains what the tests of whole clusters share: five regions, each
// with a real PostgreSQL server and a sidecar in processes of their own; workloads that
// remember acknowledged writes; and comparisons of the regions' contents.
package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/jaeger"
	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/postgres/pgserver"
	"quorate/test/checkout"
	"quorate/test/eventually"
)

// The tests call pg_dump and others by name, and these must be as new as the servers.
func init() {
	if bin := os.Getenv(postgres.BinVariable); bin != "" {
		if err := os.Setenv("PATH", bin+string(os.PathListSeparator)+os.Getenv("PATH")); err != nil {
			panic(err)
		}
	}
}

// Options of a cluster. Zero values are five regions without delay.
type Options struct {
	Regions  int
	WAN      string
	Feed     bool
	Backup   bool
	Jaeger   bool
	OTLP     string
	Postgres map[string]string // settings of every server

	Witnesses, Learners, Gateways []string
	Phase1, Phase2                int               // 0: majorities
	Durability                    *int              // durability_regions
	Settings                      map[string]string // of every sidecar, by dotted key; see sandbox.Options

	// SteadyLeader gives the cluster a lease that outlasts a stall of the machine. It is for tests that keep sessions with the
	// leader, and are not about elections.
	SteadyLeader bool

	Worn bool // the servers are worn ones, whatever postgrestest.WornVariable says

	// OnDisk keeps the cluster's files on a disk, where a flush takes time. Otherwise they are in memory if there is room.
	OnDisk bool

	OrdinaryRole bool // the sidecars' role is no superuser

	// AllowStops and AllowCopies let every region stop replay, or take a new copy, any number of
	// times. Without them either fails the test; see also Cluster.AllowStop and Cluster.AllowCopy.
	AllowStops, AllowCopies bool

	Quorate     string // the daemon; empty: the one that is shipped
	PostgresBin string // of PostgreSQL's programs; empty: see sandbox.Options
}

func (o Options) sidecarSettings() map[string]string {
	settings := map[string]string{}
	if o.SteadyLeader {
		settings["consensus.lease_duration"] = "5s"
	}
	if !o.OnDisk { // Each sidecar fills two files of this size at its first start, and reads them at every other.
		settings["log.segment_bytes"] = "8MiB"
	}
	maps.Copy(settings, o.Settings)
	return settings
}

// Cluster is a running sandbox.
type Cluster struct {
	*sandbox.Supervisor
	t     testing.TB
	Dir   string
	Names []string // of the regions, without those of kind gateway
	desc  *sandbox.Description

	Gateways []string // the regions of kind gateway

	client *sandbox.Client // where another program is the supervisor; see Attach

	further string // the database to which DSN leads; empty: the first

	rarely bool // Eventually pauses for rarePause between two looks; see Rarely

	guard   *guard
	subtest bool // subtest is true if t shares the cluster with other subtests.

	stopsSeen int // entries that did not apply, which Differences has told of
}

var (
	buildOnce sync.Once
	buildDir  string
	buildErr  error
)

// builtVariable names a directory into which make has just built the commands. Without it, each of the queue's many
// processes would spend a second on finding them up to date.
const builtVariable = "QUORATE_BUILT"

// Binaries builds the commands once in a test run and returns their directory.
func Binaries(t testing.TB) string {
	t.Helper()
	postgrestest.SkipIfShort(t)
	if dir := os.Getenv(builtVariable); dir != "" {
		return dir
	}
	buildOnce.Do(func() {
		root, err := checkout.Root()
		if err != nil {
			buildErr = err
			return
		}
		// Beside the sources, so that nothing is left in a temporary directory.
		buildDir = filepath.Join(root, "bin")
		cmd := exec.Command("go", "build", "-o", buildDir+"/", "./cmd/...")
		cmd.Dir = root
		if out, err := cmd.CombinedOutput(); err != nil {
			buildErr = fmt.Errorf("build the commands: %w\n%s", err, out)
		}
	})
	if buildErr != nil {
		t.Fatal(buildErr)
	}
	return buildDir
}

// DaemonVariable names a daemon to run instead of the shipped one. It has a safeguard
// switched off, which the tests must notice.
const DaemonVariable = "QUORATE_DAEMON"

// Daemon returns the path of quorate, built once in a test run.
func Daemon(t testing.TB) string {
	t.Helper()
	return cmp.Or(os.Getenv(DaemonVariable), filepath.Join(Binaries(t), "quorate"))
}

// Start runs a cluster until the test ends. If the test fails, it keeps the regions'
// logs and prints where they are. The test fails if a region could not apply an entry or
// needed a new copy, unless the test has allowed that.
func Start(t testing.TB, o Options) *Cluster {
	t.Helper()
	postgrestest.SkipIfShort(t)
	root := postgrestest.InMemory()
	if o.OnDisk {
		root = postgrestest.OnDisk
	}
	dir, err := os.MkdirTemp(root, "quorate-cluster-")
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(dir, 0o755); err != nil { // user postgres has to enter it
		t.Fatal(err)
	}
	c := &Cluster{t: t, Dir: dir}
	c.up(o)
	// Cleanups run in reverse: the cluster goes down, the guard reads its files, and they are removed.
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("logs are kept in %s", dir)
			return
		}
		os.RemoveAll(dir)
	})
	c.watch()
	c.guard.unlimited = map[incidentKind]bool{replayStop: o.AllowStops, newCopy: o.AllowCopies}
	t.Cleanup(func() {
		if err := c.Down(); err != nil {
			t.Errorf("down: %v", err)
		}
	})
	return c
}

func (c *Cluster) up(o Options) {
	c.t.Helper()
	if o.Jaeger {
		// The first time on a machine this takes longer than all the rest.
		ctx, cancel := context.WithTimeout(context.Background(), 15*time.Minute)
		defer cancel()
		if _, err := jaeger.Find(ctx, func(line string) { c.t.Log(line) }); err != nil {
			c.t.Fatal(err)
		}
	}
	if o.Quorate == "" {
		o.Quorate = Daemon(c.t) // before the timeout begins: a cold build may take minutes
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	if o.Regions == 0 {
		o.Regions = 5
	}
	if o.WAN == "" {
		o.WAN = "none"
	}
	s, err := sandbox.New(ctx, sandbox.Options{
		Dir: c.Dir, Regions: &o.Regions, WAN: &o.WAN, Feed: &o.Feed, Backup: &o.Backup, OTLP: &o.OTLP, Jaeger: &o.Jaeger,
		OrdinaryRole: &o.OrdinaryRole, QuorateBin: o.Quorate, PostgresBin: o.PostgresBin, PostgresSettings: o.Postgres,
		Wear:      postgrestest.WearOfCluster(c.t, o.Worn),
		Witnesses: o.Witnesses, Learners: o.Learners, Gateways: o.Gateways, Phase1: &o.Phase1, Phase2: &o.Phase2, DurabilityRegions: o.Durability, Settings: o.sidecarSettings(),
	})
	if err != nil {
		c.t.Fatal(err)
	}
	c.Supervisor = s
	if err = s.Start(ctx); err == nil {
		err = s.AwaitReady(ctx)
	}
	if err != nil {
		s.Down()
		c.t.Fatalf("start the cluster: %v (logs in %s)", err, c.Dir)
	}
	c.describe()
}

// describe reads the sandbox's description.
func (c *Cluster) describe() {
	c.t.Helper()
	var err error
	if c.desc, err = sandbox.Load(c.Dir); err != nil {
		c.t.Fatal(err)
	}
	c.Names, c.Gateways = nil, nil
	for _, r := range c.desc.Regions {
		if r.Kind == sandbox.KindGateway {
			c.Gateways = append(c.Gateways, r.Name)
		} else {
			c.Names = append(c.Names, r.Name)
		}
	}
}

// Do fails the test if f fails within a minute.
func (c *Cluster) Do(what string, f func(context.Context) error) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := f(ctx); err != nil {
		c.t.Fatalf("%s: %v", what, err)
	}
}

// KillNow ends a region's processes (or a part of them) with SIGKILL.
func (c *Cluster) KillNow(region string, part sandbox.Part) {
	c.t.Helper()
	c.Do("kill "+region, func(ctx context.Context) error { return c.Kill(ctx, region, part) })
}

// StartAgain starts what does not run in a region.
func (c *Cluster) StartAgain(region string) {
	c.t.Helper()
	c.Do("start "+region, func(ctx context.Context) error { return c.StartRegion(ctx, region) })
}

// Region returns how a region is now.
func (c *Cluster) Region(name string) sandbox.RegionStatus {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	for _, r := range c.Status(ctx).Regions {
		if r.Region == name {
			return r
		}
	}
	c.t.Fatalf("no region %s", name)
	return sandbox.RegionStatus{}
}

// Others returns all regions but one.
func (c *Cluster) Others(than string) []string {
	return slices.DeleteFunc(slices.Clone(c.Names), func(region string) bool { return region == than })
}

// DSN returns the superuser's URL to a region's database.
func (c *Cluster) DSN(region string) string {
	c.t.Helper()
	r, err := c.desc.Region(region)
	if err != nil {
		c.t.Fatal(err)
	}
	if c.further != "" {
		return pgserver.WithDatabase(r.DSN(), c.further)
	}
	return r.DSN()
}

// In returns the cluster with a further database in its URLs.
func (c *Cluster) In(database string) *Cluster {
	in := *c
	in.further = database
	return &in
}

// InFurther creates a further database, and returns the cluster with that one in its URLs.
func (c *Cluster) InFurther(name string) *Cluster {
	c.t.Helper()
	c.Exec(c.Leader(), "CREATE DATABASE "+name)
	in := c.In(name)
	for _, region := range c.Names {
		c.Eventually(time.Minute, "database "+name+" in "+region, func(ctx context.Context) error {
			conn, err := pgx.Connect(ctx, in.DSN(region))
			if err == nil {
				conn.Close(ctx)
			}
			return err
		})
	}
	return in
}

// Connect opens a session that ends with the test at the latest.
func (c *Cluster) Connect(region string) *pgx.Conn {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	conn, err := pgx.Connect(ctx, c.DSN(region))
	if err != nil {
		c.t.Fatalf("connect to %s: %v", region, err)
	}
	c.t.Cleanup(func() { conn.Close(context.Background()) })
	return conn
}

// asOperator lets a session run commands that the fence refuses where the region does
// not lead, although they write nothing of the cluster's: commands for the whole
// server, and temporary tables.
const asOperator = "SET default_transaction_read_only = off"

// Exec runs statements on a region, each in its own transaction, as an operator does.
func (c *Cluster) Exec(region string, statements ...string) {
	c.t.Helper()
	conn := c.Connect(region)
	defer conn.Close(context.Background())
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for _, s := range append([]string{asOperator}, statements...) {
		if _, err := conn.Exec(ctx, s); err != nil {
			c.t.Fatalf("on %s: %s: %v", region, s, err)
		}
	}
}

// Leader returns the region that takes writes, as soon as one of the given regions does
// (of all regions, if none are given).
func (c *Cluster) Leader(among ...string) string {
	c.t.Helper()
	if len(among) == 0 {
		among = c.Names
	}
	var leader string
	c.Eventually(time.Minute, "a leader among "+fmt.Sprint(among), func(ctx context.Context) error {
		for _, r := range c.Status(ctx).Regions {
			if r.Writable && slices.Contains(among, r.Region) {
				leader = r.Region
				return nil
			}
		}
		return errors.New("none takes writes")
	})
	return leader
}

// Eventually fails the test unless f succeeds within the time given, and at once if a sidecar panics.
func (c *Cluster) Eventually(within time.Duration, what string, f func(context.Context) error) {
	c.t.Helper()
	look := func(ctx context.Context) error {
		c.t.Helper()
		err := f(ctx)
		c.stopAtPanic(what)
		return err
	}
	if !c.rarely {
		eventually.NoError(c.t, within, what, look)
	} else if err := eventually.Poll(context.Background(), within, eventually.Pause{Min: rarePause, Max: rarePause}, look); err != nil {
		c.t.Fatalf("%s: %v", what, err)
	}
}

const rarePause = 700 * time.Millisecond

// Rarely returns the cluster with waits that pause longer between two looks. It is for a state that lasts and takes seconds to
// reach, such as the end of a seeding. Frequent looks that open a session or run paxosctl would slow it down.
func (c *Cluster) Rarely() *Cluster {
	rare := *c
	rare.rarely = true
	return &rare
}

// searchExtensions adds the schemas of extensions to a session's search_path. The planner inlines the functions of a
// table's indexes, and some of them, such as ll_to_earth, use names without a schema.
const searchExtensions = `SELECT set_config('search_path', concat_ws(', ', nullif(current_setting('search_path'), ''), string_agg(quote_ident(nspname), ', ' ORDER BY nspname)), false)
	FROM pg_namespace WHERE oid IN (SELECT extnamespace FROM pg_extension) AND nspname <> ALL (current_schemas(true)) AND nspname NOT IN ('quorate', 'quorate_fence')`

// Content returns the number of rows of each user table and a hash of them, regardless
// of their physical order.
func Content(ctx context.Context, conn *pgx.Conn) (map[string]string, error) {
	if _, err := conn.Exec(ctx, searchExtensions); err != nil {
		return nil, err
	}
	rows, err := conn.Query(ctx, `SELECT quote_ident(n.nspname)||'.'||quote_ident(c.relname) FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
		WHERE c.relkind = 'r' AND c.relpersistence = 'p' AND n.nspname NOT LIKE 'pg\_%' AND n.nspname NOT IN ('information_schema', 'quorate', 'quorate_fence') ORDER BY 1`)
	if err != nil {
		return nil, err
	}
	tables, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return nil, err
	}
	content := make(map[string]string, len(tables))
	for _, table := range tables {
		var n int64
		var hash string
		err := conn.QueryRow(ctx, `SELECT count(*), coalesce(sum(hashtextextended(t::text, 0)), 0)::text FROM `+table+` t`).Scan(&n, &hash)
		if err != nil {
			return nil, fmt.Errorf("hash %s: %w", table, err)
		}
		content[table] = fmt.Sprintf("%d rows %s", n, hash)
	}
	return content, nil
}

// AwaitEqual waits until the given regions (all, if none are given) have applied every
// chosen entry, and fails the test unless they then hold the same rows.
func (c *Cluster) AwaitEqual(regions ...string) {
	c.t.Helper()
	if len(regions) == 0 {
		regions = c.Names
	}
	var problem string
	c.Eventually(2*time.Minute, "equal content", func(ctx context.Context) error {
		var highest uint64
		status := c.Status(ctx).Regions
		for _, r := range status {
			if slices.Contains(regions, r.Region) {
				highest = max(highest, r.Chosen)
			}
		}
		for _, r := range status {
			if slices.Contains(regions, r.Region) && (r.Applied < highest || r.State != "following" && r.State != "leading") {
				return fmt.Errorf("%s is %s at slot %d of %d: %s", r.Region, r.State, r.Applied, highest, r.Health)
			}
		}
		var first map[string]string
		problem = ""
		for _, region := range regions {
			conn, err := pgx.Connect(ctx, c.DSN(region))
			if err != nil {
				return err
			}
			content, err := Content(ctx, conn)
			conn.Close(ctx)
			if err != nil {
				return fmt.Errorf("%s: %w", region, err)
			}
			if first == nil {
				first = content
				continue
			}
			for table, want := range first {
				if content[table] != want {
					problem += fmt.Sprintf("%s: %s has %s, %s has %s\n", table, regions[0], want, region, content[table])
				}
			}
			if len(content) != len(first) {
				problem += fmt.Sprintf("%s has %d tables, %s has %d\n", regions[0], len(first), region, len(content))
			}
		}
		// Applied is announced in each region by itself; a difference counts only
		// if it stays. Writers of the test have stopped.
		if problem != "" {
			return errors.New(problem)
		}
		return nil
	})
}

// Refused reports whether err says that the region takes no writes. PostgreSQL itself
// raises it where transactions are read-only by default, otherwise the fence does.
func Refused(err error) bool {
	var pg *pgconn.PgError
	return errors.As(err, &pg) && pg.Code == "25006"
}

// Psql runs psql on a region and returns its output.
func (c *Cluster) Psql(region string, args ...string) (string, error) {
	out, err := exec.Command("psql", append([]string{"-X", "-v", "ON_ERROR_STOP=1", "-d", c.DSN(region)}, args...)...).CombinedOutput()
	return strings.TrimSpace(string(out)), err
}
