package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/eventually"
)

// TestWorkloadsNotice lets each workload write to a single server, corrupts its tables
// in ways that must never happen, and expects the workload to report it: so every check
// can fail.
func TestWorkloadsNotice(t *testing.T) {
	t.Parallel()
	conn := postgrestest.Connect(t, postgrestest.Start(t, nil), "postgres")
	ctx := context.Background()
	exec := func(statements ...string) { t.Helper(); postgrestest.Exec(t, conn, statements...) }
	abortedOf := func(known map[int64]outcome) int64 {
		for id, o := range known {
			if o == aborted {
				return id
			}
		}
		t.Fatal("nothing was aborted")
		return 0
	}
	quiet := newRun(t, nil)
	quiet.features = features{withSequences, withOutcomes, withFragments}
	for _, w := range workloads(quiet) {
		exec(w.schema()...)
	}
	// On a single server, its own record of transactions is the truth.
	answer := func(ifCommitted, otherwise string) {
		exec(fmt.Sprintf(`CREATE OR REPLACE FUNCTION quorate.outcome(id text) RETURNS text
			RETURN CASE pg_xact_status(id::xid8) WHEN 'committed' THEN '%s' ELSE '%s' END`, ifCommitted, otherwise))
	}
	exec(`CREATE SCHEMA quorate`, `CREATE FUNCTION quorate.transaction_id() RETURNS text RETURN pg_current_xact_id()::text`)
	answer("committed", "never")
	// Two appends that did not overlap, one behind the other, change places.
	const swapped = `UPDATE list SET items = items[2:2] || items[1:1] || items[3:] WHERE key = (SELECT min(key) FROM list)`
	for _, c := range []struct {
		name  string
		make  func(r *run) workload
		spoil func(w workload)
		want  string // empty: nothing
	}{
		{"all is well", func(r *run) workload { return newBank(r) }, func(workload) {}, ""},
		{"money from nowhere", func(r *run) workload { return newBank(r) }, func(workload) { exec(`UPDATE account SET balance = balance + 1 WHERE id = 1`) }, "the total is"},
		{"a transfer is lost whole", func(r *run) workload { return newBank(r) }, func(workload) {
			exec(`WITH t AS (DELETE FROM transfer WHERE id = (SELECT min(id) FROM transfer) RETURNING *), s AS (UPDATE account SET balance = balance + amount FROM t WHERE account.id = source)
				UPDATE account SET balance = balance - amount FROM t WHERE account.id = target`)
		}, "was acknowledged and is lost"},
		{"an aborted transfer is there", func(r *run) workload { return newBank(r) }, func(w workload) {
			exec(fmt.Sprintf(`INSERT INTO transfer VALUES (%d, 1, 2, 0)`, abortedOf(w.(*bank).transfers)))
		}, "its transaction was aborted"},
		{"a list is well", func(r *run) workload { return newLists(r) }, func(workload) {}, ""},
		{"an append is lost", func(r *run) workload { return newLists(r) }, func(workload) { exec(`UPDATE list SET items = items[2:]`) }, "was acknowledged and is lost"},
		{"an append is there twice", func(r *run) workload { return newLists(r) }, func(workload) { exec(`UPDATE list SET items = items || items[1]`) }, "is there twice"},
		{"appends change places", func(r *run) workload { return newLists(r) }, func(workload) { exec(swapped) }, "stands before"},
		{"a session goes back", func(r *run) workload { return newLists(r) }, func(workload) { exec(`UPDATE list SET items = items[:1]`) }, "saw"},
		{"a read is no beginning", func(r *run) workload { return newLists(r) }, func(workload) { exec(swapped) }, "it is no beginning"},
		{"a register is well", func(r *run) workload { return newRegisters(r) }, func(workload) {}, ""},
		{"a register keeps an old value", func(r *run) workload { return newRegisters(r) }, func(workload) { exec(`UPDATE register SET value = -1`) }, "is not linearizable"},
		{"tickets are well", func(r *run) workload { return newTickets(r) }, func(workload) {}, ""},
		{"a sequence goes back", func(r *run) workload { return newTickets(r) }, func(workload) { exec(`SELECT setval('told', last_value - 10) FROM told`) }, "was handed out twice"},
		{"keys of a sequence come again", func(r *run) workload { return newTickets(r) }, func(workload) { exec(`SELECT setval('ticket_id_seq', last_value - 10) FROM ticket_id_seq`) }, "a key was there already"},
		{"a sequence is behind its keys", func(r *run) workload { return newTickets(r) }, func(workload) { exec(`SELECT setval('ticket_id_seq', last_value - 10) FROM ticket_id_seq`) }, "was set back"},
		{"outcomes are well", func(r *run) workload { return newReceipts(r) }, func(workload) {}, ""},
		{"a lost transaction is called committed", func(r *run) workload { return newReceipts(r) }, func(workload) { answer("committed", "committed") }, "said committed"},
		{"a commit is denied", func(r *run) workload { return newReceipts(r) }, func(workload) { answer("never", "never") }, "said never"},
		{"large ones are well", func(r *run) workload { w := newLarge(r); w.rest, w.tables = 0, 8; return w }, func(workload) {}, ""},
		{"a large one is torn", func(r *run) workload { w := newLarge(r); w.rest, w.tables = 0, 8; return w }, func(workload) { exec(`DELETE FROM large WHERE n = 3`) }, "are not whole"},
		{"tables are gone", func(r *run) workload { w := newLarge(r); w.rest, w.tables = 0, 8; return w }, func(workload) { exec(`DROP SCHEMA made CASCADE`, `CREATE SCHEMA made`) }, "was acknowledged and is lost"},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newRun(t, nil)
			w := c.make(r)
			exec(w.reset()...)
			session := &client{run: r, rng: rand.New(rand.NewPCG(1, 1)), conn: conn, region: "here"}
			work := func() {
				for range 30 {
					w.step(ctx, session)
				}
			}
			work()
			open := func() (look, leave func()) {
				rd, ok := w.(reader)
				if !ok {
					return func() {}, func() {}
				}
				seen := rd.open("here")
				look = func() {
					if err := rd.read(ctx, conn, seen); err != nil {
						t.Fatal(err)
					}
				}
				return look, func() { rd.close(seen) }
			}
			// One session ends before the corruption, and one continues.
			look, leave := open()
			look()
			leave()
			look, leave = open()
			look()
			c.spoil(w)
			look()
			if !strings.Contains(strings.Join(r.violations, "\n"), c.want) || c.want == "" {
				work()
			}
			leave()
			if err := w.check(ctx, r, conn); err != nil {
				t.Fatal(err)
			}
			found := strings.Join(r.violations, "\n")
			if c.want == "" && found != "" || !strings.Contains(found, c.want) {
				t.Errorf("found %q, want %q", found, c.want)
			}
		})
	}
}

