package packets

import (
	"math/rand/v2"
	"time"
)

// Link describes one direction between two regions. The zero value carries everything at once.
type Link struct {
	Delay time.Duration
	Mbit  float64       // per second; 0: no limit
	Queue time.Duration // a packet that would wait longer for its turn is dropped; 0: 60 ms
	Loss  float64       // the share of packets that are dropped at random
	MTU   int           // larger packets vanish without a notice; 0: none does
}

const (
	queueDefault = 60 * time.Millisecond
	// queuePackets fit into the queue however narrow the link is.
	queuePackets = 4
	// travellingMax bounds the packets on one link. A second at 1 Gbit/s has fewer.
	travellingMax = 1 << 17
)

// wire is the state of a Link.
type wire struct {
	Link
	random     *rand.Rand
	busyUntil  time.Time
	carried    int64 // bytes
	travelling chan packet
}

type packet struct {
	due   time.Time
	bytes []byte
}

// admit returns when a packet arrives, or false if it never does.
func (w *wire) admit(now time.Time, size int) (time.Time, bool) {
	if w.busyUntil.Before(now) {
		w.busyUntil = now
	}
	queue := w.Queue
	if queue == 0 {
		queue = queueDefault
	}
	if w.MTU != 0 && size > w.MTU || w.busyUntil.Sub(now) > max(queue, w.takes(queuePackets*deviceMTU)) || w.random.Float64() < w.Loss {
		return time.Time{}, false
	}
	w.carried += int64(size)
	w.busyUntil = w.busyUntil.Add(w.takes(size))
	return w.busyUntil.Add(w.Delay), true
}

func (w *wire) takes(bytes int) time.Duration {
	if w.Mbit == 0 {
		return 0
	}
	return time.Duration(float64(bytes) * 8 / w.Mbit * float64(time.Microsecond))
}
