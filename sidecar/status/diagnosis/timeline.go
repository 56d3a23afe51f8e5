package diagnosis

import (
	"cmp"
	"context"
	"slices"
	"time"

	"google.golang.org/grpc"

	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/outage"
	"quorate/tracing/recent"
)

// SlowestMax bounds the commits in an answer to Slowest.
const SlowestMax = 100

// Passage asks the sidecar of a region when a slot passed its stages there.
func Passage(ctx context.Context, region string, conn grpc.ClientConnInterface, shard string, slot uint64) *diagnosispb.Passage {
	ctx, cancel := context.WithTimeout(ctx, AnswerWithin)
	defer cancel()
	clocks, err := readClocks(ctx, conn)
	var reply *diagnosispb.TraceReply
	if err == nil {
		reply, err = diagnosispb.NewDiagnosisClient(conn).Trace(ctx, &diagnosispb.TraceRequest{Shard: shard, Slot: slot})
	}
	switch {
	case err != nil:
		return &diagnosispb.Passage{Region: region, Unanswered: "does not answer: " + outage.Reason(err)}
	case len(reply.GetPassages()) != 1:
		return &diagnosispb.Passage{Region: region, Unanswered: "does not know the slot"}
	}
	p := reply.GetPassages()[0]
	p.Clock = clocks.wall.proto()
	return p
}

// Event is one moment on a commit's way, by the clock of the region where it committed
// or, if that does not answer, of the region that asked.
type Event struct {
	Region string
	Moment string        // see package recent
	After  time.Duration // since the first event
	Error  time.Duration // the true value is at most this far away
}

// Timeline returns when a commit of a region passed its stages everywhere, in order. It
// leaves out when the other regions learned that it was chosen, and when the entry
// arrived where it came from.
func Timeline(committedIn string, passages []*diagnosispb.Passage) []Event {
	all := slices.DeleteFunc(momentsOf(committedIn, passages), func(m moment) bool {
		own := m.Region == committedIn
		return own && m.Moment == recent.Accepted.String() || !own && m.Moment == recent.Chosen.String()
	})
	events := make([]Event, len(all))
	for i, m := range all {
		events[i] = m.Event
		events[i].After = m.at.Sub(all[0].at)
	}
	return events
}

// moment is an Event that has its time instead of After.
type moment struct {
	Event
	at time.Time
}

// momentsOf returns the moments of all passages in order, by the clock that an Event has.
func momentsOf(committedIn string, passages []*diagnosispb.Passage) (all []moment) {
	var reference Offset
	for _, p := range passages {
		if p.GetRegion() == committedIn {
			reference, _ = OffsetOf(p.GetClock())
		}
	}
	for _, p := range passages {
		var clock Offset
		if o, _ := OffsetOf(p.GetClock()); p.GetRegion() != committedIn {
			clock = o.From(reference)
		}
		for _, m := range p.GetMoments() {
			all = append(all, moment{Event{Region: p.GetRegion(), Moment: m.GetName(), Error: clock.Error}, time.Unix(0, m.GetAtNs()).Add(-clock.Ahead)})
		}
	}
	slices.SortStableFunc(all, func(a, b moment) int { return a.at.Compare(b.at) })
	return all
}

// WaitOf returns what the client of a commit has waited for; nil if no region knows. After a failover two regions
// may, and then the longer wait counts.
func WaitOf(passages []*diagnosispb.Passage) (longest *diagnosispb.Wait) {
	for _, p := range passages {
		if w := p.GetWait(); w != nil && w.GetTotalNs() >= longest.GetTotalNs() {
			longest = w
		}
	}
	return longest
}

// TraceID returns the id of a commit's trace; empty: it has none. Of a commit that is traced only because it was slow,
// only the region that has measured its wait knows that.
func TraceID(reply *diagnosispb.TraceReply) string {
	return cmp.Or(reply.GetEntry().GetTraceId(), WaitOf(reply.GetPassages()).GetTraceId())
}
