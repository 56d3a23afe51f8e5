package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/ports"
	"quorate/deploy/sandbox/postgres"
	"quorate/replication/entry"
	"quorate/sidecar/gateway/results"
	"quorate/sidecar/gateway/serverconn"
)

// gatewaySession has the start-up settings that a gateway gives to a session that it keeps.
const gatewaySession = "quorate.announced=0&quorate.awaits=on&quorate.unmutes=on&quorate.tag=0123456789"

// ordinaryRole has the counted sessions check rights, as those of an application do.
const (
	ordinaryRole = "counted_user"
	grantAll     = "GRANT ALL ON SCHEMA public TO " + ordinaryRole + "; GRANT ALL ON counted, counted_id_seq TO " + ordinaryRole
)

// PostgreSQL sorts relations into 1 024 partitions by a hash of their OIDs and their database's, and takes no lock by its fast path
// in a partition that has an exclusive one. A new table that shares its partition with a busy catalog therefore makes the rest of
// its transaction several percent dearer. The sandbox leaves the counter of OIDs at a different place in each run, so
// advanceOIDs moves it to firstOID, and every run counts tables with the same OIDs.
const (
	firstOID    = "32768"
	advanceOIDs = `DO $$ DECLARE taken oid; BEGIN
		LOOP
			taken := pg_nextoid('pg_am', 'oid', 'pg_am_oid_index');
			EXIT WHEN taken >= ` + firstOID + ` - 1;
		END LOOP;
		ASSERT taken < ` + firstOID + `, format('the sandbox has used the OIDs up to %s: raise firstOID', taken);
	END $$`
)

// countedServer is a server under valgrind, which writes a file for each process that ends.
type countedServer struct {
	postgres.Server
	user *syscall.Credential // of its processes; nil: this process's
}

// script does the counted thing n times in a session.
type script func(ctx context.Context, conn *pgconn.PgConn, n int) error

// queries returns a script that sends simple queries: those before, the counted one n times, and those after.
func queries(before []string, counted func(i int) string, after ...string) script {
	return func(ctx context.Context, conn *pgconn.PgConn, n int) error {
		statements := slices.Clone(before)
		for i := range n {
			statements = append(statements, counted(i))
		}
		for _, statement := range append(statements, after...) {
			if err := conn.Exec(ctx, statement).Close(); err != nil {
				return fmt.Errorf("%s: %w", statement, err)
			}
		}
		return nil
	}
}

var (
	// executedInserts reach the server as they are.
	executedInserts = queries([]string{"PREPARE one AS " + insertRow}, func(int) string { return "EXECUTE one" })
	// simpleInserts reach it in the extended protocol if the session has a tag.
	simpleInserts = queries(nil, func(int) string { return insertRow })
	newTables     = queries([]string{"BEGIN"}, func(i int) string { return createAnotherTable(1000 + i) }, "ROLLBACK")
	// stagings are transactions with a temporary table.
	stagings = queries(nil, func(int) string { return "CREATE TEMP TABLE stage (id integer PRIMARY KEY, note text) ON COMMIT DROP" })
)

// migrationSteps are what a framework sends for one table. Unlike one kind of command, they need more regular expressions than a
// session keeps, unless the capture is sparing with these.
var migrationSteps = []string{
	"CREATE TABLE @ (id bigserial PRIMARY KEY, name text NOT NULL, amount numeric)",
	"ALTER TABLE @ ADD COLUMN state integer NOT NULL DEFAULT 0",
	"CREATE INDEX @_name ON @ (name);\n",
	"ALTER TABLE @ ADD CONSTRAINT @_state FOREIGN KEY (state) REFERENCES @ (id)",
	"ALTER TABLE @ RENAME COLUMN amount TO total",
	"ALTER TABLE @ DROP COLUMN total",
}

// migrations sends migrationSteps for n tables.
func migrations(ctx context.Context, conn *pgconn.PgConn, n int) error {
	step := func(i int) string {
		return strings.ReplaceAll(migrationSteps[i%len(migrationSteps)], "@", fmt.Sprint("migrated_", i/len(migrationSteps)))
	}
	return queries([]string{"BEGIN"}, step, "ROLLBACK")(ctx, conn, n*len(migrationSteps))
}

