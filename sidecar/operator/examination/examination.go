// Package examination finds what is wrong with this region, for paxosctl doctor.
package examination

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sys/unix"

	"quorate/replication/catalog"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/fixes"
	"quorate/sidecar/operator/console/consolepb"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/region"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/health"
	"quorate/sidecar/status/outage"
	"quorate/sidecar/status/site"
)

// examination collects what is wrong with this region.
type examination struct {
	*diagnosispb.Report
}

func (e *examination) add(severity, check, problem, fix string) {
	e.Findings = append(e.Findings, &diagnosispb.Finding{Severity: severity, Region: e.Region, Check: check, Problem: problem, Fix: fix})
}

// Subject is the region that is examined.
type Subject struct {
	Config *config.Config
	Server *pgserver.Server       // nil if the region has no database
	Known  func() region.Examined // what the sidecar knows at present without asking its server
	// AwaitsOthers says that the sidecar cannot join before other regions answer.
	AwaitsOthers bool
	// SessionChangers lists the objects because of which no session outlasts a failover.
	SessionChangers func(context.Context, *pgx.Conn) ([]string, error)
}

// well reports whether the sidecar knows of no error, so that its own sessions with the server go on.
func (s Subject) well() bool {
	return !slices.ContainsFunc(s.Known().Findings, func(f *diagnosispb.Finding) bool { return f.GetSeverity() == diagnosis.SeverityError })
}

// Examine looks for problems in a region: its configuration, its disks, what it
// reports in HEALTH, and its PostgreSQL server. within is the time after which ctx ends.
func Examine(ctx context.Context, s Subject, within time.Duration) *diagnosispb.Report {
	cfg, known := s.Config, s.Known()
	build := admin.Build()
	e := &examination{&diagnosispb.Report{Region: cfg.Region, Examined: true, Version: build.Version, Commit: build.Commit, LogLevelMax: catalog.LevelMax}}
	e.Site = diagnosis.DescribeSite(site.Here().WithServer(cfg.Postgres.DSN))
	e.Revision, e.Settings = os.Getenv(site.RevisionVariable), cfg.Common()
	e.LogLevel, e.Silent, e.AwaitsOthers = uint32(known.LogLevel), known.Silent, s.AwaitsOthers
	if open := cfg.OpenPorts(); open != "" {
		fix := fmt.Sprintf("paxosctl cert issue --ca-dir ca --region %s --out %[1]s # once before, for all regions: paxosctl cert init %[2]s --ca-dir ca", cfg.Region, cfg.Cluster)
		if cfg.TLS.Enabled() {
			fix = fixes.RefusePlain.Text()
		}
		e.add(diagnosis.SeverityWarning, "open_ports", open, fix)
	}
	if problem := cluster.MayCreateAgain(cfg); problem != "" {
		e.add(diagnosis.SeverityWarning, "second_cluster", problem, fixes.AddSetting.Text("cluster_record: true"))
	}
	for _, d := range cfg.Overridden() {
		e.add(diagnosis.SeverityWarning, "overridden", fmt.Sprintf("region.yaml sets %s to %s, but the cluster record's %s is in force", d.Key, d.From, d.To),
			fixes.EditConfig.Text("remove the setting, or change it with paxosctl cluster set"))
	}
	e.nextStart(cfg)
	for _, dir := range cfg.Log.Directories() {
		e.disk("the sidecar's log", dir, int64(cfg.Log.MaxBytes)-known.LogBytes, "the log may still grow by %s (log.max_bytes)")
	}
	connected := true
	if s.Server != nil {
		checks := append(e.serverChecks(s.Server, known.ReplicationSlot, within), e.logins(s.Server, cfg))
		if cfg.KeepsSessions() != config.KeepOff {
			checks = append(checks, e.sessionChangers(s.SessionChangers))
		}
		connected = e.server(ctx, s.Server, checks, within, s.well)
		e.Postgres, e.Database = s.Server.ServerVersion(), s.Server.DatabaseName()
	}
	for _, f := range s.Known().Findings { // The sidecar may have noticed a silent server meanwhile.
		e.addHealth(f, connected)
	}
	return e.Report
}

// addHealth adds a problem of HEALTH. If that repeats a finding, it only gives that one its code and section.
// connected says whether the examination has reached PostgreSQL.
func (e *examination) addHealth(problem *diagnosispb.Finding, connected bool) {
	serverDown := problem.Fix == outage.StartServer
	unconnected := !connected && (serverDown || strings.Contains(problem.Problem, "connect to PostgreSQL") || strings.HasPrefix(problem.Problem, outage.ServerSilent))
	if !connected && health.WaitsToStart(problem.Problem) {
		return // The region waits for the same server, and the fix would need a session with it.
	}
	for _, f := range e.Findings {
		repeats := strings.Contains(problem.Problem, f.Problem) || unconnected && f.Check == "postgres"
		if repeats && (f.Code == "" || f.Code == problem.Code) {
			f.Code, f.Section = problem.Code, problem.Section
			if serverDown && f.Fix == problem.Fix { // HEALTH also says whether the region votes.
				f.Problem = problem.Problem
			}
			return
		}
	}
	e.Findings = append(e.Findings, problem)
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

// diskOf measures the disk that a directory is on.
func diskOf(dir string) (*consolepb.Disk, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return nil, err
	}
	return &consolepb.Disk{Free: int64(st.Bavail) * int64(st.Bsize), Size: int64(st.Blocks) * int64(st.Bsize)}, nil
}
