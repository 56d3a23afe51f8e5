package extensions

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/status/admin"
	"quorate/test/cluster"
)

const (
	database = "app"
	// The user's tables are in a schema that pg_dump sorts after those of the extensions, whose rows they need.
	setPath = "SET search_path = work, public, extensions, topology, tiger"
	// The scripts of some extensions go on with the path that their session began with.
	setDefaultPath = "ALTER DATABASE " + database + " SET search_path = public, extensions"
	// hangsAfter ends a wait that would go on for ever.
	hangsAfter = 5 * time.Minute
)

// schemas are for the extensions that let the user choose.
var schemas = []string{"public", "extensions"}

// refusals matches the errors with which Quorate may refuse what PostgreSQL accepts.
var refusals = regexp.MustCompile(`would hold values of type \w+\.box[23]d`)

// round is a cluster and a plain server, which run the statements of one seed.
type round struct {
	*cluster.Cluster
	t        *testing.T
	random   *rand.Rand
	settings map[string]string // of every server
	leader   string
	client   *pgx.Conn // of the leader
	plain    *pgx.Conn

	spatialSchema string
	created       []string // extensions
	tables        []*table
	number        int

	accepted, refused, probes int
}

func start(t *testing.T, seed uint64, names []string) *round {
	r := &round{t: t, random: rand.New(rand.NewPCG(seed, 0)), settings: map[string]string{}}
	if slices.Contains(names, "pg_cron") {
		r.settings = map[string]string{"shared_preload_libraries": "pg_cron", "cron.database_name": database, "cron.use_background_workers": "on"}
	}
	r.spatialSchema = pick(r, schemas)
	r.Cluster = cluster.Start(t, cluster.Options{Regions: 3, Backup: true, Postgres: r.settings, SteadyLeader: true})
	r.plain = r.plainDatabase(t)
	postgrestest.Exec(t, r.plain, setPath)
	r.Exec(r.Leader(), setDefaultPath)
	r.follow(r.Leader())
	r.Backup(true)
	r.must("CREATE SCHEMA work", "CREATE SCHEMA extensions", "CREATE TYPE mood AS ENUM ('calm', 'keen')")
	return r
}

// spare starts a server that is no region's.
func (r *round) spare(t *testing.T) *postgres.Server { return postgrestest.Start(t, r.settings) }

func (r *round) plainDatabase(t *testing.T) *pgx.Conn {
	server := r.spare(t)
	postgrestest.Exec(t, postgrestest.Connect(t, server, "postgres"), "CREATE DATABASE "+database, setDefaultPath)
	return postgrestest.Connect(t, server, database)
}

// follow moves the client to a new leader.
func (r *round) follow(leader string) {
	r.leader, r.client = leader, r.Connect(leader)
	postgrestest.Exec(r.t, r.client, setPath)
}

// try runs a statement on the leader and on the plain server, and reports false if Quorate has refused it as it may.
func (r *round) try(sql string) bool {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(r.t.Context(), hangsAfter)
	defer cancel()
	_, err := r.client.Exec(ctx, sql)
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.Code == "0A000" && pg.Hint != "" && refusals.MatchString(pg.Message) {
		r.refused++
		return false
	}
	if _, plainErr := r.plain.Exec(ctx, sql); err != nil || plainErr != nil {
		r.t.Fatalf("%.1500s\nQuorate: %v\nPostgreSQL: %v", sql, err, plainErr)
	}
	r.accepted++
	return true
}

func (r *round) must(statements ...string) {
	r.t.Helper()
	for _, sql := range statements {
		if !r.try(sql) {
			r.t.Fatalf("Quorate refuses %.1500s", sql)
		}
	}
}

// list returns the one column of a query in the plain database.
func list[T any](r *round, sql string, args ...any) []T {
	r.t.Helper()
	rows, _ := r.plain.Query(r.t.Context(), sql, args...)
	all, err := pgx.CollectRows(rows, pgx.RowTo[T])
	if err != nil {
		r.t.Fatalf("%s: %v", sql, err)
	}
	return all
}

// await waits for a state, and ends the round as soon as a region stops or takes a copy that it should not need.
func (r *round) await(what string, reached func(context.Context) error) {
	r.t.Helper()
	var objections error
	r.Rarely().Eventually(hangsAfter, what, func(ctx context.Context) error {
		if objections = r.Objections(); objections != nil {
			return nil
		}
		return reached(ctx)
	})
	if objections != nil {
		r.t.Fatalf("%s: %v", what, objections)
	}
}

