package sidecar

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/preflight"
	"quorate/sidecar/admin"
	"quorate/sidecar/cluster"
	"quorate/sidecar/config"
	"quorate/sidecar/diagnosis"
	"quorate/sidecar/diagnosis/diagnosispb"
	"quorate/sidecar/health"
	"quorate/sidecar/pgserver"
	"quorate/sidecar/pgserver/purpose"
	"quorate/sidecar/region"
	"quorate/sidecar/site"
)

// examination collects what is wrong with this region.
type examination struct {
	*diagnosispb.Report
}

func (e *examination) add(severity, check, problem, fix string) {
	e.Findings = append(e.Findings, &diagnosispb.Finding{Severity: severity, Region: e.Region, Check: check, Problem: problem, Fix: fix})
}

// examine looks for problems in this region: its configuration, its disks, what the
// shard reports in HEALTH, and its PostgreSQL server.
func (b *backend) examine(ctx context.Context) *diagnosispb.Report {
	ctx, cancel := context.WithTimeout(ctx, diagnosis.ExamineWithin)
	defer cancel()
	build := admin.Build()
	e := &examination{&diagnosispb.Report{Region: b.cfg.Region, Examined: true, Version: build.Version, Commit: build.Commit, LogLevelMax: catalog.LevelMax}}
	e.Site = diagnosis.DescribeSite(site.Here().WithServer(b.cfg.Postgres.DSN))
	e.Revision, e.Settings = os.Getenv(site.RevisionVariable), b.cfg.Common()
	var known region.Examined
	if s, note := b.running(); s != nil {
		known = s.region.Examine(health.Of(s.feed.Weakness()), health.Of(s.archiver.Weakness()))
	} else {
		e.Silent, e.AwaitsOthers = true, b.member != nil && b.member.AwaitsOthers()
		known.Findings = []*diagnosispb.Finding{{Severity: diagnosis.SeverityError, Region: e.Region, Check: "health", Code: string(b.outside().Problems[0]),
			Problem: cmp.Or(b.seeding.Problem(), b.seeding.String(), note), Fix: "journalctl -u quorate -n 50"}}
	}
	e.LogLevel, e.Silent = uint32(known.LogLevel), e.Silent || known.Silent
	if open := b.cfg.OpenPorts(); open != "" {
		fix := fmt.Sprintf("paxosctl cert issue --ca-dir ca --region %s --out %[1]s # once before, for all regions: paxosctl cert init %[2]s --ca-dir ca", b.cfg.Region, b.cfg.Cluster)
		if b.cfg.TLS.Enabled() {
			fix = "sed -i '/allow_plain/d' /etc/quorate/region.yaml && systemctl restart quorate"
		}
		e.add(diagnosis.SeverityWarning, "open_ports", open, fix)
	}
	if problem := cluster.MayCreateAgain(b.cfg); problem != "" {
		e.add(diagnosis.SeverityWarning, "second_cluster", problem, "echo 'cluster_record: true' >>/etc/quorate/region.yaml")
	}
	for _, d := range b.cfg.Overridden() {
		e.add(diagnosis.SeverityWarning, "overridden", fmt.Sprintf("region.yaml sets %s to %s, but the cluster record's %s is in force", d.Key, d.From, d.To),
			"sudoedit /etc/quorate/region.yaml # remove the setting, or change it with paxosctl cluster set")
	}
	for _, dir := range b.cfg.Log.Directories() {
		e.disk("the sidecar's log", dir, int64(b.cfg.Log.MaxBytes)-known.LogBytes, "the log may still grow by %s (log.max_bytes)")
	}
	connected := true
	if b.db != nil {
		well := !slices.ContainsFunc(known.Findings, func(f *diagnosispb.Finding) bool { return f.GetSeverity() == diagnosis.SeverityError })
		connected = e.server(ctx, b.db, known.ReplicationSlot, well)
		if e.Leads && b.cfg.KeepsSessions() != config.KeepOff { // all regions have the same objects
			e.sessionChangers(ctx, b.db)
		}
		e.Postgres, e.Database = b.db.ServerVersion(), b.db.DatabaseName()
	}
	for _, f := range known.Findings {
		e.addHealth(f, connected)
	}
	return e.Report
}

// addHealth adds a problem of HEALTH. If that repeats a finding, it only gives that one its code. connected says
// whether the examination has reached PostgreSQL.
func (e *examination) addHealth(problem *diagnosispb.Finding, connected bool) {
	unconnected := !connected && strings.Contains(problem.Problem, "connect to PostgreSQL")
	for _, f := range e.Findings {
		repeats := strings.Contains(problem.Problem, f.Problem) || unconnected && f.Check == "postgres"
		if repeats && (f.Code == "" || f.Code == problem.Code) {
			f.Code = problem.Code
			return
		}
	}
	e.Findings = append(e.Findings, problem)
}

// reconnection is how an operator lets the sidecar connect to PostgreSQL again.
func reconnection(err error) string {
	if pgserver.IsCode(err, "28000") && strings.Contains(err.Error(), "does not exist") {
		return "CREATE ROLE NAME SUPERUSER LOGIN PASSWORD 'PASSWORD'; -- as in postgres.dsn in /etc/quorate/region.yaml"
	}
	if pgserver.IsCode(err, "28P01") || pgserver.IsCode(err, "28000") { // the server runs, and refuses the role
		return "correct postgres.dsn in /etc/quorate/region.yaml, then run systemctl restart quorate"
	}
	if pgserver.IsCode(err, "3D000") {
		return "psql -d postgres -c 'SET default_transaction_read_only = off' -c 'SET synchronous_commit = local' -c 'CREATE DATABASE NAME' " +
			"# unless postgres.dsn has the wrong name"
	}
	if pgserver.IsCode(err, "58P01") || pgserver.IsCode(err, "XX000") && strings.Contains(err.Error(), "could not load library") {
		return "systemctl restart postgresql # if its package was upgraded while it ran"
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return "systemctl status postgresql; top # it does not answer in time"
	}
	if pgserver.Crowded(err) {
		return "SELECT usename, application_name, state, count(*) FROM pg_stat_activity GROUP BY 1, 2, 3; -- then use a pool, or raise max_connections"
	}
	return "systemctl status postgresql; systemctl start postgresql # if it runs: correct the port in postgres.dsn in /etc/quorate/region.yaml"
}

