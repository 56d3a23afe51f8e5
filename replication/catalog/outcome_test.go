package catalog_test

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/test/eventually"
	"quorate/test/skip"
)

// history is what happened in the logs of a cluster, and what became of its transactions.
type history struct {
	logs      map[string][]catalog.LogRow
	committed map[string]bool // by id
}

// randomHistory has two regions lead main and eu in turn. They often get a new server, which
// begins with the same transaction numbers as the old one.
func randomHistory(r *rand.Rand) history {
	type database struct {
		region           string
		incarnation, xid uint64
	}
	h := history{logs: map[string][]catalog.LogRow{}, committed: map[string]bool{}}
	regions := []*database{{region: "r2", incarnation: 1}, {region: "r3", incarnation: 2}}
	incarnations := uint64(2)
	leaders := map[string]database{}
	add := func(log string, row catalog.LogRow) {
		row.Slot = uint64(len(h.logs[log]) + 1)
		h.logs[log] = append(h.logs[log], row)
	}
	for range 12 {
		db, log := regions[r.IntN(2)], []string{"main", "eu"}[r.IntN(2)]
		if r.IntN(2) == 0 {
			incarnations++
			db.incarnation, db.xid = incarnations, 0
		}
		writer := catalog.OpeningOf(db.region, db.incarnation)
		if leaders[log].incarnation != db.incarnation {
			leaders[log] = *db
			add(log, catalog.LogRow{Opening: writer})
		}
		for range 3 {
			db.xid++
			slot := fmt.Sprintf("%d%013d", map[string]int{"main": 0, "eu": 2}[log], len(h.logs[log]))
			if r.IntN(3) == 0 { // taken before the first write
				slot = fmt.Sprint(len(h.logs["main"]))
			}
			commits := r.IntN(2) == 0
			h.committed[fmt.Sprintf("%s:%s:%d", writer, slot, db.xid)] = commits
			if commits {
				add(log, catalog.LogRow{Transaction: db.xid, Time: time.Unix(1_800_000_000, 0), Region: db.region, Incarnation: db.incarnation, Rows: 1})
			}
		}
	}
	return h
}

// Whatever part of the logs a region has, an answer of quorate.outcome is right or indefinite.
func TestOutcomeIsNeverWrong(t *testing.T) {
	t.Parallel()
	_, own := installed(t)
	state := catalog.State{Shard: "main", Region: "r1", Leader: "r2", Regions: []catalog.RegionState{{Region: "r1"}, {Region: "r2"}, {Region: "r3"}}}
	if err := catalog.Publish(ctx(t), own, state); err != nil {
		t.Fatal(err)
	}
	answers := map[string]int{}
	for seed := range uint64(16) {
		r := rand.New(rand.NewPCG(seed, 0))
		h := randomHistory(r)
		place(t, own, []catalog.Placed{eu, apart(eu)}[seed%2])
		postgrestest.Exec(t, own, "TRUNCATE quorate.log_columns")
		for _, log := range []string{"main", "eu"} {
			rows := h.logs[log]
			switch from := r.IntN(len(rows) + 1); r.IntN(4) {
			case 0: // pruned
				rows = rows[from:]
			case 1: // not all published yet
				rows = rows[:from]
			case 2: // with a gap
				if to := from + 3; to < len(rows) {
					rows = append(append(rows[:from:from], catalog.LogRow{Slot: rows[to].Slot, Gap: true}), rows[to:]...)
				}
			}
			appendLog(t, own, catalog.LogBatch{Shard: log, Rows: rows})
		}
		for id, committed := range h.committed {
			got := query[string](t, own, "SELECT quorate.outcome($1)", id)
			answers[got]++
			if got == "committed" && !committed || got == "never" && committed {
				t.Errorf("seed %d: the outcome of %s is %s", seed, id, got)
			}
		}
	}
	if answers["committed"] < 100 || answers["never"] < 40 {
		t.Errorf("too few definite answers: %v", answers)
	}
}

// Rows that an earlier version stored do not name the incarnation: the openings do.
func TestOutcomeAfterANewServerInAFormerVersion(t *testing.T) {
	own := withRegions(t)
	rows := append([]catalog.LogRow{{Slot: 1, Opening: catalog.OpeningOf("r2", 1)}, {Slot: 2, Opening: catalog.OpeningOf("r2", 7)}}, simple(3, 3).Rows...)
	appendFormerly(t, own, catalog.LogBatch{Shard: "main", Rows: rows})
	for id, want := range map[string]string{"r2:0000000000000001:1:1003": "never", "r2:0000000000000007:2:1003": "committed"} {
		if got := query[string](t, own, "SELECT quorate.outcome($1)", id); got != want {
			t.Errorf("the outcome of %s is %s, want %s", id, got, want)
		}
	}
}

