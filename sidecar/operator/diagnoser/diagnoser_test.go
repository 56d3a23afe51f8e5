package diagnoser

import (
	"context"
	"testing"
	"testing/synctest"

	"quorate/sidecar/status/diagnosis/diagnosispb"
)

// A witness with large transactions in its log searches until its time is over.
func TestTraceAsksOthersAfterALongSearch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		here := func(ctx context.Context, r *diagnosispb.TraceRequest) (*diagnosispb.TraceReply, error) {
			if r.GetSlot() == 0 {
				<-ctx.Done()
				return &diagnosispb.TraceReply{}, nil
			}
			return &diagnosispb.TraceReply{Passages: []*diagnosispb.Passage{{Region: "r3", Witness: true}}}, nil
		}
		elsewhere := func(ctx context.Context, r *diagnosispb.TraceRequest) *diagnosispb.Entry {
			if ctx.Err() != nil || r.GetXid() != 812 {
				return nil
			}
			return &diagnosispb.Entry{Slot: 4711, Kind: "transaction", Xid: 812}
		}
		reply, err := findCommit(t.Context(), &diagnosispb.TraceRequest{Xid: 812, All: true}, here, elsewhere)
		if err != nil || reply.GetEntry().GetSlot() != 4711 || len(reply.GetPassages()) != 1 {
			t.Errorf("%v, %v: want slot 4711, which another region knows", reply, err)
		}
	})
}
