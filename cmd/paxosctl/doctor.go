package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/status"

	"quorate/deploy/sandbox"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/fanout"
	"quorate/sidecar/status/health"
)

func doctorCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "doctor",
		Short: "Find out what is wrong, and how to fix it",
		Long: `Ask every region at once what is wrong there, compare them, and print each finding with
a command or SQL that fixes it or shows more. Nothing is changed.

Each sidecar examines the settings of its PostgreSQL server, the rights of its role, free
disk space, WAL kept by replication slots, open transactions, invalid indexes, its
certificate, its ports, and everything that HEALTH in paxosctl status lists. Compared are
versions, log levels, clocks and the settings that must be equal in all regions. It also
counts how many more regions may fail before writes stop.

The urgent checks come first. If a busy server does not answer them all within --timeout,
a warning names what was not examined. A check waits for a lock for a tenth of that time,
and for 3s at least. A lock on a catalog that holds up the login itself can take all of it.

A note names a sign that a program may get wrong answers, such as a column of the
type pg_lsn. It changes no exit code, and the JSON has it under "notes".

With --schema one region also restores its schema, without rows, into a scratch database
on its own server, as seeding would, and drops that again. It finds objects that would keep
every region from being seeded. That takes as long as pg_dump --schema-only and its restore,
and needs a certificate with role admin.

Run commands on the machine of the region named, and SQL in its database. What a fix
writes in capitals, such as VERSION, is yours to fill in.`,
		Example: `  paxosctl doctor
  paxosctl doctor --schema
  paxosctl doctor -o json | jq -r '.findings[] | select(.severity == "error") | .fix'`,
		Args: usage(cobra.NoArgs),
	}
	a.addFlags(cmd)
	output := addOutputFlag(cmd)
	schema := cmd.Flags().Bool("schema", false, "also try whether the schema can be restored, as seeding must")
	timeout := cmd.Flags().Duration("timeout", diagnosis.ExamineWithin, "how long each region may examine itself")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if *timeout <= 0 || *timeout > diagnosis.ExamineWithinMax {
			return coded(exitUsage, "--timeout %v: give a time above 0, and of at most %v", *timeout, diagnosis.ExamineWithinMax)
		}
		v, err := examine(cmd, a, *schema, *timeout)
		if err != nil {
			return err
		}
		if *output == formatJSON {
			err = printJSON(cmd.OutOrStdout(), v)
		} else {
			err = printFindings(cmd.OutOrStdout(), v)
		}
		if err == nil && len(v.Findings) > 0 {
			err = coded(exitFindings, "something needs attention: see above")
		}
		return err
	}
	return cmd
}

// examine asks the regions, and compares them.
func examine(cmd *cobra.Command, a *addressing, schema bool, within time.Duration) (admin.DoctorView, error) {
	endpoints, err := a.endpoints(cmd)
	if err != nil {
		return admin.DoctorView{}, err
	}
	var state admin.ClusterStatus
	var stateErr error
	var asking sync.WaitGroup
	asking.Go(func() {
		state, stateErr = a.view(cmd, all)
		a.completeLeaderless(cmd, admin.MainShard, &state)
	})
	reports, err := reportsOf(cmd.Context(), endpoints, within)
	asking.Wait()
	if err := cmp.Or(stateErr, err); err != nil {
		return admin.DoctorView{}, err
	}
	quorum := diagnosis.QuorumOf(state, reports)
	v := admin.DoctorView{Cluster: state.Cluster, MayFail: quorum.Spare(), Findings: []admin.FindingView{}}
	var first *diagnosis.Offset
	for _, r := range reports {
		region := admin.ExaminedView{Region: r.GetRegion(), Examined: r.GetExamined(), Version: r.GetVersion(), Commit: r.GetCommit(), Postgres: r.GetPostgres(), LogLevel: r.GetLogLevel()}
		if o, ok := diagnosis.OffsetOf(r.GetClock()); ok {
			if first == nil {
				first = &o
			}
			from := o.From(*first)
			ahead, within := inMilliseconds(from.Ahead), inMilliseconds(from.Error)
			region.ClockAheadMS, region.ClockErrorMS = &ahead, &within
		}
		v.Regions = append(v.Regions, region)
		for _, n := range r.GetNotes() {
			v.Notes = append(v.Notes, admin.FindingView{Severity: n.GetSeverity(), Region: n.GetRegion(), Check: n.GetCheck(), Problem: plain(n.GetProblem()), Fix: n.GetFix()})
		}
	}
	var ofSchema []*diagnosispb.Finding
	if schema {
		if ofSchema, err = trySchema(cmd.Context(), endpoints); err != nil {
			ofSchema = []*diagnosispb.Finding{{Severity: diagnosis.SeverityWarning, Check: diagnosis.CheckSchema, Problem: "the schema was not tried: " + err.Error(), Fix: "paxosctl doctor --schema"}}
		}
	}
	for _, f := range diagnosis.Findings(reports, quorum, ofSchema...) {
		shown := admin.FindingView{Severity: f.GetSeverity(), Region: f.GetRegion(), Check: f.GetCheck(), Code: f.GetCode(), Problem: plain(f.GetProblem()),
			Fix: fixFrom(cmd, endpoints[0], f.GetFix(), f.GetRegion())}
		shown.Runbook = health.Runbook(health.Kind(f.GetCode()), health.Section(f.GetSection()))
		v.Findings = append(v.Findings, shown)
	}
	return v, nil
}

