package diagnosis

import (
	"context"
	"fmt"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/host/fixes"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/health"
	"quorate/sidecar/status/outage"
	"quorate/tick"
)

// How long regions may take. Who waits for a region that asks others waits longer than
// that region does.
const (
	ExamineWithin    = 30 * time.Second // for a region to examine itself; a server that is merely busy must get to the end
	GlanceWithin     = 3 * time.Second  // the same for a caller that can do without the checks that are left out
	ExamineWithinMax = 10 * time.Minute // the most that a caller can allow for that
	AnswerWithin     = 4 * time.Second  // for a region's answer
	AllAnswersWithin = 5 * time.Second  // for the answer of a region that asks all others
	TraceWithin      = 3 * time.Second  // to search the log for a commit
	TrySchemaWithin  = 30 * time.Minute // to dump and restore the schema
)

// answerTravels is the time that an answer gets for its way, once the work for it must have ended.
const answerTravels = time.Second

// Within returns how long a request lets a region examine itself.
func Within(r *diagnosispb.ExamineRequest) time.Duration {
	if r.GetWithinNs() <= 0 {
		return GlanceWithin
	}
	return min(time.Duration(r.GetWithinNs()), ExamineWithinMax)
}

// BlockedWithin returns how long an examination that may take within waits for a lock, or for a login at a server that is in trouble.
func BlockedWithin(within time.Duration) time.Duration { return max(within/10, GlanceWithin) }

// AllReportsWithin returns how long a region may take to collect the reports of all regions, if each may examine itself for within.
func AllReportsWithin(within time.Duration) time.Duration {
	return AnswerWithin + within + 2*answerTravels
}

// ExamineLonger is the fix for what was not examined within a time.
func ExamineLonger(within time.Duration) string {
	return fmt.Sprint("paxosctl doctor --timeout ", min(10*max(within, ExamineWithin), ExamineWithinMax))
}

// CheckSchema names the check whether the schema can be restored.
const CheckSchema = "schema"

// The severities of findings.
const (
	SeverityError   = "error"   // writes, acknowledged commits or a region's part in the cluster are at risk now
	SeverityWarning = "warning" // they will be, or an operator should know
	SeverityNote    = "note"    // a program may be at risk; it is no finding, because nothing may be left to do
)

// Names of checks that concern a whole region.
const (
	checkReachable = "reachable"
	checkVersion   = "sidecar_version"
	checkLate      = "not_examined"
)

// ShowSidecar is the fix for a sidecar that does not answer.
const ShowSidecar = string(fixes.ReviveSidecar)

// Region asks the sidecar of a region to examine itself, for at most within.
func Region(ctx context.Context, name string, conn grpc.ClientConnInterface, within time.Duration) *diagnosispb.Report {
	reaching, cancel := context.WithTimeout(ctx, AnswerWithin)
	defer cancel()
	clocks, err := readClocks(reaching, conn)
	if err != nil {
		return Unexamined(name, err)
	}
	ctx, cancel = context.WithTimeout(ctx, within+answerTravels)
	defer cancel()
	ctx, abandon := context.WithCancelCause(ctx)
	defer abandon(nil)
	client := diagnosispb.NewDiagnosisClient(conn)
	go func() { abandon(awaitSilence(ctx, client)) }()
	reply, err := client.Examine(ctx, &diagnosispb.ExamineRequest{WithinNs: int64(within)})
	if status.Code(err) == codes.Canceled {
		return Unexamined(name, context.Cause(ctx))
	}
	if status.Code(err) == codes.DeadlineExceeded { // it has just told its time
		return &diagnosispb.Report{Region: name, Findings: []*diagnosispb.Finding{{Severity: SeverityWarning, Region: name, Check: checkLate,
			Problem: fmt.Sprintf("the region answers, but has not examined itself within %v", within), Fix: ExamineLonger(within)}}}
	}
	if err != nil || len(reply.GetReports()) != 1 {
		return Unexamined(name, err)
	}
	report := reply.GetReports()[0]
	report.Clock = clocks.wall.proto()
	return report
}

// awaitSilence returns the reason when a sidecar no longer tells its time, and nil when ctx ends first. A sidecar that
// stops during its examination is thus given up as early as one that had stopped before.
func awaitSilence(ctx context.Context, client diagnosispb.DiagnosisClient) error {
	for tick.Sleep(ctx, time.Second) == nil {
		asking, cancel := context.WithTimeout(context.WithoutCancel(ctx), AnswerWithin)
		_, err := client.Clock(asking, &diagnosispb.ClockRequest{})
		cancel()
		if err != nil {
			return err
		}
	}
	return nil
}

// Unexamined is the report of a region that did not examine itself because of err.
func Unexamined(region string, err error) *diagnosispb.Report {
	f := &diagnosispb.Finding{Severity: SeverityError, Region: region, Check: checkReachable, Code: string(health.Unreachable),
		Problem: "the region does not answer", Fix: ShowSidecar}
	switch s := status.Convert(err); s.Code() {
	case codes.OK:
	case codes.Unimplemented:
		f = &diagnosispb.Finding{Severity: SeverityWarning, Region: region, Check: checkVersion, Fix: fixes.UpgradeSidecar.Text(),
			Problem: "the region was not examined: its sidecar runs a version that cannot do that, or has not joined the cluster yet"}
	case codes.PermissionDenied:
		f.Problem, f.Fix = "the region refuses to answer: "+s.Message(), fixes.ShowCertificates.Text()
	default:
		f.Problem += ": " + outage.Reason(err)
		if outage.IsSilence(err) {
			f.Problem += "; it is " + outage.StoppedOrCut
		} else if outage.IsDistrust(err) {
			f.Fix = fixes.ShowAuthority.Text() + "; " + fixes.ShowCertificates.Text()
			if strings.Contains(s.Message(), "has expired") {
				f.Fix = fixes.RenewCertificate.Text(region)
			}
		}
	}
	return &diagnosispb.Report{Region: region, Findings: []*diagnosispb.Finding{f}}
}
