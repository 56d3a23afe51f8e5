package sidecar

import (
	"cmp"
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/gateway/state"
	"quorate/sidecar/host/fixes"
	"quorate/sidecar/operator/console/consolepb"
	"quorate/sidecar/operator/diagnoser"
	"quorate/sidecar/operator/examination"
	"quorate/sidecar/region"
	"quorate/sidecar/shard"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/health"
)

func newDiagnoser(back *backend) *diagnoser.Diagnoser {
	return diagnoser.New(diagnoser.Config{Settings: back.cfg, Server: back.db, Conn: back.regions.Conn, Examine: back.examine,
		Shards: partOf(back, func(p *parts) *shard.Set { return p.region.Shards() })})
}

// capacity returns what can run out in this region.
func (b *backend) capacity(ctx context.Context) *consolepb.CapacityReply {
	capacity := examination.Capacity(ctx, b.cfg, b.db)
	if p, err := b.serving(); err == nil {
		capacity.LogBytes = p.main.Space().Disk().Bytes()
	}
	if keeper := b.regions.Keeper(); keeper != nil {
		capacity.CertificateExpires = keeper.Expires().Unix()
	}
	return capacity
}

// examine examines this region, also before it has joined the cluster. within is the time after which ctx ends.
func (b *backend) examine(ctx context.Context, within time.Duration) *diagnosispb.Report {
	subject := examination.Subject{Config: b.cfg, Server: b.db, Known: b.known, SessionChangers: listSessionChangers}
	if s, _ := b.running(); s == nil {
		subject.AwaitsOthers = b.member != nil && b.member.AwaitsOthers()
	}
	return examination.Examine(ctx, subject, within)
}

// known returns what this region knows of its problems without asking its server.
func (b *backend) known() region.Examined {
	s, note := b.running()
	if s != nil {
		return s.region.Examine(health.Of(s.feed.Weakness()), health.Of(s.archiver.Weakness()).In(health.NoRestoreVerified))
	}
	return region.Examined{Silent: true, Findings: []*diagnosispb.Finding{{Severity: diagnosis.SeverityError, Region: b.cfg.Region, Check: "health",
		Code: string(b.outside().Problems[0]), Problem: cmp.Or(b.seeding.Problem(), b.seeding.String(), note), Fix: fixes.ShowLog.Text()}}}
}

func listSessionChangers(ctx context.Context, conn *pgx.Conn) ([]string, error) {
	survey, err := state.TakeSurvey(state.AskerOf(ctx, conn))
	if err != nil {
		return nil, err
	}
	return survey.ChangersOfAll(), nil
}