// TestPgbenchIsCounted runs pgbench while waits in COMMIT are cancelled and terminated.
// Its counts must still be right, and the check must notice corruptions of its tables.
func TestPgbenchIsCounted(t *testing.T) {
	t.Parallel()
	server := postgrestest.Start(t, nil)
	conn := postgrestest.Connect(t, server, "postgres")
	ctx := context.Background()
	r := newRun(t, nil)
	w := newTPCB(r)
	w.dsn = func(string) string { return server.DSN("postgres") }
	w.length = "--transactions=200" // however long the first ones wait
	postgrestest.Exec(t, conn, w.schema()...)
	postgrestest.RequireStandby(t, conn, "nobody")
	r.leads("here")
	done := make(chan struct{})
	go func() {
		defer close(done)
		w.step(ctx, nil)
	}()
	var ended string // the first, which may take a moment to notice
	for _, end := range []string{"pg_cancel_backend", "pg_terminate_backend"} {
		eventually.NoError(t, time.Minute, end, func(ctx context.Context) error {
			return conn.QueryRow(ctx, `WITH w AS MATERIALIZED (SELECT pid, pid || ' ' || xact_start AS name FROM pg_stat_activity WHERE wait_event = 'SyncRep')
				SELECT name FROM w WHERE name <> $1 AND `+end+`(pid) LIMIT 1`, ended).Scan(&ended)
		})
	}
	postgrestest.Exec(t, conn, `ALTER SYSTEM RESET synchronous_standby_names`, `SELECT pg_reload_conf()`)
	<-done
	if w.unknown != 2 || w.acknowledged == 0 {
		t.Errorf("%d transactions are acknowledged, and the outcome of %d is not known instead of 2", w.acknowledged, w.unknown)
	}
	for _, c := range []struct{ spoil, want string }{
		{`SELECT`, ""},
		{`UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid = 1`, "the balances of 1 accounts"},
		{`UPDATE pgbench_tellers SET tbalance = tbalance + 1 WHERE tid = (SELECT tid FROM pgbench_history LIMIT 1)`, "1 balances do not agree"},
		{`INSERT INTO pgbench_history SELECT 0, 1, 1, 0 FROM generate_series(1, 3)`, "the outcome of 2 is not known"},
		{`DELETE FROM pgbench_history`, "were acknowledged, and the history has 0"},
	} {
		r.violations = nil
		postgrestest.Exec(t, conn, c.spoil)
		if err := errors.Join(w.read(ctx, conn, "here"), w.check(ctx, r, conn)); err != nil {
			t.Fatal(err)
		}
		if found := strings.Join(r.violations, "\n"); c.want == "" && found != "" || !strings.Contains(found, c.want) {
			t.Errorf("%s: found %q, want %q", c.spoil, found, c.want)
		}
	}
}

