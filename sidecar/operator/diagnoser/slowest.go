package diagnoser

import (
	"cmp"
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/shard"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/fanout"
	"quorate/sidecar/status/outage"
)

// Slowest implements diagnosispb.DiagnosisServer.
func (d *Diagnoser) Slowest(ctx context.Context, r *diagnosispb.SlowestRequest) (*diagnosispb.SlowestReply, error) {
	limit := int(r.GetLimit())
	if limit < 1 || limit > diagnosis.SlowestMax {
		return nil, status.Errorf(codes.InvalidArgument, "ask for 1 to %d commits", diagnosis.SlowestMax)
	}
	set, err := d.shards()
	if err != nil {
		return nil, err
	}
	shards := set.All()
	if r.GetShard() != "" {
		s, err := set.FindForOperator(r.GetShard())
		if err != nil {
			return nil, status.Error(codes.InvalidArgument, err.Error())
		}
		shards = []*shard.Shard{s}
	}
	reply := &diagnosispb.SlowestReply{Unanswered: map[string]string{}}
	for _, s := range shards {
		commits, forgotten := s.Commits().Slowest(time.Now().Add(-time.Duration(r.GetWithinNs())), limit)
		reply.Commits, reply.ForgottenNs = append(reply.Commits, commits...), max(reply.ForgottenNs, int64(forgotten))
	}
	if r.GetAll() {
		d.addSlowestElsewhere(ctx, &diagnosispb.SlowestRequest{WithinNs: r.GetWithinNs(), Limit: r.GetLimit(), Shard: r.GetShard()}, reply)
	}
	slices.SortStableFunc(reply.Commits, func(a, b *diagnosispb.SlowCommit) int {
		return cmp.Compare(b.GetWait().GetTotalNs(), a.GetWait().GetTotalNs())
	})
	reply.Commits = reply.Commits[:min(len(reply.Commits), limit)]
	return reply, nil
}

// Answers implements diagnosispb.DiagnosisServer.
func (d *Diagnoser) Answers(_ context.Context, r *diagnosispb.AnswersRequest) (*diagnosispb.AnswersReply, error) {
	set, err := d.shards()
	if err != nil {
		return nil, err
	}
	set.Answered(diagnosis.AnswersOf(r))
	return &diagnosispb.AnswersReply{}, nil
}

// addSlowestElsewhere adds the commits of the other regions to a reply.
func (d *Diagnoser) addSlowestElsewhere(ctx context.Context, r *diagnosispb.SlowestRequest, reply *diagnosispb.SlowestReply) {
	answers := fanout.Ask(ctx, d.cfg.Settings.Others(), diagnosis.AnswerWithin, func(ctx context.Context, region string) (*diagnosispb.SlowestReply, error) {
		conn, err := d.cfg.Conn(region)
		if err != nil {
			return nil, err
		}
		return diagnosispb.NewDiagnosisClient(conn).Slowest(ctx, r)
	})
	for _, a := range answers.All {
		switch status.Code(a.Err) {
		case codes.OK:
			reply.Commits, reply.ForgottenNs = append(reply.Commits, a.Value.GetCommits()...), max(reply.ForgottenNs, a.Value.GetForgottenNs())
		default:
			reply.Unanswered[a.Region] = "does not answer: " + outage.Reason(a.Err)
		}
	}
}