// boundInserts get a Flush if the session has a tag.
func boundInserts(ctx context.Context, conn *pgconn.PgConn, n int) error {
	_, err := conn.Prepare(ctx, "one", insertRow, nil)
	for ; n > 0 && err == nil; n-- {
		_, err = conn.ExecPrepared(ctx, "one", nil, nil, nil).Close()
	}
	return err
}

// withServer calls f while the server of a stopped leader runs without its sidecar, under valgrind unless that is nil.
func withServer(ctx context.Context, dataDir string, valgrind []string, f func(*countedServer) error) (err error) {
	runtime.LockOSThread() // the server gets its parent-death signal when this thread ends
	defer runtime.UnlockOSThread()
	s := countedServer{Dir: filepath.Dir(dataDir), Settings: map[string]string{
		"synchronous_standby_names": "", "default_transaction_read_only": "off", "shared_preload_libraries": "plpgsql",
		"fsync": "off", "jit": "off", "autovacuum": "off", "max_logical_replication_workers": "0"}}
	if s.Port, err = ports.Free(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Stop(context.WithoutCancel(ctx), syscall.SIGQUIT)) }()
	if err := s.startUnder(ctx, valgrind); err != nil {
		return err
	}
	return f(&s)
}

// startUnder starts the server under a command of valgrind, whose last argument is completed by the name of the files of counts.
func (s *countedServer) startUnder(ctx context.Context, valgrind []string) (err error) {
	if s.BinDir, err = postgres.BinDir(); err != nil {
		return err
	}
	s.AnswerWithin = 5 * time.Minute
	s.Spawn = func(cmd *exec.Cmd) error {
		cmd.SysProcAttr.Pdeathsig, s.user = syscall.SIGQUIT, cmd.SysProcAttr.Credential
		if last := len(valgrind) - 1; last >= 0 {
			cmd.Path = valgrind[0]
			cmd.Args = slices.Concat(valgrind[:last], []string{"-q", valgrind[last] + s.countsFile("%p")}, cmd.Args)
		}
		return cmd.Start()
	}
	_, err = s.Start(ctx)
	return err
}

// countInstructions counts whole sessions under cachegrind, and then the leader's grid. It returns the cells of a plain server.
func countInstructions(ctx context.Context, valgrind, dataDir, database string, all bool, report *report) (plain counts, err error) {
	cachegrind := []string{valgrind, "--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file="}
	if err := withServer(ctx, dataDir, cachegrind, func(s *countedServer) error { return s.countSessions(ctx, database, report) }); err != nil {
		return nil, err
	}
	return countGrid(ctx, valgrind, dataDir, database, variants(all), report)
}

// countSessions opens the fence by hand, and compares short sessions with long ones.
func (s *countedServer) countSessions(ctx context.Context, database string, report *report) error {
	ours, plain := s.DSN(database)+"?sslmode=disable", s.DSN("plain")+"?sslmode=disable"
	// These first sessions also write the files from which later ones fill their caches.
	if _, err := s.session(ctx, ours, queries([]string{"SELECT quorate.open_fence('main', 1000000, 1)", "SELECT quorate.note_opened()",
		permitEarly, advanceOIDs, "CREATE DATABASE plain TEMPLATE template0 STRATEGY file_copy", "CREATE ROLE " + ordinaryRole,
		grantAll, insertRow}, nil), 0); err != nil {
		return err
	}
	if _, err := s.session(ctx, plain, queries([]string{createTable, grantAll, insertRow}, nil), 0); err != nil {
		return err
	}
	ours, plain = ours+"&role="+ordinaryRole, plain+"&role="+ordinaryRole
	counts := make(map[string]float64)
	type way struct{ figure, dsn string }
	for _, kind := range []struct {
		script    script
		few, many int
		ways      []way
	}{
		{executedInserts, 20, 340, []way{
			{"insert_direct_instructions", ours},
			{"insert_gateway_instructions", ours + "&" + gatewaySession},
			{"insert_early_instructions", ours + "&" + gatewaySession + "&quorate.commit=early"}}},
		{boundInserts, 20, 340, []way{{"insert_bound_instructions", ours + "&" + gatewaySession}}},
		{simpleInserts, 20, 340, []way{{"insert_simple_instructions", ours + "&" + gatewaySession}}},
		{newTables, 8, 18, []way{{"create_table_instructions", ours + "&" + gatewaySession}}},
		{migrations, 6, 9, []way{{"migration_instructions", ours + "&" + gatewaySession}}},
		{stagings, 8, 18, []way{{"temporary_table_instructions", ours + "&" + gatewaySession}}},
	} {
		base, err := s.each(ctx, plain, kind.script, kind.few, kind.many)
		if err != nil {
			return err
		}
		for _, w := range kind.ways {
			n, err := s.each(ctx, w.dsn, kind.script, kind.few, kind.many)
			if err != nil {
				return fmt.Errorf("%s: %w", w.figure, err)
			}
			counts[w.figure] = n
			report.addInstructions(w.figure, n, base)
		}
	}
	for _, level := range []string{"repeatable read", "serializable"} {
		n, err := s.each(ctx, ours+"&"+gatewaySession+"&default_transaction_isolation="+url.PathEscape(level), executedInserts, 20, 340)
		if err != nil {
			return fmt.Errorf("an insert under %s: %w", level, err)
		}
		committed := counts["insert_gateway_instructions"]
		report.add("insert_"+strings.ReplaceAll(level, " ", "_")+"_factor", n/committed, fmt.Sprintf("%.0f, and %.0f under read committed", n, committed))
	}
	return nil
}

