package queue

import (
	"slices"
	"time"

	"github.com/prometheus/procfs"
)

// The processors have room for a further job if they have been idle for idleMin, in sum, within the last idleWindow.
// A job that ends leaves that much within a moment, and the queue loses no more than that for each job.
const (
	idleMin    = 500 * time.Millisecond
	idleWindow = 3 * time.Second
)

// IdleGauge tells whether the processors have room for a further job.
type IdleGauge struct {
	// Idle returns for how long the processors have been idle, in sum.
	Idle func() (time.Duration, error)

	samples []idleSample
}

type idleSample struct {
	at   time.Time
	idle time.Duration
}

// MachineIdle is an IdleGauge's Idle for this machine.
func MachineIdle() (time.Duration, error) {
	fs, err := procfs.NewDefaultFS()
	if err != nil {
		return 0, err
	}
	stat, err := fs.Stat()
	return time.Duration((stat.CPUTotal.Idle + stat.CPUTotal.Iowait) * float64(time.Second)), err
}

// TakeRoom reports whether a further job may start. If so, the idle time until now is used up. Call it often.
// While the idle time cannot be read there is no room, so jobs run one at a time.
func (g *IdleGauge) TakeRoom() bool {
	idle, err := g.Idle()
	if err != nil {
		return false
	}
	now := time.Now()
	g.samples = slices.DeleteFunc(g.samples, func(s idleSample) bool { return now.Sub(s.at) > idleWindow })
	room := len(g.samples) > 0 && idle-g.samples[0].idle >= idleMin
	if room {
		g.samples = nil
	}
	g.samples = append(g.samples, idleSample{now, idle})
	return room
}