// canTell corrupts the cluster as faults might, and expects the check for each kind of
// corruption to report it. It repairs everything afterwards.
func (r *run) canTell(ctx context.Context) error {
	// Some regions have not replayed yet that the tables were emptied after the last
	// round, and would undo the corruption.
	if err := r.eventually(ctx, time.Minute, r.equal); err != nil {
		return err
	}
	lead := r.leading()
	region := r.other(lead, 0)
	// Changes with another region's origin are not captured, so only this test knows of
	// them.
	unseen := func(sql string) func() error {
		return func() error {
			conn, err := pgx.Connect(ctx, r.DSN(region)+"?synchronous_commit=local&default_transaction_read_only=off")
			if err != nil {
				return err
			}
			defer conn.Close(ctx)
			_, err = conn.Exec(ctx, `SELECT set_config('quorate.sidecar', 'on', false), pg_replication_origin_create('quorate_0000000000000001_nemesis'); SELECT set_config('quorate.sidecar', 'on', false), pg_replication_origin_session_setup('quorate_0000000000000001_nemesis')`)
			if err == nil {
				_, err = conn.Exec(ctx, sql)
			}
			_, after := conn.Exec(ctx, `SELECT pg_replication_origin_session_reset(); SELECT pg_replication_origin_drop('quorate_0000000000000001_nemesis')`)
			return errors.Join(err, after)
		}
	}
	server := func(sql string) func() error {
		return func() error { var ignored string; return r.beside(ctx, region, sql, &ignored) }
	}
	var session *pgx.Conn
	left := filepath.Join(r.logDir(region), "left")
	stray := exec.Command("sleep", "600")
	for _, c := range []struct {
		want        string
		spoil, mend func() error
		check       func(context.Context) error
	}{
		{"account: ", unseen(`UPDATE account SET balance = balance + 1 WHERE id = 1`), unseen(`UPDATE account SET balance = balance - 1 WHERE id = 1`), r.equal},
		{"sessions of clients", func() (err error) { session, err = connect(ctx, r.DSN(region), nil); return err }, func() error { return session.Close(ctx) }, r.gone},
		{"1 of them idle", server(`SELECT pg_create_physical_replication_slot('left')::text`), server(`SELECT pg_drop_replication_slot('left')::text`), r.normal},
		{"bytes of WAL", server(`SELECT pg_create_physical_replication_slot('left', true)::text || (SELECT string_agg(pg_switch_wal()::text || pg_logical_emit_message(false, 'quorate', ''), '') FROM generate_series(1, 2 + ` + fmt.Sprint(normalWALBytes) + ` / pg_size_bytes(current_setting('wal_segment_size'))))`),
			server(`SELECT pg_drop_replication_slot('left')::text`), r.normal},
		{"the log of", func() error { return errors.Join(os.WriteFile(left, nil, 0o600), os.Truncate(left, 2*normalLogBytes)) }, func() error { return os.Remove(left) }, r.normal},
		{"sleep", func() error { stray.Dir = filepath.Join(r.Dir, region); return stray.Start() }, func() error { _ = stray.Process.Kill(); _ = stray.Wait(); return nil }, r.normal},
	} {
		if err := c.spoil(); err != nil {
			return fmt.Errorf("bring about that %q: %w", c.want, err)
		}
		told := r.eventually(ctx, *within, func(ctx context.Context) error {
			if err := c.check(ctx); err == nil || !strings.Contains(err.Error(), c.want) {
				return fmt.Errorf("a check says %v, and was to say %q", err, c.want)
			}
			return nil
		})
		if err := c.mend(); err != nil {
			return fmt.Errorf("mend that %q: %w", c.want, err)
		}
		if told != nil {
			return told
		}
	}
	return nil
}
