package examination

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/catalog"
	"quorate/replication/ownname"
	"quorate/replication/pgsession"
	"quorate/replication/preflight"
	"quorate/sidecar/host/fixes"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/outage"
)

// serverCheck is one step in the examination of PostgreSQL. It adds what it finds, and returns an error if it could not look.
type serverCheck struct {
	subject string // names it to operators when it is left out
	run     func(context.Context, *pgx.Conn) error
}

// serverChecks lists the checks in the order in which they run. The urgent ones come first, because a busy server may not get to the end.
func (e *examination) serverChecks(db *pgserver.Server, replicationSlot string, within time.Duration) []serverCheck {
	disk := &serverDisk{examination: e}
	return []serverCheck{
		{"free disk space", disk.free},
		{"settings and rights", func(ctx context.Context, conn *pgx.Conn) error {
			return e.addProblems(db.Problems(ctx, conn, preflight.CheckOptions{ReplicationSlot: replicationSlot, InService: replicationSlot != ""}))
		}},
		{"open transactions, replication slots, indexes and the fence", func(ctx context.Context, conn *pgx.Conn) error {
			return e.addProblems(preflight.Hazards(ctx, conn))
		}},
		{"the archiving of WAL", e.archiving},
		{"the OIDs of types", func(ctx context.Context, conn *pgx.Conn) error { return e.typeNumbers(ctx, conn, "") }},
		{"the definitions of tables", func(ctx context.Context, conn *pgx.Conn) error { return e.standIns(ctx, conn, "") }},
		{"further databases", func(ctx context.Context, conn *pgx.Conn) error { return e.further(ctx, conn, within) }},
		{"the programs for seeding", func(ctx context.Context, _ *pgx.Conn) error { return e.programs(ctx, db) }},
		{"the room for seeding", disk.roomForCopy},
		{"the use of transaction ids and WAL positions", e.risks},
	}
}

// The SQLSTATEs with which a database that is closed refuses connections, and a wait for a lock ends.
const (
	codeClosed      = "55000"
	codeLockTimeout = "55P03"
)

// server runs checks on PostgreSQL until ctx ends. It reports whether nothing has failed to reach the server. well says whether the
// sidecar's own sessions with it go on.
func (e *examination) server(ctx context.Context, db *pgserver.Server, checks []serverCheck, within time.Duration, well func() bool) bool {
	if ctx.Err() != nil { // another examination has used up the time
		e.leaveOut(checks, within)
		return true
	}
	conn, err := logIn(ctx, db, within, well)
	switch {
	case pgserver.IsCode(err, codeClosed):
		e.add(diagnosis.SeverityWarning, "postgres", "the database is closed and was not examined: the region is starting, or the database is being repaired or replaced", "paxosctl status --watch")
		return true
	case errors.Is(err, context.DeadlineExceeded) && well():
		e.leaveOut(checks, within)
		return true
	case err != nil:
		e.add(diagnosis.SeverityError, "postgres", outage.Server(e.Region, err), reconnection(err))
		return false
	}
	defer pgsession.Close(conn)
	for i, check := range checks {
		switch err := check.run(ctx, conn); {
		case err == nil:
		case ctx.Err() != nil || errors.Is(err, context.DeadlineExceeded):
			e.leaveOut(checks[i:], within)
			return true
		case pgserver.IsCode(err, codeLockTimeout):
			e.add(diagnosis.SeverityWarning, "postgres", fmt.Sprintf("a check has waited %v for a lock, so this was not examined: %s", diagnosis.BlockedWithin(within), subjects(checks[i:])),
				diagnosis.ExamineLonger(within)+" # pg_locks shows who holds it")
			return true
		case conn.IsClosed():
			e.add(diagnosis.SeverityError, "postgres", fmt.Sprintf("the session with PostgreSQL was lost (%v), so this was not examined: %s", err, subjects(checks[i:])), reconnection(err))
			return true
		default:
			e.add(diagnosis.SeverityWarning, "postgres", fmt.Sprintf("%s could not be examined: %v", check.subject, err), "paxosctl doctor # again; if it lasts, PostgreSQL's log says more")
		}
	}
	return true
}

