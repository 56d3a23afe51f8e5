package link

import (
	"slices"
	"time"
)

// SampleEvery is the interval for which the limits here are made.
const SampleEvery = time.Second

// Counters are sums over the connections that this process has opened to one address.
type Counters struct {
	SentBytes     uint64 // that the other end has acknowledged
	ReceivedBytes uint64
	Segments      uint64 // with data, including those sent again
	Retransmitted uint64 // segments
}

func (c *Counters) add(more Counters) {
	c.SentBytes += more.SentBytes
	c.ReceivedBytes += more.ReceivedBytes
	c.Segments += more.Segments
	c.Retransmitted += more.Retransmitted
}

// since subtracts earlier counters of one connection. The kernel counts segments in 32 bits, which wrap.
func (c Counters) since(earlier Counters) Counters {
	return Counters{
		SentBytes: c.SentBytes - earlier.SentBytes, ReceivedBytes: c.ReceivedBytes - earlier.ReceivedBytes,
		Segments: uint64(uint32(c.Segments - earlier.Segments)), Retransmitted: uint64(uint32(c.Retransmitted - earlier.Retransmitted)),
	}
}

// State is what is known of the link to one address.
type State struct {
	Counters
	Algorithm string        // of congestion control
	RoundTrip time.Duration // the shortest of late

	Rate       float64 // bytes a second that have arrived there in the last seconds; with Full, while data waited
	Loss       float64 // the share of segments that were lost in the last half minute; 0 if they were too few to tell, or have ended
	Full       bool    // data has waited for the link during most of the last quarter of a minute
	DropsLarge bool    // connections open, and die at their first large packet

	// EntriesWait says that entries have arrived in the last second, and that more of them wait for the link.
	EntriesWait bool
	// EntriesRate is the bytes a second on their connection, if entries have waited during most of the last seconds; else 0.
	EntriesRate float64
	// EntriesSince is when they were first seen to wait in these seconds, if EntriesRate is not 0.
	EntriesSince time.Time
}

// sample is what has happened on a link within one interval.
type sample struct {
	at time.Time // its end
	Counters
	needless     uint64 // retransmissions that prove no loss
	choked       int    // young connections that ended with a large packet unacknowledged
	waited       bool   // bytes were waiting for the link at its end
	full         bool   // and whenever a writer looked
	entriesWait  bool
	entriesBytes uint64
}

// Numbers of samples.
const (
	rateSamples   = 4
	fullSamples   = 15
	chokedSamples = 20
	lossSamples   = 30
)

const (
	// lostMin is the least number of lost segments that makes a share.
	lostMin = 8
	// burstSegments in a sample are more than heartbeats and a few small commits need.
	burstSegments = 64
	// chokedMin is more than the connections that one break can end. One between replicas is opened again
	// within 2.5 s, so a wrong MTU stays above this number even if only one connection has had large packets.
	chokedMin = 5
)

// history is the last samples of a link, the oldest first.
type history []sample

func (h *history) add(s sample) {
	if len(*h) == lossSamples {
		*h = append((*h)[:0], (*h)[1:]...)
	}
	*h = append(*h, s)
}

func (h history) last(n int) history { return h[max(0, len(h)-n):] }

// loss returns the share of lost segments. TCP finds a link's rate by overflowing its queue, so the losses around a burst
// are no fault of the link. They count only if the link stays full.
func (h history) loss(staysFull bool) float64 {
	burst := func(x sample) bool { return x.waited && x.Segments >= burstSegments }
	var segments, retransmitted, needless uint64
	for i, x := range h {
		if staysFull || i > 0 && !slices.ContainsFunc(h[i-1:min(i+2, len(h))], burst) { // the oldest may be the end of one
			segments, retransmitted, needless = segments+x.Segments, retransmitted+x.Retransmitted, needless+x.needless
		}
	}
	goesOn := slices.ContainsFunc(h.last(fullSamples), func(x sample) bool { return x.Retransmitted > x.needless })
	if retransmitted < needless+lostMin || segments == 0 || !goesOn {
		return 0
	}
	return min(1, float64(retransmitted-needless)/float64(segments))
}

func (h history) state() (s State) {
	if len(h) < 2 {
		return s
	}
	full, choked := 0, 0
	var bytesWhileFull uint64
	for _, x := range h.last(fullSamples) {
		if x.full {
			full, bytesWhileFull = full+1, bytesWhileFull+x.SentBytes
		}
	}
	for _, x := range h.last(chokedSamples) {
		choked += x.choked
	}
	s.Full, s.DropsLarge = 3*full >= 2*fullSamples, choked >= chokedMin
	s.Loss = h.loss(s.Full)

	recent := h.last(rateSamples + 1)
	seconds := recent[len(recent)-1].at.Sub(recent[0].at).Seconds()
	var entriesRate float64
	var waited []time.Time
	for _, x := range recent[1:] {
		s.Rate += float64(x.SentBytes) / seconds
		entriesRate += float64(x.entriesBytes) / seconds
		if s.EntriesWait = x.entriesWait; x.entriesWait {
			waited = append(waited, x.at)
		}
	}
	if s.Full { // the last seconds may have come after the transfer
		s.Rate = float64(bytesWhileFull) / float64(full) / SampleEvery.Seconds()
	}
	if len(waited) >= rateSamples-1 {
		s.EntriesRate, s.EntriesSince = entriesRate, waited[0]
	}
	return s
}
