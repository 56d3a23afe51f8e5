package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// The grid varies one thing at a time: the table and the work in a cluster without shards, and then the cluster.
// This part counts on the leader's server alone, where each variant of the cluster is a copy of the leader's database.

const (
	asSidecar   = "SET quorate.bookkeeping = on"
	placeEU     = "SELECT quorate.place_shard('eu', 2, '{eu}', 'r1', true, 1)"
	publishEU   = `INSERT INTO quorate.published (shard, at, state) VALUES ('eu', now(), '{"applied": 1}')`
	openEU      = "SELECT quorate.move_gate('eu', 'eu', 1000000, 1, true)"
	dropEU      = "SELECT quorate.place_shard('eu', 2, '{}', 'r1', false, 2)"
	permitEarly = "SELECT quorate.permit_early(3600000)"
	moreShards  = "SELECT quorate.place_shard('s' || n, n, ARRAY['s' || n], 'r2', true, 1) FROM generate_series(3, 21) n"
)

// moreSequences creates n sequences, in public and in the schemas of moreShards.
func moreSequences(n int) string {
	return `DO $$ DECLARE silenced jsonb := quorate.silence_event_triggers(); BEGIN
		FOR n IN 3..21 LOOP EXECUTE format('CREATE SCHEMA s%s', n); END LOOP;
		FOR n IN 1..` + strconv.Itoa(n) + ` LOOP EXECUTE format('CREATE SEQUENCE %s.q%s', CASE WHEN n % 21 < 3 THEN 'public' ELSE 's' || n % 21 END, n); END LOOP;
		PERFORM quorate.wake_event_triggers(silenced);
	END $$`
}

// busyWriters is how many transaction ids are in use in a busy variant.
const busyWriters = 32

// variant is a state of the cluster.
type variant struct {
	name     string
	database string
	setUp    []string // empty if an earlier variant has made the database
	open     []string // after the server has started, beside the opening of main's fence
	session  []string // in the counted session
	writer   bool     // older transactions are still running, as in any busy server
	sessions int      // so many others have an open transaction that has inserted a row
	cells    []cell
}

// variants returns those of make cost, and with all set also those that only a release counts.
func variants(all bool) []variant {
	usual := []variant{
		{name: "grid", database: "grid", setUp: []string{"SELECT"}, cells: slices.Concat(usualCells, tableCells())},
		{name: "shard", database: "shard", setUp: []string{asSidecar, placeEU}, open: []string{publishEU, openEU}, cells: []cell{insertCell, tpcbCell, inShardCell}},
		{name: "dropped", database: "dropped", setUp: []string{asSidecar, placeEU, dropEU}, cells: usualCells},
		{name: "early", database: "grid", open: []string{permitEarly}, session: []string{"SET quorate.commit = early"}, cells: usualCells},
		{name: "after_early", database: "grid", session: []string{"SET quorate.commit = early", "RESET quorate.commit"}, cells: usualCells},
		{name: "many", database: "many", setUp: []string{asSidecar, moreSequences(1000), placeEU, moreShards}, cells: usualCells},
		{name: "many_busy", database: "many", writer: true, cells: usualCells},
	}
	if !all {
		return usual
	}
	return append(usual, variant{name: "tenants_busy", database: "tenants", setUp: []string{asSidecar, moreSequences(3000), placeEU, moreShards},
		sessions: busyWriters, cells: usualCells})
}

var openMain = []string{"SELECT quorate.open_fence('main', 1000000, 1)", "SELECT quorate.note_opened()"}

// countGrid prepares the databases while the server runs at full speed, and then counts under callgrind.
// It needs the role and the plain database that countInstructions has made, and returns the cells of that database.
func countGrid(ctx context.Context, valgrind, dataDir, database string, variants []variant, report *report) (plain counts, err error) {
	if err := withServer(ctx, dataDir, nil, func(s *countedServer) error { return s.prepareGrid(ctx, database, variants, report) }); err != nil {
		return nil, fmt.Errorf("prepare the grid: %w", err)
	}
	err = withServer(ctx, dataDir, callgrindCommand(valgrind), func(s *countedServer) (err error) {
		if plain, err = s.countCells(ctx, s.clientDSN("plain", ""), nil, append(variants[0].cells, inShardCell)); err != nil {
			return fmt.Errorf("without Quorate: %w", err)
		}
		for _, v := range variants {
			counted, err := s.countVariant(ctx, v)
			if err != nil {
				return fmt.Errorf("%s: %w", v.name, err)
			}
			row{v.name, v.cells, counted}.report(report, plain)
		}
		return nil
	})
	return plain, err
}

// row is a row of the grid: the cells of one backend in one state of the cluster.
type row struct {
	name   string
	cells  []cell
	counts counts
}