// trySchema has the first region that can try its schema. All regions have the same.
func trySchema(ctx context.Context, endpoints []endpoint) ([]*diagnosispb.Finding, error) {
	ctx, cancel := context.WithTimeout(ctx, diagnosis.TrySchemaWithin+diagnosis.AnswerWithin)
	defer cancel()
	var failed error
	for _, e := range endpoints {
		conn, err := dial(e)
		if err != nil {
			return nil, err
		}
		reply, err := diagnosispb.NewDiagnosisClient(conn).TrySchema(ctx, &diagnosispb.TrySchemaRequest{})
		conn.Close()
		if err == nil {
			return reply.GetFindings(), nil
		}
		failed = cmp.Or(failed, errors.New(status.Convert(err).Message()))
	}
	return nil, failed
}

// fixFrom returns the fix for a region as it is typed by an operator who asks e.
func fixFrom(cmd *cobra.Command, e endpoint, fix, region string) string {
	if e.in != nil {
		fix = sandbox.Fix(fix, e.dir, region)
	}
	return withFlags(cmd, fix) // diagnosis.Findings has made it for the site of the region
}

// reportsOf returns one report of each region. A single endpoint asks the others.
func reportsOf(ctx context.Context, endpoints []endpoint, within time.Duration) ([]*diagnosispb.Report, error) {
	if len(endpoints) == 1 {
		conn, err := dial(endpoints[0])
		if err != nil {
			return nil, err
		}
		defer conn.Close()
		ctx, cancel := context.WithTimeout(ctx, diagnosis.AllReportsWithin(within))
		defer cancel()
		reply, err := diagnosispb.NewDiagnosisClient(conn).Examine(ctx, &diagnosispb.ExamineRequest{All: true, WithinNs: int64(within)})
		if err != nil {
			return nil, fromRPC("examine the regions", err)
		}
		return reply.GetReports(), nil
	}
	regions, byRegion := make([]string, len(endpoints)), map[string]endpoint{}
	for i, e := range endpoints {
		regions[i], byRegion[e.Name] = e.Name, e
	}
	return fanout.Ask(ctx, regions, fanout.OwnLimit, func(ctx context.Context, region string) (*diagnosispb.Report, error) {
		conn, err := dial(byRegion[region])
		if err != nil {
			return diagnosis.Unexamined(region, err), err
		}
		defer conn.Close()
		return diagnosis.Region(ctx, region, conn, within), nil
	}).Values(), nil
}

func printFindings(w io.Writer, v admin.DoctorView) error {
	examined := 0
	for _, r := range v.Regions {
		if r.Examined {
			examined++
		}
	}
	verdict := "writes wait, or stop when the present leader does"
	if v.MayFail >= 0 {
		verdict = diagnosis.Counted(v.MayFail, "more region") + " may fail before writes stop"
	}
	if _, err := fmt.Fprintf(w, "cluster %s: %d of %s examined, %s\n", v.Cluster, examined, diagnosis.Counted(len(v.Regions), "region"), verdict); err != nil {
		return err
	}
	all := slices.Concat(v.Findings, v.Notes)
	for i, f := range all {
		same := func(g admin.FindingView) bool {
			return g.Severity == f.Severity && g.Problem == f.Problem && g.Fix == f.Fix
		}
		if slices.ContainsFunc(all[:i], same) {
			continue // printed with the first of them
		}
		var regions []string
		for _, g := range all[i:] {
			if same(g) && g.Region != "" {
				regions = append(regions, g.Region)
			}
		}
		where := ""
		if len(regions) > 0 {
			where = strings.Join(regions, ", ") + ": "
		}
		if _, err := fmt.Fprintf(w, "%s: %s%s\n  fix: %s\n", f.Severity, printable(where), printable(oneLine.Replace(f.Problem)), printable(f.Fix)); err != nil {
			return err
		}
	}
	if len(v.Findings) == 0 {
		_, err := fmt.Fprintln(w, "nothing to do")
		return err
	}
	return nil
}