// server examines PostgreSQL. It reports whether that could be reached. well says that the
// sidecar's own sessions with it go on.
func (e *examination) server(ctx context.Context, db *pgserver.Server, replicationSlot string, well bool) bool {
	fail := func(err error) {
		e.add(diagnosis.SeverityError, "postgres", err.Error(), reconnection(err))
	}
	conn, err := db.Connect(ctx, purpose.Doctor)
	switch {
	case pgserver.IsCode(err, codeClosed):
		e.add(diagnosis.SeverityWarning, "postgres", "the database is closed, because it is being repaired or replaced, and was not examined", "paxosctl status --watch")
		return true
	case well && errors.Is(err, context.DeadlineExceeded):
		e.add(diagnosis.SeverityWarning, "postgres", "PostgreSQL has more work than it can do: it took no new connection within "+diagnosis.ExamineWithin.String()+", and was not examined",
			"SELECT pid, usename, state, wait_event, query FROM pg_stat_activity WHERE state <> 'idle' ORDER BY query_start; -- and top, for other programs")
		return true
	case err != nil:
		fail(err)
		return false
	}
	defer conn.Close(context.WithoutCancel(ctx))
	problems, err := db.Problems(ctx, conn, preflight.CheckOptions{ReplicationSlot: replicationSlot, InService: replicationSlot != ""})
	hazards, hazardsErr := preflight.Hazards(ctx, conn)
	further, furtherErr := e.further(ctx, conn)
	for _, p := range slices.Concat(problems, hazards, further) {
		severity := diagnosis.SeverityWarning
		if p.Fatal {
			severity = diagnosis.SeverityError
		}
		e.add(severity, p.Name, p.Text, p.SQL())
	}
	_, programsErr := db.BinDir(ctx)
	if lacking, ok := errors.AsType[*pgserver.ProgramsError](programsErr); ok {
		e.add(diagnosis.SeverityWarning, "programs", "this region can neither be seeded nor seed others: "+lacking.Problem, lacking.Fix())
		programsErr = nil
	}
	if err := errors.Join(err, hazardsErr, furtherErr, programsErr, e.serverDisk(ctx, conn), e.archiving(ctx, conn), e.standIns(ctx, conn, ""), e.typeNumbers(ctx, conn, "")); err != nil {
		fail(err)
	}
	return true
}

// further examines in each further database what belongs to one database.
func (e *examination) further(ctx context.Context, conn *pgx.Conn) ([]preflight.Problem, error) {
	names, err := preflight.Further(ctx, conn)
	if err != nil {
		return nil, err
	}
	return preflight.InFurther(ctx, conn, names, func(ctx context.Context, other *pgx.Conn) ([]preflight.Problem, error) {
		name := other.Config().Database
		if err := errors.Join(e.standIns(ctx, other, name+"."), e.typeNumbers(ctx, other, name+".")); err != nil {
			return nil, err
		}
		return preflight.DatabaseHazards(ctx, other)
	})
}

// codeClosed is the SQLSTATE with which a database that is closed refuses connections.
const codeClosed = "55000"

// serverDisk examines the disk of the server's data directory.
func (e *examination) serverDisk(ctx context.Context, conn *pgx.Conn) error {
	var dir string
	var bytes int64
	if err := conn.QueryRow(ctx, `SELECT current_setting('data_directory'), sum(pg_database_size(d.oid))::bigint FROM pg_database d WHERE d.datname = current_database()
		OR d.oid IN (SELECT datoid FROM pg_replication_slots WHERE slot_name ~ '^quorate_[0-9a-f]+_d')`).Scan(&dir, &bytes); err != nil {
		return fmt.Errorf("find the data directory: %w", err)
	}
	e.disk("PostgreSQL", dir, bytes, "a second copy of the data takes %s while the region is seeded")
	return nil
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

// fullAt is the share of a disk that is free when it counts as full.
const fullAt = 0.05

// disk examines the disk that a directory is on. More bytes will be needed there; why
// says what for.
func (e *examination) disk(whose, dir string, more int64, why string) {
	disk, err := diskOf(dir)
	if err != nil {
		e.add(diagnosis.SeverityWarning, "disk", fmt.Sprintf("the free space of %s, in %s, is unknown: %v", whose, dir, err), showDisk+dir)
		return
	}
	e.space(whose, dir, disk.Free, disk.Size, more, why)
}

const showDisk = "df -h "

// space judges the free space of a disk.
func (e *examination) space(whose, dir string, free, size, more int64, why string) {
	switch {
	case float64(free) < fullAt*float64(size):
		e.add(diagnosis.SeverityError, "disk", fmt.Sprintf("the disk of %s, in %s, is nearly full: %s of %s are free", whose, dir, gibibytes(free), gibibytes(size)), showDisk+dir)
	case free < more:
		e.add(diagnosis.SeverityWarning, "disk", fmt.Sprintf("the disk of %s, in %s, has %s free, and "+why, whose, dir, gibibytes(free), gibibytes(more)), showDisk+dir)
	}
}

func gibibytes(bytes int64) string { return fmt.Sprintf("%.1f GiB", float64(bytes)/(1<<30)) }
