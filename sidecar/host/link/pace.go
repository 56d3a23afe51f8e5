package link

import (
	"math"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// The queue of a very narrow link holds only a few packets, and TCP sends more than that, BBR most of all. One large
// transfer then keeps the queue full, and the other connections lose packet after packet until they count as dead.
// So a connection that overflows such a queue is held to a little less than the rate at which its bytes have arrived.
// The limit rises again while nothing overflows, and ends when the link turns out to be wider.

const (
	// narrowRate is the bytes a second from which TCP is left alone: 1.5 Mbit/s.
	narrowRate = 1.5e6 / 8
	// pacedRateMin keeps a connection usable whatever was measured.
	pacedRateMin = 3000

	// paceEvery is the interval between looks at a connection that has bytes to send.
	paceEvery = 250 * time.Millisecond
	// paceAfterBytes are written before the looks begin, so that an idle connection has few.
	paceAfterBytes = 8 << 10
	// paceLasts is for how long a limit is kept for the next transfer.
	paceLasts = 10 * time.Second

	// A round trip that is longer than the shortest by queueShort shows that losses come from a queue, and are not random.
	// One that is longer by queueLong holds up beats even if nothing is lost.
	queueShort = 30 * time.Millisecond
	queueLong  = 250 * time.Millisecond

	// queuedMax is how many segments a limited connection may have in flight beyond those that fill the link.
	// A receiver acknowledges every second segment, so two of them need not be in a queue.
	queuedMax = 2.3
	// ackDelay is how long a receiver may keep the acknowledgement of a single segment.
	ackDelay = 50 * time.Millisecond

	// A limit grows by growthStep more at each look that finds no queue, up to growthMax.
	growthStep = 0.005
	growthMax  = 0.25
	looksKept  = 5
)

// look is what the kernel has counted for a connection up to a moment.
type look struct {
	at                             time.Time
	sent, retransmitted, delivered uint32 // segments
	inFlight                       uint32 // segments
	segmentBytes                   uint32
	roundTrip, roundTripMin        time.Duration
	waiting                        bool // bytes are unsent, or lost and not sent again
}

// rateSince returns the bytes a second that have arrived.
func (l look) rateSince(then look) float64 {
	return float64(l.delivered-then.delivered) * float64(l.segmentBytes) / l.at.Sub(then.at).Seconds()
}

// pace decides the limit of one connection.
type pace struct {
	limit float64       // bytes a second; 0: none
	looks []look        // the last ones since bytes began to wait, the oldest first
	base  time.Duration // the round trip without this connection's queue
	// carries is the highest rate that has arrived since segments were last lost.
	carries float64
	calm    int // looks since the last one that found a queue
}

// next takes a look into account.
func (p *pace) next(now look) {
	pause := paceLasts
	if n := len(p.looks); n > 0 {
		pause = now.at.Sub(p.looks[n-1].at)
	}
	if pause >= paceLasts {
		p.limit = 0
	}
	if p.base == 0 || p.limit == 0 && !now.waiting && now.inFlight < 3 {
		// The kernel remembers the shortest round trip for minutes, also if the route has become longer.
		p.base = max(now.roundTripMin, now.roundTrip-ackDelay)
	}
	if !now.waiting || pause > 4*paceEvery { // the rate has been that of the writer
		p.looks = append(p.looks[:0], now)
		return
	}
	if p.looks = append(p.looks, now); len(p.looks) > looksKept {
		p.looks = slices.Delete(p.looks, 0, 1)
	}
	p.base = min(p.base, now.roundTrip)
	if p.limit != 0 {
		p.adapt(now)
	} else if rate, ok := p.overflows(now); ok {
		p.limit, p.carries, p.calm = max(0.8*rate, pacedRateMin), rate, 0
	}
}

// overflows reports whether the link is narrow, and its queue is long or has lost a tenth of the segments. The rate
// must have been low twice in a row, and not zero: a wide link is slow too at the start of a transfer, or after a break.
func (p *pace) overflows(now look) (rate float64, ok bool) {
	n := len(p.looks)
	if n < 3 {
		return 0, false
	}
	earlier, later := p.looks[n-2].rateSince(p.looks[n-3]), now.rateSince(p.looks[n-2])
	if min(earlier, later) == 0 || max(earlier, later) >= narrowRate {
		return 0, false
	}
	then := p.looks[0]
	queue, lost := now.roundTrip-p.base, now.retransmitted-then.retransmitted
	return (earlier + later) / 2, queue > queueLong || queue > queueShort && lost >= 2 && 10*lost >= now.sent-then.sent
}

// adapt lowers the limit if segments are queued, and raises it otherwise.
func (p *pace) adapt(now look) {
	segmentsIn := func(d time.Duration) float64 { return p.limit * d.Seconds() / float64(now.segmentBytes) }
	then := p.looks[0]
	rate := now.rateSince(then)
	if now.retransmitted-then.retransmitted >= 2 {
		p.carries = rate
	} else if len(p.looks) == looksKept {
		p.carries = max(p.carries, rate)
	}
	switch p.calm++; {
	case float64(now.inFlight)-segmentsIn(p.base) > queuedMax:
		// Delays have other causes too, so without losses the limit stays near what the link has carried.
		least := max(0.7*p.limit, min(p.limit, 0.65*p.carries), pacedRateMin)
		p.limit, p.calm = max(min(0.97*p.limit, 0.9*rate), least), 0
	case segmentsIn(now.roundTrip-p.base) < queuedMax/2: // the link takes segments far faster than they are sent
		p.limit *= 1 + growthMax
	default: // slowly at first, because the link has probably stayed as it was
		p.limit *= 1 + min(growthStep*float64(p.calm), growthMax)
	}
	if p.limit > 2*narrowRate {
		p.limit = 0
	}
}

// pacedConn is a connection that does not overflow a narrow link.
type pacedConn struct {
	*net.TCPConn
	unseen  atomic.Int64 // bytes written since the looks last ended
	looking atomic.Bool

	mu   sync.Mutex
	pace pace
}

// Write implements net.Conn.
func (c *pacedConn) Write(b []byte) (int, error) {
	if c.unseen.Add(int64(len(b))) > paceAfterBytes && !c.looking.Swap(true) {
		c.look()
	}
	return c.TCPConn.Write(b)
}

// look adapts the limit, and repeats itself until the connection is closed or has little to send.
func (c *pacedConn) look() {
	c.mu.Lock()
	defer c.mu.Unlock()
	info := infoOf(c.TCPConn)
	if info == nil {
		return
	}
	before, waiting := c.pace.limit, info.Notsent_bytes > 0 || info.Lost > info.Retrans
	c.pace.next(look{
		at: time.Now(), sent: info.Data_segs_out, retransmitted: info.Total_retrans, delivered: info.Delivered, segmentBytes: info.Snd_mss,
		inFlight: info.Unacked + info.Retrans - info.Sacked - info.Lost, waiting: waiting,
		roundTrip: time.Duration(info.Rtt) * time.Microsecond, roundTripMin: time.Duration(info.Min_rtt) * time.Microsecond,
	})
	if c.pace.limit != before {
		limitRate(c.TCPConn, c.pace.limit)
	}
	if c.unseen.Swap(0) > paceAfterBytes || waiting {
		time.AfterFunc(paceEvery, c.look)
	} else {
		c.looking.Store(false)
	}
}

// limitRate has the kernel space the packets of a connection; 0 ends that.
func limitRate(conn *net.TCPConn, bytesPerSecond float64) {
	limit := -1 // all bits set means none
	if bytesPerSecond > 0 {
		limit = int(math.Ceil(bytesPerSecond))
	}
	control(conn, func(fd int) { _ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_MAX_PACING_RATE, limit) })
}
