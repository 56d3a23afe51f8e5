package upgrade

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/sidecar/status/admin"
	"quorate/test/cluster"
)

// check runs DDL, draws from sequences, and compares the regions.
func (r *upgrading) check(stage string) {
	r.t.Helper()
	begun := time.Now()
	r.steps++
	r.exec(fmt.Sprintf(`CREATE TABLE step%d (id int PRIMARY KEY, at timestamptz DEFAULT now(), mood text)`, r.steps),
		fmt.Sprintf(`INSERT INTO step%d (id) SELECT generate_series(1, 100)`, r.steps),
		fmt.Sprintf(`ALTER TABLE step%d ADD COLUMN price numeric(10,2) DEFAULT 9.99, ALTER id TYPE bigint`, r.steps),
		fmt.Sprintf(`CREATE INDEX ON step%d (mood, price)`, r.steps),
		fmt.Sprintf(`CREATE VIEW seen%d AS SELECT id, price FROM step%[1]d`, r.steps),
		fmt.Sprintf(`ALTER TABLE drawn ADD COLUMN step%d int`, r.steps),
		// Values that another leader handed out already would violate its keys.
		fmt.Sprintf(`INSERT INTO drawn (body, step%d) SELECT 'drawn', n FROM generate_series(1, 50) n`, r.steps))
	r.writers.Quietly(func() {
		r.AwaitEqual()
		r.sameSchema()
		r.writers.Check(r.t)
	})
	if r.t.Failed() {
		r.t.Fatalf("after the stage: %s", stage)
	}
	r.t.Logf("%s: well after %v", stage, time.Since(begun).Round(time.Millisecond))
}

// sameSchema compares what pg_dump says of owners, grants and objects.
func (r *upgrading) sameSchema() {
	r.t.Helper()
	var first string
	for i, region := range r.Names {
		out, err := exec.Command("pg_dump", "-s", "-n", "public", "-d", r.DSN(region)).Output()
		if err != nil {
			r.t.Fatalf("dump the schema of %s: %v", region, err)
		}
		var lines []string
		for line := range strings.Lines(string(out)) {
			if line != "\n" && !strings.HasPrefix(line, `\`) { // \restrict has a random word.
				lines = append(lines, line)
			}
		}
		schema := strings.Join(lines, "")
		if i == 0 {
			first = schema
		}
		if schema != first {
			r.t.Errorf("the schema of %s differs from that of %s:\n%s\n---\n%s", region, r.Names[0], schema, first)
		}
	}
}

// awaitLevel waits until the database of a region has a log level.
func (r *upgrading) awaitLevel(region string, want int) {
	r.t.Helper()
	conn := r.Connect(region)
	r.Eventually(time.Minute, fmt.Sprintf("log level %d in %s", want, region), func(ctx context.Context) error {
		got, err := catalog.ReadLevel(ctx, conn)
		if err == nil && got != want {
			err = fmt.Errorf("it is %d", got)
		}
		return err
	})
}

// awaitNewestLevel waits until all regions have this tree's log level, and checks their dumps.
func (r *upgrading) awaitNewestLevel() {
	r.t.Helper()
	for _, region := range r.Names {
		r.awaitLevel(region, catalog.LevelMax)
		requireNothingOfQuorate(r.t, "pg_dump", r.DSN(region))
	}
}

// awaitTrue waits until a query gives true in a database.
func (r *upgrading) awaitTrue(dsn, sql string, args ...any) {
	r.t.Helper()
	r.Eventually(time.Minute, fmt.Sprintf("%s with %v in %s", sql, args, dsn), func(ctx context.Context) error {
		conn, err := pgx.Connect(ctx, dsn)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		var holds bool
		if err = conn.QueryRow(ctx, sql, args...).Scan(&holds); err == nil && !holds {
			err = errors.New("it is false")
		}
		return err
	})
}

// ofQuorate matches a line of a dump that names one of Quorate's schemas or objects.
var ofQuorate = regexp.MustCompile(`(?m)^.*(\bquorate[._]|(SCHEMA|PUBLICATION) quorate\b).*$`)

// requireNothingOfQuorate checks a superuser's dump that was taken without filters.
func requireNothingOfQuorate(t *testing.T, pgDump, dsn string) {
	t.Helper()
	out, err := exec.Command(pgDump, "--schema-only", "-d", dsn).CombinedOutput()
	if err != nil {
		t.Fatalf("pg_dump: %v\n%s", err, out)
	}
	if lines := ofQuorate.FindAll(out, 10); lines != nil {
		t.Errorf("the dump has objects of Quorate: %q", lines)
	}
}

// refuses waits until a region's sidecar says why it does not use the database.
func (r *upgrading) refuses(region, why string) {
	r.t.Helper()
	r.Eventually(30*time.Second, region+" refuses its database", func(context.Context) error {
		if s := r.Region(region); s.State != admin.StateStopped || !strings.Contains(s.Health, why) {
			return fmt.Errorf("it is %s: %s", s.State, s.Health)
		}
		return nil
	})
}

// restoresLatest restores the newest state in the backup store, which must be the leader's.
// Writers have stopped.
func (r *upgrading) restoresLatest(ctx context.Context) {
	t := r.t
	t.Helper()
	r.Backup(false)
	want, err := cluster.StateOf(ctx, r.DSN(r.Leader()))
	if err != nil {
		t.Fatal(err)
	}
	restored := cluster.Spare(t).DSN("restored")
	if _, err := r.Restore(restored, "--latest"); err != nil {
		t.Fatal(err)
	}
	if err := want.Differences(ctx, restored, false); err != nil {
		t.Error(err)
	}
}
