package values

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres"
	"quorate/replication/pgversion"
	"quorate/sidecar/status/admin"
	"quorate/test/cluster"
)

const superuser, ordinaryRole = "postgres", "tenant"

// newerRegion gets the newer version of PostgreSQL, if there is one.
const newerRegion = "r2"

// hangsAfter ends a statement or a wait that would go on for ever.
const hangsAfter = 3 * time.Minute

// world is a cluster on which tries run one after the other.
type world struct {
	*cluster.Cluster
	t         *testing.T
	tally     *tally
	oldest    int // major version among the servers
	leader    string
	observers map[string]*pgx.Conn // by region
	marker    int

	olderPlain, newerPlain *pgx.Conn // servers without Quorate, if the versions are mixed

	imaged, passed []string // the schemas of the tries that have passed in the round before, and in this one
}

func start(t *testing.T, totals *tally) *world {
	// With such small fragments, a few hundred rows are sent while their transaction runs.
	options := cluster.Options{Regions: 3, Backup: true, SteadyLeader: true, Settings: map[string]string{"capture.fragment_bytes_max": "16KiB"}}
	if *newer != "" {
		options.Settings["postgres.bin_dir"] = `""` // The directory of one version's programs would be wrong for the other.
	}
	w := &world{Cluster: cluster.Start(t, options), t: t, tally: totals, observers: map[string]*pgx.Conn{}}
	w.Exec(w.Leader(), "CREATE ROLE "+ordinaryRole+" LOGIN", "GRANT CREATE ON DATABASE app TO "+ordinaryRole, judgeSchema, "SET ROLE "+ordinaryRole, liesSchema)
	w.oldest = pgversion.Major(w.observer("r1").PgConn().ParameterStatus("server_version"))
	if *newer != "" {
		older, err := postgres.BinDir()
		if err != nil {
			t.Fatal(err)
		}
		w.olderPlain, w.newerPlain = w.plainServer(older), w.plainServer(*newer)
		w.upgradeServer(newerRegion)
	}
	w.Backup(true)
	w.lead(*leads)
	return w
}

// upgradeServer gives a follower the newer PostgreSQL. Restores go into that version too, which can load the images of both.
func (w *world) upgradeServer(region string) {
	w.lead(w.Others(region)[0])
	w.AllowCopy(region)
	w.ReplaceServer(w.t.Context(), region, *newer, cluster.StartEmpty(w.t.Context()))
	w.Eventually(hangsAfter, region+" on the new server", func(ctx context.Context) error {
		if s := w.Region(region); s.State != admin.StateFollowing {
			return fmt.Errorf("it is %s: %s", s.State, s.Health)
		}
		conn, err := pgx.Connect(ctx, w.DSN(region))
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		_, err = conn.Exec(ctx, "TABLE judge.marker")
		return err
	})
	w.t.Setenv(postgres.BinVariable, *newer)
	w.t.Setenv("PATH", *newer+string(os.PathListSeparator)+os.Getenv("PATH"))
}

// lead lets a region lead, and makes it the only one that knows the secret.
func (w *world) lead(region string) {
	if w.Leader() != region {
		w.HandOver(region)
	}
	for _, conn := range w.observers { // A former leader ends its sessions.
		conn.Close(w.t.Context())
	}
	w.leader = region
	w.Exec(region, "DELETE FROM lies.secret", "INSERT INTO lies.secret VALUES (md5(random()::text))")
}

// nextRound takes an image that has this round's tries, and lets the next region lead.
func (w *world) nextRound() {
	w.drop(w.imaged...)
	w.imaged, w.passed = w.passed, nil
	w.Backup(true)
	w.Exec(w.leader, "DELETE FROM lies.secret")
	w.lead(w.Names[(slices.Index(w.Names, w.leader)+1)%len(w.Names)])
}

func (w *world) drop(schemas ...string) {
	if len(schemas) > 0 {
		w.Exec(w.leader, "DROP SCHEMA IF EXISTS "+strings.Join(schemas, ", ")+" CASCADE")
	}
}

// observer returns a superuser's session that takes no part in the tries.
func (w *world) observer(region string) *pgx.Conn {
	if conn := w.observers[region]; conn == nil || conn.IsClosed() {
		w.observers[region] = w.Connect(region)
	}
	return w.observers[region]
}

// restore compares the restored backup with the leader.
func (w *world) restore() {
	w.t.Run("restore", func(t *testing.T) { // The spare server ends with the subtest.
		w.Backup(false)
		dsn := cluster.Spare(t).DSN("restored")
		if _, err := w.Restore(dsn, "--latest", "--roles"); err != nil {
			w.fail(t, "the restore", err, nil)
			return
		}
		conn, err := pgx.Connect(t.Context(), dsn)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(t.Context())
		w.tally.restores++
		for _, schema := range slices.Concat(w.imaged, w.passed) {
			if err := w.compare(schema, map[string]*pgx.Conn{"the restored database": conn}); err != nil {
				w.fail(t, "the restore of "+schema, err, nil)
			}
		}
	})
}

func (w *world) fail(t *testing.T, what string, err error, transcript []string) {
	headline, _, _ := strings.Cut(err.Error(), "\n")
	w.tally.failures = append(w.tally.failures, fmt.Sprintf("%s: %.300s", what, headline))
	t.Errorf("%s: %.3000v\n%s", what, err, strings.Join(transcript, "\n"))
}