func (r *report) addInstructions(figure string, n, plain float64) {
	r.add(figure, n/plain, fmt.Sprintf("%.0f, and %.0f without Quorate", n, plain))
}

func (s *countedServer) countsFile(pid string) string {
	return filepath.Join(s.Dir, "instructions."+pid)
}

// each returns the instructions of one more repetition, without those of a session's start and of its first plans.
func (s *countedServer) each(ctx context.Context, dsn string, script script, few, many int) (float64, error) {
	short, err := s.session(ctx, dsn, script, few)
	if err != nil {
		return 0, err
	}
	long, err := s.session(ctx, dsn, script, many)
	if err == nil && long <= short {
		err = fmt.Errorf("%d repetitions took %.0f instructions, and %d took %.0f", few, short, many, long)
	}
	return (long - short) / float64(many-few), err
}

// connect opens a session. If that has a tag, the server gets what the leader's sidecar makes of its requests.
func connect(ctx context.Context, dsn string) (*pgconn.PgConn, error) {
	cfg, err := pgconn.ParseConfig(dsn)
	if err != nil {
		return nil, err
	}
	conn, err := pgconn.ConnectConfig(ctx, cfg)
	if err != nil || cfg.RuntimeParams[entry.TagSetting] == "" {
		return conn, err
	}
	parts, err := conn.Hijack()
	if err != nil {
		return nil, errors.Join(err, conn.Close(ctx))
	}
	var indifferent atomic.Bool
	indifferent.Store(true)
	handled := serverconn.New(parts.Conn)
	new(results.Board).Watch(handled, entry.NewTag(), nil, &indifferent)
	parts.Conn = handled
	return pgconn.Construct(parts)
}

// session runs a script in a new session, and returns the instructions of its backend.
func (s *countedServer) session(ctx context.Context, dsn string, script script, n int) (instructions float64, err error) {
	conn, err := connect(ctx, dsn)
	if err != nil {
		return 0, err
	}
	pid := fmt.Sprint(conn.PID())
	if err := script(ctx, conn, n); err != nil {
		return 0, errors.Join(err, conn.Close(ctx))
	}
	if err := conn.Close(ctx); err != nil {
		return 0, err
	}
	for _, err := os.Stat("/proc/" + pid); err == nil; _, err = os.Stat("/proc/" + pid) {
		if err := sleep(ctx, 10*time.Millisecond); err != nil {
			return 0, err
		}
	}
	counts, err := os.ReadFile(s.countsFile(pid))
	if err != nil {
		return 0, err
	}
	_, summary, _ := strings.Cut(string(counts), "\nsummary:")
	if _, err := fmt.Sscan(summary, &instructions); err != nil {
		return 0, fmt.Errorf("read the summary of %s: %w", s.countsFile(pid), err)
	}
	return instructions, nil
}
