package diagnosis

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"quorate/sidecar/status/diagnosis/diagnosispb"
)

// slowSidecar needs a time for its examination, and answers nothing after an instant.
type slowSidecar struct {
	grpc.ClientConnInterface
	needs   time.Duration
	stopsAt time.Time
}

func (s slowSidecar) Invoke(ctx context.Context, method string, _, reply any, _ ...grpc.CallOption) error {
	var answer proto.Message = Now()
	takes := time.Millisecond
	if method == diagnosispb.Diagnosis_Examine_FullMethodName {
		answer, takes = &diagnosispb.ExamineReply{Reports: []*diagnosispb.Report{{Region: "r1", Examined: true}}}, s.needs
	}
	if time.Now().Add(takes).After(s.stopsAt) {
		takes = time.Hour
	}
	select {
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	case <-time.After(takes):
		proto.Merge(reply.(proto.Message), answer)
		return nil
	}
}

func TestABusyRegionIsAwaitedAndAStoppedOneIsNot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		report := Region(t.Context(), "r1", slowSidecar{needs: 20 * time.Second, stopsAt: time.Now().Add(time.Hour)}, ExamineWithin)
		if !report.GetExamined() {
			t.Errorf("a busy region: %v", report)
		}

		stopsAt := time.Now().Add(2 * time.Second)
		report = Region(t.Context(), "r1", slowSidecar{needs: 20 * time.Second, stopsAt: stopsAt}, ExamineWithin)
		if f := report.GetFindings(); len(f) != 1 || !strings.HasPrefix(f[0].GetProblem(), "the region does not answer: timed out") {
			t.Errorf("a region that stops: %v", report)
		}
		if waited := time.Since(stopsAt); waited > AnswerWithin+time.Second {
			t.Errorf("a region that stops is awaited for %v", waited)
		}
	})
}
