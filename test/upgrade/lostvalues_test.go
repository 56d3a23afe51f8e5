package upgrade

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/test/cluster"
)

// The followers of a cluster of release 0.6 lack values that its leader has acknowledged. The steps of CHANGELOG.md
// find and mend that with the released programs, so that the next leader has the values. A restore does not pass such
// a row unless it is told to, and the upgraded cluster compares itself without waiting for the next day.
func TestLostValuesAreMendedBeforeTheUpgrade(t *testing.T) {
	ctx, r := found(t, release06, "--backup")
	leader := r.Leader()
	r.awaitLevel(leader, r.from.level)
	r.exec("CREATE TABLE orders (id int PRIMARY KEY)", "CREATE TABLE notes (id int)", "CREATE TABLE staged (id int PRIMARY KEY, note text)")
	firstImage := regexp.MustCompile(`stored image (\S+)`).FindStringSubmatch(r.prepare("backup", "now"))
	if firstImage == nil {
		t.Fatal("paxosctl backup now names no image")
	}
	hasValues := r.loseValues(ctx)

	if out := r.releasedCommand(ctx, exitDiffers, "verify"); !strings.Contains(out, "public.orders") || !strings.Contains(out, "public.notes") {
		t.Fatal("paxosctl verify does not name both tables")
	}
	r.releasedCommand(ctx, 0, "verify", "public.orders", "--repair")
	r.seedFollowers(ctx, hasValues)
	r.releasedCommand(ctx, 0, "verify")
	r.prepare("backup", "now")
	if now := r.Leader(); now != leader {
		t.Fatalf("%s leads instead of %s", now, leader)
	}

	r.whileAway = r.hasComparedToday(ctx)
	upgraded := time.Now()
	r.upgradeCold(ctx)
	r.AwaitEqual()
	for _, region := range r.Names {
		if err := hasValues(ctx, r.DSN(region)); err != nil {
			t.Errorf("%s after the upgrade: %v", region, err)
		}
	}

	spare := cluster.Spare(t)
	if _, err := r.Restore(spare.DSN("past"), "--image", firstImage[1], "--latest"); err == nil || !strings.Contains(err.Error(), "--accept-lost-values") {
		t.Errorf("a restore across the row ends with %v, want a refusal that names the way on", err)
	}
	if out, err := r.Restore(spare.DSN("past"), "--image", firstImage[1], "--latest", "--accept-lost-values"); err != nil || !strings.Contains(out, "wrong values in table public.notes") {
		t.Errorf("a restore that accepts the row must name its table: %v\n%s", err, out)
	}
	if _, err := r.Restore(spare.DSN("restored"), "--latest"); err != nil {
		t.Error(err)
	} else if err := hasValues(ctx, spare.DSN("restored")); err != nil {
		t.Errorf("restored from the new image: %v", err)
	}

	r.Eventually(3*time.Minute, "a pass that began after the upgrade", func(ctx context.Context) error {
		out, _ := r.Paxosctl("status")
		at := regexp.MustCompile(`found equal on (\S+ \S+) UTC`).FindStringSubmatch(out)
		if at == nil || at[1] < upgraded.UTC().Format(time.DateTime) {
			return errors.New(out)
		}
		return nil
	})
}

// loseValues adds a column to two tables while a batch fails behind a savepoint, and then fills it in the batch's
// transaction. It returns a function that fails for a database without these values.
func (r *upgrading) loseValues(ctx context.Context) (hasValues func(ctx context.Context, dsn string) error) {
	r.t.Helper()
	job := r.Connect(r.Leader())
	// The fault needs a decoder that reads the batch only after its rollback, as it nearly always does.
	for try := range 5 {
		column := "amount" + strconv.Itoa(try)
		hasValues = func(ctx context.Context, dsn string) error {
			conn, err := pgx.Connect(ctx, dsn)
			if err != nil {
				return err
			}
			defer conn.Close(ctx)
			_, err = conn.Exec(ctx, fmt.Sprintf("DO $$ BEGIN ASSERT (SELECT sum(%s) FROM (TABLE orders UNION ALL TABLE notes) t) = 200, 'a value is lost'; END $$", column))
			return err
		}
		if _, err := job.Exec(ctx, "BEGIN; SAVEPOINT batch; INSERT INTO staged VALUES (0, 'x')"); err != nil {
			r.t.Fatal(err)
		}
		r.exec(fmt.Sprintf("ALTER TABLE orders ADD %s int; ALTER TABLE notes ADD %[1]s int", column))
		if _, err := job.Exec(ctx, "INSERT INTO staged SELECT i % 8000, 'x' FROM generate_series(1, 8000) i"); err == nil {
			r.t.Fatal("the batch has not failed")
		}
		const fill = "ROLLBACK TO batch; INSERT INTO orders (id, %s) VALUES (%d, 100); INSERT INTO notes (id, %[1]s) VALUES (%[2]d, 100); COMMIT"
		if _, err := job.Exec(ctx, fmt.Sprintf(fill, column, try)); err != nil {
			r.t.Fatal(err)
		}
		follower := r.Others(r.Leader())[0]
		conn := r.Connect(follower)
		r.Eventually(time.Minute, "the rows in "+follower, func(ctx context.Context) error {
			return conn.QueryRow(ctx, "SELECT id FROM notes WHERE id = $1", try).Scan(new(int))
		})
		if hasValues(ctx, r.DSN(follower)) != nil {
			return hasValues
		}
	}
	r.t.Fatal("the released programs have lost no value: does this PostgreSQL still have the fault?")
	return nil
}

// hasComparedToday returns a function that gives a region the file of a release that has just ended a pass. A new
// cluster would write it only after minutes.
func (r *upgrading) hasComparedToday(ctx context.Context) func(region string) {
	r.t.Helper()
	var id string
	if err := r.Connect(r.Leader()).QueryRow(ctx, "SELECT cluster_id FROM quorate.identity").Scan(&id); err != nil {
		r.t.Fatal(err)
	}
	number, err := strconv.ParseUint(id, 16, 64)
	if err != nil {
		r.t.Fatal(err)
	}
	state := fmt.Appendf(nil, `{"cluster":%d,"epoch":1,"serial":1,"began":%q}`, number, time.Now().UTC().Format(time.RFC3339))
	return func(region string) {
		if err := os.WriteFile(filepath.Join(r.Dir, region, "quorate", "comparison.json"), state, 0o644); err != nil {
			r.t.Fatal(err)
		}
	}
}
