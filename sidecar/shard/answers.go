package shard

import (
	"context"
	"time"

	"quorate/sidecar/status/diagnosis"
	"quorate/tick"
	"quorate/tracing"
	"quorate/tracing/wait"
)

const (
	// answersMax bounds the answers that are still to be reported, and those in one report. Further ones are dropped.
	answersMax = 4096
	// answersEvery is for how long answers are gathered for one report.
	answersEvery = 50 * time.Millisecond
)

// gatewayAnswer is an answer of this region's gateway, with the region where the commit was made.
type gatewayAnswer struct {
	region string
	answer *wait.Answer
}

// NoteAnswer reports to the region of a commit when this region's gateway has handled its request. Without tracing
// only slow requests are reported, so that the others cost no message. It never blocks.
func (set *Set) NoteAnswer(region string, a wait.Answer, took time.Duration) {
	if set.tracer == nil && (a.Answered.IsZero() || took < tracing.Slow) {
		return
	}
	reported := a // Only a copy goes to the heap, and only here.
	reported.Gateway = set.cfg.Region
	select {
	case set.answers <- gatewayAnswer{region, &reported}:
	default:
	}
}

// reportAnswers sends the answers of NoteAnswer, until ctx ends. A report that fails is not repeated.
func (set *Set) reportAnswers(ctx context.Context) error {
	senders := map[string]*diagnosis.AnswerSender{}
	for {
		gathered := map[string][]wait.Answer{}
		select {
		case <-ctx.Done():
			return nil
		case first := <-set.answers:
			gathered[first.region] = []wait.Answer{*first.answer}
		}
		if tick.Sleep(ctx, answersEvery) != nil {
			return nil
		}
		for range len(set.answers) {
			next := <-set.answers
			gathered[next.region] = append(gathered[next.region], *next.answer)
		}
		for region, answers := range gathered {
			if region == set.cfg.Region {
				set.Answered(answers)
				continue
			}
			if senders[region] == nil {
				senders[region] = new(diagnosis.AnswerSender)
			}
			conn, err := set.others.Conn(region)
			if err == nil {
				err = senders[region].Send(ctx, conn, set.cfg.Region, answers)
			}
			if err != nil && ctx.Err() == nil {
				set.log.Debug("cannot report when the gateway has answered commits", "peer_region", region, "err", err)
			}
		}
	}
}