// logIn opens the examination's session. A server that is only busy may take all the time that there is. One with which
// the sidecar has trouble too is given up early, so that operators do not wait for news of a frozen server.
func logIn(ctx context.Context, db *pgserver.Server, within time.Duration, well func() bool) (*pgx.Conn, error) {
	ctx, cancel := pgserver.WhileAlive(ctx, diagnosis.BlockedWithin(within), within, well)
	defer cancel()
	conn, err := db.Connect(ctx, purpose.Doctor)
	if err == nil {
		if err = limitLockWaits(ctx, conn, within); err == nil {
			return conn, nil
		}
		pgsession.Close(conn)
	}
	if ctx.Err() != nil {
		return nil, fmt.Errorf("%w: %w", err, context.DeadlineExceeded)
	}
	return nil, err
}

// limitLockWaits lets PostgreSQL tell a check that is blocked from one that is slow.
func limitLockWaits(ctx context.Context, conn *pgx.Conn, within time.Duration) error {
	if _, err := conn.Exec(ctx, fmt.Sprintf("SET lock_timeout = %d", diagnosis.BlockedWithin(within).Milliseconds())); err != nil {
		return fmt.Errorf("limit the waits for locks: %w", err)
	}
	return nil
}

// leaveOut reports the checks for which there was no time.
func (e *examination) leaveOut(checks []serverCheck, within time.Duration) {
	e.add(diagnosis.SeverityWarning, "postgres", fmt.Sprintf("PostgreSQL is busy, or a login waits for a lock, so this was not examined within %v: %s", within, subjects(checks)),
		diagnosis.ExamineLonger(within)+" # pg_stat_activity and top show what keeps it busy")
}

func subjects(checks []serverCheck) string {
	all := make([]string, len(checks))
	for i, check := range checks {
		all[i] = check.subject
	}
	return strings.Join(all, "; ")
}

// reconnection is how an operator lets the sidecar connect to PostgreSQL again.
func reconnection(err error) string {
	if fix := pgserver.LockoutFix(err); fix != "" {
		return fix
	}
	if pgserver.IsCode(err, "3D000") {
		return pgserver.LocalCommand("postgres", "CREATE DATABASE NAME") + " # unless postgres.dsn has the wrong name"
	}
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && (pg.Code == "58P01" || pg.Code == "XX000" && pg.Routine == "internal_load_library") {
		return fixes.RestartServer.Text() + " # if its package was upgraded while it ran"
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return fixes.ShowServerLoad.Text() + " # it does not answer in time"
	}
	if pgserver.Crowded(err) {
		return "SELECT usename, application_name, state, count(*) FROM pg_stat_activity GROUP BY 1, 2, 3; -- then use a pool, or raise max_connections"
	}
	return outage.StartServer
}

// addProblems adds what a check of package preflight has found, also before an error. It returns that error.
func (e *examination) addProblems(problems []preflight.Problem, err error) error {
	for _, p := range problems {
		severity := diagnosis.SeverityWarning
		if p.Fatal {
			severity = diagnosis.SeverityError
		}
		e.add(severity, p.Name, p.Text, p.SQL())
	}
	return err
}

// serverDisk examines the disk of the server's data directory in two steps, because to measure the databases takes long.
type serverDisk struct {
	*examination
	dir string // empty: the first step has failed, or has reported the disk already
}

const secondCopy = "a second copy of the data takes %s while the region is seeded"

func (d *serverDisk) free(ctx context.Context, conn *pgx.Conn) error {
	dir, err := dataDirectory(ctx, conn)
	if err != nil {
		return err
	}
	before := len(d.Findings)
	if d.disk("PostgreSQL", dir, 0, secondCopy); len(d.Findings) == before {
		d.dir = dir
	}
	return nil
}

func (d *serverDisk) roomForCopy(ctx context.Context, conn *pgx.Conn) error {
	if d.dir == "" {
		return nil
	}
	var bytes int64
	if err := conn.QueryRow(ctx, `SELECT sum(pg_database_size(d.oid))::bigint FROM pg_database d WHERE d.datname = current_database()
		OR d.oid IN (SELECT datoid FROM pg_replication_slots WHERE slot_name ~ '`+ownname.FurtherSlot+`')`).Scan(&bytes); err != nil {
		return fmt.Errorf("measure the databases: %w", err)
	}
	d.disk("PostgreSQL", d.dir, bytes, secondCopy)
	return nil
}

