package console

import (
	"context"
	"time"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/outage"
)

// findingsMaxAge is how long findings are shared. The page waits longer before it asks for newer ones.
const findingsMaxAge = 2 * time.Second

// ExamineWithin is how long a region may examine itself for the console. All reports must arrive before the page gives up, after 15 s.
const ExamineWithin = 8 * time.Second

func (c *Console) doctor(ctx context.Context) ([]admin.FindingView, error) {
	ctx, cancel := context.WithTimeout(ctx, diagnosis.AllReportsWithin(ExamineWithin)+activityWithin)
	defer cancel()
	examined, err := c.cfg.Examine(ctx, &diagnosispb.ExamineRequest{All: true, WithinNs: int64(ExamineWithin)})
	if err != nil {
		return nil, err
	}
	status, err := c.cfg.Status(ctx, true)
	if err != nil {
		return nil, err
	}
	reports := examined.GetReports()
	findings := []admin.FindingView{}
	for _, f := range diagnosis.Findings(reports, diagnosis.QuorumOf(status, reports)) {
		findings = append(findings, admin.FindingView{Severity: f.GetSeverity(), Region: f.GetRegion(), Check: f.GetCheck(), Code: f.GetCode(),
			Problem: outage.Plain(f.GetProblem()), Fix: f.GetFix()})
	}
	return findings, nil
}
