package link

import (
	"testing"
	"time"
)

// path is a link with a queue of four segments, and a sender that would send twice as fast as the link carries.
type path struct {
	pace
	now                            look
	queued, sent, lost, hasArrived float64 // segments
}

func newPath() *path {
	const roundTrip = 70 * time.Millisecond
	p := &path{now: look{at: time.Unix(1, 0), segmentBytes: 1448, roundTrip: roundTrip, roundTripMin: roundTrip}}
	p.next(p.now)
	return p
}

// send returns the shares of the link that were used and lost. randomLoss is a share of the segments.
func (p *path) send(mbit, randomLoss float64, duration time.Duration) (used, lost float64) {
	segments := func(bytesPerSecond float64) float64 {
		return bytesPerSecond * paceEvery.Seconds() / float64(p.now.segmentBytes)
	}
	room, looks, before := segments(mbit*1e6/8), int(duration/paceEvery), *p
	for range looks {
		sent := 2 * room
		if p.limit != 0 {
			sent = min(sent, segments(p.limit))
		}
		if randomLoss > 0 { // which keeps the sender below the link's rate
			sent = min(sent, segments(narrowRate/2))
		}
		arrived := min(p.queued+sent*(1-randomLoss), room)
		queued := min(p.queued+sent*(1-randomLoss)-arrived, 4)
		p.sent, p.lost, p.hasArrived, p.queued = p.sent+sent, p.lost+p.queued+sent-arrived-queued, p.hasArrived+arrived, queued
		p.now.at, p.now.waiting = p.now.at.Add(paceEvery), true
		p.now.sent, p.now.retransmitted, p.now.delivered = uint32(p.sent), uint32(p.lost), uint32(p.hasArrived)
		p.now.roundTrip = p.now.roundTripMin + time.Duration((queued+1.5)/room*float64(paceEvery))
		p.now.inFlight = uint32(arrived*p.now.roundTripMin.Seconds()/paceEvery.Seconds() + queued + 1)
		p.next(p.now)
	}
	return (p.hasArrived - before.hasArrived) / room / float64(looks), (p.lost - before.lost) / room / float64(looks)
}

func TestNarrowLinkIsUsedAndNotOverflowed(t *testing.T) {
	for _, mbit := range []float64{0.128, 0.256, 0.5, 1} {
		p := newPath()
		p.send(mbit, 0, 2*time.Second)
		if used, lost := p.send(mbit, 0, time.Minute); used < 0.7 || lost > 0.02 {
			t.Errorf("%v Mbit/s: %.2f of the link is used, and %.2f is lost", mbit, used, lost)
		}
		if p.send(100, 0, 5*time.Second); p.limit != 0 {
			t.Errorf("%v Mbit/s: the link has become wide, and the limit is still %.0f", mbit, p.limit)
		}
	}
}

func TestWideLinkGetsNoLimit(t *testing.T) {
	for _, tc := range []struct{ mbit, loss float64 }{{2, 0}, {20, 0}, {1000, 0.2}} {
		p := newPath()
		for range 100 {
			if p.send(tc.mbit, tc.loss, paceEvery); p.limit != 0 {
				t.Fatalf("%+v: the limit is %.0f", tc, p.limit)
			}
		}
	}
}
