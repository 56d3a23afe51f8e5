package upgrade

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres"
	"quorate/sidecar/postgres/pgserver"
	"quorate/test/cluster"
)

// computations leave the followers of release 0.7 with a corrupt key, other tokens, another search vector and another default.
var computations = []string{
	"CREATE TABLE prices (product int PRIMARY KEY); INSERT INTO prices SELECT generate_series(1, 500)",
	"ALTER TABLE prices DROP CONSTRAINT prices_pkey, ADD since timestamptz DEFAULT CURRENT_TIMESTAMP, ADD PRIMARY KEY (product, since)",
	"CREATE TABLE users (id int PRIMARY KEY); INSERT INTO users VALUES (1), (2)",
	"ALTER TABLE users ADD token text DEFAULT md5(random()::text), ALTER token SET DEFAULT ''",
	"CREATE TEXT SEARCH CONFIGURATION site (COPY = simple)",
	"CREATE TABLE pages (id int PRIMARY KEY, title text, views int, words tsvector GENERATED ALWAYS AS (to_tsvector('site', title)) STORED)",
	"INSERT INTO pages VALUES (1, 'hotels', 0)",
	"ALTER TEXT SEARCH CONFIGURATION site ALTER MAPPING FOR asciiword WITH english_stem",
	"UPDATE pages SET views = views + 1",
	"CREATE TABLE visits (at timestamptz DEFAULT 'now()')",
}

const computedSQL = `SELECT concat_ws(' ', (SELECT string_agg(token, ' ' ORDER BY id) FROM users), (SELECT words FROM pages),
	(SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = 'visits'::regclass))`

// The followers of a cluster of release 0.7 have computed other values than its leader, and one corrupt index. The steps of
// CHANGELOG.md find and mend that with the released programs, so that the next leader and a restore are right.
func TestComputedValuesAreMendedBeforeTheUpgrade(t *testing.T) {
	ctx, r := found(t, release07, "--backup")
	leader, followers := r.Leader(), r.Others(r.Leader())
	r.awaitLevel(leader, r.from.level)
	r.exec(computations...)
	var want string
	if err := r.Connect(leader).QueryRow(ctx, computedSQL).Scan(&want); err != nil {
		t.Fatal(err)
	}
	isRight := func(ctx context.Context, dsn string) error {
		conn, err := pgx.Connect(ctx, dsn)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		var got string
		if err = conn.QueryRow(ctx, computedSQL).Scan(&got); err == nil && got != want {
			err = fmt.Errorf("it has %s, want %s", got, want)
		}
		return err
	}

	r.exec("CREATE EXTENSION amcheck")
	for _, region := range followers {
		conn := r.Connect(region)
		r.Eventually(time.Minute, "amcheck in "+region, func(ctx context.Context) error {
			return conn.QueryRow(ctx, "SELECT FROM pg_extension WHERE extname = 'amcheck'").Scan()
		})
		if out, err := amcheck(ctx, r.DSN(region)); err == nil || !strings.Contains(out, `btree index "app.public.prices_pkey"`) {
			t.Fatalf("pg_amcheck does not name the index in %s: %v\n%s", region, err, out)
		}
		if _, err := conn.Exec(ctx, "REINDEX INDEX public.prices_pkey"); err != nil {
			t.Fatalf("REINDEX in %s: %v", region, err)
		}
	}
	for _, region := range r.Names {
		if out, err := amcheck(ctx, r.DSN(region)); err != nil {
			t.Fatalf("pg_amcheck in %s: %v\n%s", region, err, out)
		}
	}

	out := r.releasedCommand(ctx, exitDiffers, "verify")
	for _, table := range []string{"public.users", "public.pages", "public.visits"} {
		if !strings.Contains(out, table) {
			t.Errorf("paxosctl verify does not name %s", table)
		}
	}
	r.releasedCommand(ctx, 0, "verify", "public.users", "--repair")
	r.releasedCommand(ctx, 0, "verify", "public.users")
	r.releasedCommand(ctx, exitDiffers, "verify", "public.pages", "--repair")
	r.seedFollowers(ctx, isRight)
	r.releasedCommand(ctx, 0, "verify")
	if now := r.Leader(); now != leader {
		t.Fatalf("%s leads instead of %s", now, leader)
	}
	r.prepare("backup", "now")

	r.upgradeCold(ctx)
	r.awaitNewestLevel()
	r.HandOver(followers[0])
	if _, err := r.Connect(followers[0]).Exec(ctx, "INSERT INTO prices SELECT * FROM prices WHERE product = 7"); !pgserver.IsCode(err, "23505") {
		t.Errorf("a duplicate in the next leader ends with %v", err)
	}
	r.exec("UPDATE pages SET views = views + 1")
	r.AwaitEqual()
	r.Backup(false)
	restored := cluster.Spare(t).DSN("restored")
	if _, err := r.Restore(restored, "--latest"); err != nil {
		t.Fatal(err)
	}
	for _, dsn := range []string{r.DSN(leader), r.DSN(followers[0]), r.DSN(followers[1]), restored} {
		if err := isRight(ctx, dsn); err != nil {
			t.Errorf("%s after the upgrade: %v", dsn, err)
		}
	}
}

func amcheck(ctx context.Context, dsn string) (output string, err error) {
	bin, err := postgres.BinDir()
	if err != nil {
		return "", err
	}
	out, err := exec.CommandContext(ctx, filepath.Join(bin, "pg_amcheck"), "--heapallindexed", "--exclude-schema=pg_catalog", dsn).CombinedOutput()
	return string(out), err
}
