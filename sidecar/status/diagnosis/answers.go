package diagnosis

import (
	"context"
	"time"

	"google.golang.org/grpc"

	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/tracing/wait"
)

// offsetKept is for how long a measured difference between two clocks is used.
const offsetKept = 30 * time.Second

// AnswerSender tells one other region when this region's gateway has answered the clients of its commits. The zero
// value is ready for use, by one goroutine.
type AnswerSender struct {
	clock    Offset
	measured time.Time
}

// Send sends some answers, with their times by the clock of the other region.
func (s *AnswerSender) Send(ctx context.Context, conn grpc.ClientConnInterface, gateway string, answers []wait.Answer) error {
	ctx, cancel := context.WithTimeout(ctx, AnswerWithin)
	defer cancel()
	if time.Since(s.measured) > offsetKept {
		clocks, err := readClocks(ctx, conn)
		if err != nil {
			return err
		}
		s.clock, s.measured = clocks.wall, time.Now()
	}
	request := &diagnosispb.AnswersRequest{Gateway: gateway}
	for _, a := range answers {
		if a = a.Shifted(s.clock.Ahead); !a.Forwarded.IsZero() {
			a.Forwarded = a.Forwarded.Add(s.clock.Error) // which is half of the fastest round trip
		}
		request.Answers = append(request.Answers, &diagnosispb.Answer{
			Xid: a.Xid, ArrivedNs: nanoseconds(a.Arrived), ForwardedNs: nanoseconds(a.Forwarded), AnsweredNs: nanoseconds(a.Answered),
		})
	}
	_, err := diagnosispb.NewDiagnosisClient(conn).Answers(ctx, request)
	return err
}

// AnswersOf returns what an AnswerSender has sent.
func AnswersOf(r *diagnosispb.AnswersRequest) (answers []wait.Answer) {
	for _, a := range r.GetAnswers() {
		answers = append(answers, wait.Answer{
			Xid: a.GetXid(), Gateway: r.GetGateway(), Remote: true,
			Arrived: timeOf(a.GetArrivedNs()), Forwarded: timeOf(a.GetForwardedNs()), Answered: timeOf(a.GetAnsweredNs()),
		})
	}
	return answers
}

func nanoseconds(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.UnixNano()
}

func timeOf(nanoseconds int64) time.Time {
	if nanoseconds == 0 {
		return time.Time{}
	}
	return time.Unix(0, nanoseconds)
}