func (r row) report(report *report, plain counts) {
	for _, c := range r.cells {
		report.addInstructions(r.name+"_"+c.name, r.counts[c.name], plain[c.name])
	}
}

func (s *countedServer) prepareGrid(ctx context.Context, database string, variants []variant, report *report) error {
	if err := s.run(ctx, "plain", append(gridSchema(), "GRANT pg_read_all_stats TO "+ordinaryRole)...); err != nil {
		return err
	}
	if err := s.run(ctx, database, slices.Concat(openMain, gridSchema())...); err != nil {
		return err
	}
	ours, err := s.bytesForTable(ctx, s.clientDSN(database, gatewaySession))
	if err != nil {
		return err
	}
	plain, err := s.bytesForTable(ctx, s.clientDSN("plain", ""))
	if err != nil {
		return err
	}
	report.add("written_table_kilobytes", (ours-plain)/1024, fmt.Sprintf("%.0f bytes, and %.0f without Quorate", ours, plain))
	for _, v := range variants {
		if len(v.setUp) == 0 {
			continue
		}
		if err := s.run(ctx, "plain", fmt.Sprintf("CREATE DATABASE %s TEMPLATE %s STRATEGY file_copy", v.database, database)); err != nil {
			return err
		}
		if err := s.run(ctx, v.database, v.setUp...); err != nil {
			return err
		}
	}
	return s.run(ctx, "plain", "CHECKPOINT")
}

// bytesForTable returns the memory that a session keeps for each further table that it has written.
func (s *countedServer) bytesForTable(ctx context.Context, dsn string) (float64, error) {
	conn, err := connect(ctx, dsn)
	if err != nil {
		return 0, err
	}
	defer conn.Close(ctx)
	var first, last float64
	for i := range memoryTables {
		if err := conn.Exec(ctx, fmt.Sprintf("INSERT INTO remembered_%d VALUES (1)", i)).Close(); err != nil {
			return 0, err
		}
		used := conn.ExecParams(ctx, "SELECT sum(used_bytes) FROM pg_backend_memory_contexts", nil, nil, nil, nil).Read()
		if used.Err != nil {
			return 0, used.Err
		}
		if last, err = strconv.ParseFloat(string(used.Rows[0][0]), 64); err != nil {
			return 0, err
		}
		if i == 1 { // the first two fill the session's caches
			first = last
		}
	}
	return (last - first) / (memoryTables - 2), nil
}

// countVariant opens the fences of a variant, and counts its cells in a session of a gateway.
func (s *countedServer) countVariant(ctx context.Context, v variant) (counts, error) {
	admin, err := pgconn.Connect(ctx, s.DSN(v.database)+"?sslmode=disable")
	if err != nil {
		return nil, err
	}
	defer admin.Close(ctx)
	statements := slices.Concat(openMain, v.open)
	if v.writer {
		statements = append(statements, "BEGIN", "SELECT pg_current_xact_id()")
		for range busyWriters { // each subtransaction that writes takes an id
			statements = append(statements, "SAVEPOINT s", "INSERT INTO quorate.subtransaction_probe DEFAULT VALUES")
		}
	}
	if err := queries(statements, nil)(ctx, admin, 0); err != nil {
		return nil, err
	}
	for range v.sessions {
		other, err := connect(ctx, s.clientDSN(v.database, gatewaySession))
		if err != nil {
			return nil, err
		}
		defer other.Close(ctx)
		if err := queries([]string{"BEGIN", insertRow}, nil)(ctx, other, 0); err != nil {
			return nil, err
		}
	}
	return s.countCells(ctx, s.clientDSN(v.database, gatewaySession), v.session, v.cells)
}

func (s *countedServer) countCells(ctx context.Context, dsn string, setUp []string, cells []cell) (counts, error) {
	conn, err := connect(ctx, dsn)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	if err := queries(setUp, nil)(ctx, conn, 0); err != nil {
		return nil, err
	}
	m := &markedSession{conn: conn}
	if err := m.countItself(ctx, s.countsFile(fmt.Sprint(conn.PID()))); err != nil {
		return nil, err
	}
	return m.countCells(ctx, cells)
}

func (s *countedServer) clientDSN(database, settings string) string {
	return strings.TrimSuffix(s.DSN(database)+"?sslmode=disable&role="+ordinaryRole+"&"+settings, "&")
}

// run sends statements as the superuser.
func (s *countedServer) run(ctx context.Context, database string, statements ...string) error {
	conn, err := pgconn.Connect(ctx, s.DSN(database)+"?sslmode=disable")
	if err != nil {
		return err
	}
	return errors.Join(queries(statements, nil)(ctx, conn, 0), conn.Close(ctx))
}