func TestOutcomeOfOwnTransactions(t *testing.T) {
	skip.Unless(t, skip.Quick)
	t.Parallel()
	s, own := installed(t)
	open(t, own, 1)
	region := query[string](t, own, "SELECT region FROM quorate.identity")
	if err := catalog.Publish(ctx(t), own, catalog.State{Shard: "main", Region: region, Regions: []catalog.RegionState{{Region: region}}}); err != nil {
		t.Fatal(err)
	}
	client := postgrestest.Connect(t, s, "postgres")
	ended := func(by string) string {
		postgrestest.Exec(t, client, "BEGIN")
		defer postgrestest.Exec(t, client, by)
		return query[string](t, client, "SELECT quorate.transaction_id()")
	}
	is := func(what, id, want string) {
		t.Helper()
		if got := query[string](t, own, "SELECT quorate.outcome($1)", id); got != want {
			t.Errorf("the outcome of %s is %s, want %s", what, got, want)
		}
	}
	committed, aborted := ended("COMMIT"), ended("ROLLBACK")
	err := pgx.BeginFunc(ctx(t), own, func(pgx.Tx) error { return catalog.RecordRepair(ctx(t), own, "eu", 1, 1, 1) })
	if err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, own, "UPDATE quorate.repair SET at = at - interval '1 minute'")
	is("a commit before a repair", committed, "unknown")
	is("an aborted transaction", aborted, "never")

	postgrestest.Exec(t, client, "CREATE SCHEMA eu")
	place(t, own, eu)
	openGate(t, own, eu, 1, 0)
	if log := query[*string](t, own, "SELECT quorate.log_named($1)", ended("ROLLBACK")); log == nil || *log != "main" {
		t.Error("an id does not name main's log while that is the only one")
	}

	// A backup shows a transaction that was running as aborted, though it may have committed.
	postgrestest.Exec(t, own, "TRUNCATE quorate.open, quorate.gate_2")
	is("an aborted transaction on a server that no sidecar has accepted", aborted, "unsettled")
}

// A standby that people have named after Quorate does not show that a majority has a commit.
func TestOutcomeTrustsOnlyTheSidecar(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	postgrestest.Exec(t, own, "SET synchronous_commit = local")
	committed := query[string](t, own, "SELECT pg_current_xact_id()::text")
	if err := catalog.EnsureSynchronous(ctx(t), own, "quorate"); err != nil {
		t.Fatal(err)
	}
	for slot, want := range map[string]string{"quorate_backup": "unsettled", "quorate_0000000000000001": "committed"} {
		standby := confirmAll(t, s, own, slot)
		if got := query[string](t, own, "SELECT quorate.outcome_here($1::text::xid8)", committed); got != want {
			t.Errorf("beside a standby with the replication slot %s, the outcome is %s, want %s", slot, got, want)
		}
		standby.Close(ctx(t))
	}
}

// confirmAll starts a synchronous standby on a new replication slot, which confirms all that the server will write.
func confirmAll(t *testing.T, s *postgres.Server, own *pgx.Conn, slot string) *pgconn.PgConn {
	t.Helper()
	postgrestest.Exec(t, own, "SELECT pg_create_physical_replication_slot('"+slot+"', true)")
	standby, err := pgconn.Connect(ctx(t), s.DSN("postgres")+"?replication=true&application_name=quorate")
	if err != nil {
		t.Fatal(err)
	}
	flushed, err := pglogrepl.ParseLSN(query[string](t, own, "SELECT pg_current_wal_flush_lsn()::text"))
	if err == nil {
		err = pglogrepl.StartReplication(ctx(t), standby, slot, flushed, pglogrepl.StartReplicationOptions{Mode: pglogrepl.PhysicalReplication})
	}
	if err == nil {
		err = pglogrepl.SendStandbyStatusUpdate(ctx(t), standby, pglogrepl.StandbyStatusUpdate{WALWritePosition: flushed + 1<<30})
	}
	if err != nil {
		t.Fatal(err)
	}
	eventually.True(t, time.Minute, "the standby is synchronous", func() bool {
		return query[bool](t, own, "SELECT EXISTS (SELECT FROM pg_stat_replication r JOIN pg_replication_slots s ON s.active_pid = r.pid WHERE slot_name = $1 AND sync_state = 'sync')", slot)
	})
	return standby
}

