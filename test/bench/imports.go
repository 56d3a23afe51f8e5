package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
)

// importTables are those of importsOf. The partition has taken single rows, as that of a day does before its nightly load.
func importTables(rows int) []string {
	return slices.Concat([]string{
		jobTables[0],
		"CREATE TABLE upserted (id int PRIMARY KEY, note text NOT NULL)",
		"CREATE TABLE announced (id int PRIMARY KEY, note text)",
		"CREATE TABLE documents (id int PRIMARY KEY, body bytea); ALTER TABLE documents ALTER body SET STORAGE EXTERNAL",
		"CREATE TABLE events (day int, id int, note text) PARTITION BY LIST (day); CREATE TABLE today PARTITION OF events FOR VALUES IN (1)",
		fmt.Sprintf("CREATE TABLE keyless (id int, note text); INSERT INTO keyless SELECT n, repeat(md5(n::text), 3) FROM generate_series(1, %d) n", rows),
		"CREATE TABLE inbox (id int PRIMARY KEY, n int); INSERT INTO inbox SELECT n, 0 FROM generate_series(1, 2000) n",
	}, slices.Repeat([]string{"INSERT INTO events VALUES (1, 0, 'single')"}, 110))
}

// importsOf returns the shapes of ordinary imports that a plain bulk statement does not have.
func importsOf(rows int) []job {
	return []job{
		{"upserts", fmt.Sprintf(`DO $$ BEGIN FOR low IN 1..%d BY 5000 LOOP BEGIN
			INSERT INTO upserted SELECT n, CASE WHEN n %% 15000 <> 0 THEN repeat('x', 20 + (hashint4(n) & 127)) END
				FROM generate_series(low, low + 4999) n ON CONFLICT (id) DO UPDATE SET note = excluded.note;
			EXCEPTION WHEN not_null_violation THEN END; END LOOP; END $$`, rows)},
		{"messages", fmt.Sprintf(`DO $$ BEGIN FOR n IN 1..%d LOOP
			BEGIN INSERT INTO announced VALUES (n, repeat('x', 100)); EXCEPTION WHEN unique_violation THEN END;
			PERFORM pg_logical_emit_message(true, 'outbox', n::text); END LOOP; END $$`, rows/10)},
		{"documents", "INSERT INTO documents SELECT n, convert_to(repeat(md5(n::text), 16000), 'UTF8') FROM generate_series(1, 200) n"},
		{"partition", fmt.Sprintf("DO $$ BEGIN INSERT INTO events SELECT 1, n, repeat('x', 100) FROM generate_series(1, %d) n; END $$", rows)},
		{"keyless", "UPDATE keyless SET note = upper(note)"},
	}
}

// imports measures what those cost other clients, as jobs does.
func (b *bench) imports(ctx context.Context) error {
	rows := min(b.jobRows*4/3, 600_000)
	pair, err := b.startJobPair(ctx, "import", sandbox.WANNone, importTables(rows))
	if err != nil {
		return err
	}
	defer pair.stop()
	if _, err := b.runJobs(ctx, "import", pair, importsOf(rows)); err != nil {
		return err
	}
	var longest [2]time.Duration
	for i, m := range pair.both {
		if longest[i], err = m.batchBesideFreeJob(ctx, rows); err != nil {
			return fmt.Errorf("a small batch beside a job: %w", err)
		}
	}
	b.report.add(figure{name: "import_bystander_statement", quorate: longest[0].Seconds(), peer: (jobFactor*longest[1] + jobWaitMargin).Seconds(),
		target: "<=1", unit: "s", peerIs: allowedBesideStandby(jobWaitMargin)})
	return nil
}

// batchBesideFreeJob returns the longest time of an UPDATE of 2 000 rows beside a job that has turned its brake off.
// The time leaves out the COMMIT, which has to wait behind the rows of such a job.
func (m migrated) batchBesideFreeJob(ctx context.Context, rows int) (longest time.Duration, err error) {
	if err := m.settle(ctx); err != nil {
		return 0, err
	}
	conn, err := pgx.Connect(ctx, m.primary)
	if err != nil {
		return 0, err
	}
	defer closeNow(conn)
	ended := make(chan error, 1)
	go func() {
		ended <- exec1(ctx, m.primary, fmt.Sprintf("SET quorate.brake = off; INSERT INTO events SELECT 1, n, repeat('x', 100) FROM generate_series(1, %d) n", 3*rows))
	}()
	for {
		begun := time.Now()
		_, err := conn.Exec(ctx, "BEGIN; UPDATE inbox SET n = n + 1")
		longest = max(longest, time.Since(begun))
		if err == nil {
			_, err = conn.Exec(ctx, "ROLLBACK")
		}
		if err != nil {
			return 0, errors.Join(err, <-ended)
		}
		select {
		case err := <-ended:
			return longest, err
		case <-time.After(100 * time.Millisecond):
		}
	}
}