// requireEqual compares the followers with the leader.
func (r *round) requireEqual(when string) {
	r.t.Helper()
	chosen := r.Region(r.leader).Chosen
	var dsns []string
	for _, region := range r.Others(r.leader) {
		dsns = append(dsns, r.DSN(region))
		r.await(when, func(context.Context) error {
			if s := r.Region(region); s.State != admin.StateFollowing || s.Applied < chosen {
				return fmt.Errorf("%s is %s at slot %d of %d: %s", region, s.State, s.Applied, chosen, s.Health)
			}
			return nil
		})
	}
	if err := errors.Join(r.Differences(r.t.Context(), time.Minute), r.probeAlike(dsns...)); err != nil {
		r.t.Fatalf("%s: %.3000v", when, err)
	}
}

// requireDumpable shows that the round asks for nothing that PostgreSQL's own programs cannot do.
func (r *round) requireDumpable(t *testing.T) {
	bin, err := postgres.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	file, target := filepath.Join(t.TempDir(), "dump"), r.plainDatabase(t)
	postgrestest.Exec(t, target, "ALTER DATABASE "+database+" SET maintenance_work_mem = '"+largeMemory+"'")
	for _, command := range [][]string{
		{"pg_dump", "--format=custom", "--file", file, r.plain.Config().ConnString()},
		{"pg_restore", "--exit-on-error", "--dbname", target.Config().ConnString(), file},
	} {
		if out, err := exec.CommandContext(t.Context(), filepath.Join(bin, command[0]), command[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", command[0], err, out)
		}
	}
}

// requireRestores restores the latest state from each of some images.
func (r *round) requireRestores(images map[string]string) {
	r.Backup(false)
	want, err := cluster.StateOf(r.t.Context(), r.DSN(r.leader))
	if err != nil {
		r.t.Fatal(err)
	}
	for name, image := range images {
		r.t.Run(name, func(t *testing.T) { // The spare server ends with the subtest.
			dsn := r.spare(t).DSN(database)
			if _, err := r.Restore(dsn, "--latest", "--image", image); err != nil {
				t.Fatal(err)
			}
			if err := errors.Join(want.Differences(t.Context(), dsn, false), r.probeAlike(dsn)); err != nil {
				t.Fatalf("%.3000v", err)
			}
		})
	}
}

// newestImage returns the id of the image that was stored last.
func (r *round) newestImage() string {
	images, _, err := r.Archive().Images(r.t.Context())
	if err != nil || len(images) == 0 {
		r.t.Fatalf("%d images: %v", len(images), err)
	}
	return images[len(images)-1].ID
}

// withBacklog keeps a follower's sidecar down while f runs.
func (r *round) withBacklog(f func()) {
	region := pick(r, r.Others(r.leader))
	r.KillNow(region, sandbox.Sidecar)
	f()
	r.StartAgain(region)
}

// loseCommit has the leader commit while it is cut off, and brings it back when another region leads.
func (r *round) loseCommit(sql string) {
	former, observer := r.leader, r.Connect(r.leader)
	// The rows are written first, because the lease may end before a long transaction does.
	postgrestest.Exec(r.t, r.client, "BEGIN", sql)
	r.Do("cut the leader off", func(ctx context.Context) error { return r.Partition(ctx, former) })
	client, answer := r.client, make(chan error, 1)
	go func() {
		_, err := client.Exec(r.t.Context(), "COMMIT")
		answer <- err
	}()
	r.Eventually(hangsAfter, "a COMMIT that waits", func(ctx context.Context) error {
		return observer.QueryRow(ctx, "SELECT FROM pg_stat_activity WHERE pid = $1 AND wait_event = 'SyncRep'", client.PgConn().PID()).Scan()
	})
	r.follow(r.Leader(r.Others(former)...))
	r.Do("heal the network", func(ctx context.Context) error { return r.Heal(ctx) })
	if err := <-answer; err == nil {
		r.t.Fatal("a COMMIT has succeeded without a majority")
	}
}

// replace gives a follower an empty server, and returns when that is seeded.
func (r *round) replace(region string) {
	r.Do("wipe "+region, func(ctx context.Context) error { return r.Wipe(ctx, region) })
	r.StartAgain(region)
	var failure string
	r.await("the seeding", func(context.Context) error {
		s := r.Region(region)
		if failure = seedingFailed.FindString(s.Health); failure == "" && s.State != admin.StateFollowing {
			return fmt.Errorf("%s is %s: %s", region, s.State, s.Health)
		}
		return nil
	})
	if failure != "" {
		r.t.Fatalf("the seeding: %s", failure)
	}
}

// seedingFailed finds an error of PostgreSQL in HEALTH. The region would try again for ever.
var seedingFailed = regexp.MustCompile(`load a snapshot.*SQLSTATE.*`)