// After a crash, anybody can take a lost id before the sidecar is back, and commit what needs no open fence.
func TestOutcomeOfAnIDThatWasAssignedAgain(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	lead := func() {
		t.Helper()
		if err := catalog.Publish(ctx(t), own, catalog.State{Shard: "main", Region: "r1", Regions: []catalog.RegionState{{Region: "r1"}}}); err != nil {
			t.Fatal(err)
		}
		open(t, own, 1)
	}
	lead()
	client := postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, client, "CHECKPOINT", "BEGIN")
	lost := query[string](t, client, "SELECT quorate.transaction_id()")
	if err := s.Stop(ctx(t), syscall.SIGQUIT); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	client, own = postgrestest.Connect(t, s, "postgres"), sidecar(t, s)
	postgrestest.Exec(t, client, "SET synchronous_commit = local")
	for query[bool](t, client, "SELECT pg_current_xact_id() < xid FROM quorate.parse_transaction_id($1)", lost) {
		continue
	}
	want := "unknown"
	if query[bool](t, own, "SELECT pg_xact_status(xid) = 'aborted' FROM quorate.parse_transaction_id($1)", lost) {
		want = "never" // a background process has happened to write the id to the disk
	}

	lead()
	if err := catalog.EnsureSynchronous(ctx(t), own, "quorate"); err != nil {
		t.Fatal(err)
	}
	defer confirmAll(t, s, own, "quorate_0000000000000001").Close(ctx(t))
	if got := query[string](t, own, "SELECT quorate.outcome($1)", lost); got != want {
		t.Errorf("the outcome of a lost transaction is %s, want %s", got, want)
	}
	later := query[string](t, client, "SELECT quorate.transaction_id()")
	lead()
	if got := query[string](t, own, "SELECT quorate.outcome($1)", later); got != "committed" {
		t.Errorf("the outcome of a commit after the sidecar's return is %s", got)
	}
}

// ROLLBACK TO lets a transaction go on in another shard. Whatever it does with savepoints, no id
// that it has taken or announced may name another log than the one in which it commits.
func TestIDNamesOnlyTheLogOfTheCommit(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	open(t, own, 1)
	postgrestest.Exec(t, postgrestest.Connect(t, s, "postgres"), "CREATE SCHEMA eu", "CREATE TABLE eu.t (id int)", "CREATE TABLE t (id int)")
	place(t, own, apart(eu))
	openGate(t, own, apart(eu), 1, 0)
	if err := catalog.PublishApplied(ctx(t), own, "eu", 7); err != nil {
		t.Fatal(err)
	}

	var ids []string
	client := listening(t, s, &ids)

	inserts := map[string]string{"main": "INSERT INTO t VALUES (1)", "eu": "INSERT INTO eu.t VALUES (1)"}
	for seed := range uint64(60) {
		r := rand.New(rand.NewPCG(seed, 0))
		var steps []string
		run := func(sql string) {
			steps = append(steps, sql)
			postgrestest.Exec(t, client, sql)
		}
		name := func() string {
			steps = append(steps, "id")
			id := query[string](t, client, "SELECT quorate.transaction_id()")
			ids = append(ids, id)
			return id
		}
		var log string     // in which the transaction has written
		var saved []string // log, at each savepoint
		write := func() {
			log = cmp.Or(log, []string{"main", "eu"}[r.IntN(2)])
			run(inserts[log])
		}
		ids = nil
		run("BEGIN")
		for range 10 {
			switch step, last := r.IntN(6), len(saved)-1; {
			case step == 0:
				write()
			case step == 1:
				name()
			case step == 2 || last < 0:
				run("SAVEPOINT s")
				saved = append(saved, log)
			case step == 3:
				run("RELEASE s")
				saved = saved[:last]
			default:
				run("ROLLBACK TO s")
				log = saved[last]
			}
		}
		write()
		for range saved {
			run("RELEASE s")
		}
		final := name()
		run("COMMIT")
		for _, id := range ids {
			named := query[string](t, own, "SELECT coalesce(quorate.log_named($1), 'none')", id)
			if named != log && (named != "none" || id == final) {
				t.Errorf("seed %d: id %s names log %s, but the transaction committed in %s: %q", seed, id, named, log, steps)
			}
		}
	}
}