// dataDirectory asks a server for its data directory.
func dataDirectory(ctx context.Context, conn *pgx.Conn) (dir string, err error) {
	if err := conn.QueryRow(ctx, "SELECT current_setting('data_directory')").Scan(&dir); err != nil {
		return "", fmt.Errorf("find the data directory: %w", err)
	}
	return dir, nil
}

// programs reports a machine that lacks the programs with which regions are seeded.
func (e *examination) programs(ctx context.Context, db *pgserver.Server) error {
	_, err := db.BinDir(ctx)
	if lacking, ok := errors.AsType[*pgserver.ProgramsError](err); ok {
		e.add(diagnosis.SeverityWarning, "programs", "this region can neither be seeded nor seed others: "+lacking.Problem, lacking.Fix())
		return nil
	}
	return cmp.Or(err, ctx.Err()) // BinDir gives no verdict when ctx ends
}

// further examines in each further database what belongs to one database.
func (e *examination) further(ctx context.Context, conn *pgx.Conn, within time.Duration) error {
	names, err := preflight.Further(ctx, conn)
	if err != nil {
		return err
	}
	return e.addProblems(preflight.InFurther(ctx, conn, names, func(ctx context.Context, other *pgx.Conn) ([]preflight.Problem, error) {
		name := other.Config().Database
		if err := limitLockWaits(ctx, other, within); err != nil {
			return nil, err
		}
		if err := e.standIns(ctx, other, name+"."); err != nil {
			return nil, err
		}
		if err := e.typeNumbers(ctx, other, name+"."); err != nil {
			return nil, err
		}
		return preflight.DatabaseHazards(ctx, other)
	}))
}

// archiving reports a failing archive_command: the server keeps WAL until its disk is full.
func (e *examination) archiving(ctx context.Context, conn *pgx.Conn) error {
	var since string
	var bytes int64
	err := conn.QueryRow(ctx, `SELECT coalesce(last_archived_time, stats_reset)::timestamptz(0)::text,
			(SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready') * pg_size_bytes(current_setting('wal_segment_size'))
		FROM pg_stat_archiver WHERE last_failed_time > coalesce(last_archived_time, '-infinity') AND current_setting('archive_mode') <> 'off'`).Scan(&since, &bytes)
	if errors.Is(err, pgx.ErrNoRows) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("examine the archiving of WAL: %w", err)
	}
	e.add(diagnosis.SeverityWarning, "archiving", fmt.Sprintf("PostgreSQL has archived no WAL since %s, because archive_command fails, and keeps %d MiB for it", since, bytes>>20),
		"SELECT * FROM pg_stat_archiver; -- PostgreSQL's log says why")
	return nil
}

// standIns reports tables that still wait for their definition from the leader. prefix names a further database.
func (e *examination) standIns(ctx context.Context, conn *pgx.Conn, prefix string) error {
	tables, err := catalog.Unsent(ctx, conn)
	for _, table := range tables {
		e.add(diagnosis.SeverityWarning, "stand_in", fmt.Sprintf("table %s was created within EXPLAIN ANALYZE, and the leader has not sent its definition: its owner and types may differ between regions", prefix+table),
			fmt.Sprintf("paxosctl replay seed --region %s # if this lasts, as it does under a leader of an earlier version", e.Region))
	}
	return err
}

// typeNumbers adds what diagnosis.Compare needs to find types whose OIDs differ between regions.
func (e *examination) typeNumbers(ctx context.Context, conn *pgx.Conn, prefix string) error {
	oids, leads, err := catalog.ReadTypeNumbers(ctx, conn)
	if prefix == "" {
		e.Leads = leads
	}
	if e.TypeOids == nil {
		e.TypeOids = map[string]uint32{}
	}
	for name, oid := range oids {
		e.TypeOids[prefix+name] = oid
	}
	return err
}
