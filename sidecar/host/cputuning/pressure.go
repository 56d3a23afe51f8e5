package cputuning

import (
	"os"
	"strconv"
	"strings"
	"sync"
	"time"
)

// Where Linux says for how much of the time something had to wait for a processor, on the
// machine and within the limits of this control group.
var pressureFiles = []string{"/proc/pressure/cpu", "/sys/fs/cgroup/cpu.pressure"}

// The pressure, as a share of the time, below which processors are free, and from which on they are not.
const (
	pressureFree = 0.3
	pressureBusy = 0.4
)

const pressureEvery = 500 * time.Millisecond

var pressure = gauge{files: pressureFiles}

// Busy says how busy the processors were lately, from 0 (little had to wait for one) to 1. It
// is 1 where the system does not say.
func Busy() float64 { return pressure.at(time.Now()) }

// gauge takes the pressure from the kernel's totals, because its own averages lag by ten seconds.
type gauge struct {
	files []string

	mu      sync.Mutex
	read    time.Time
	stalled map[string]time.Duration // by file
	busy    float64
}

func (g *gauge) at(now time.Time) float64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	elapsed := now.Sub(g.read)
	if elapsed < pressureEvery {
		return g.busy
	}
	stalled, most := map[string]time.Duration{}, 0.0
	for _, name := range g.files {
		if total, ok := readStalled(name); ok {
			stalled[name] = total
			most = max(most, float64(total-g.stalled[name])/float64(elapsed))
		}
	}
	g.read, g.stalled, g.busy = now, stalled, min(max((most-pressureFree)/(pressureBusy-pressureFree), 0), 1)
	if len(stalled) == 0 {
		g.busy = 1
	}
	return g.busy
}

// readStalled returns for how long, in all, some task has waited for a processor.
func readStalled(file string) (time.Duration, bool) {
	text, err := os.ReadFile(file)
	line, _, _ := strings.Cut(string(text), "\n")
	_, total, _ := strings.Cut(line, " total=")
	micros, bad := strconv.ParseInt(total, 10, 64)
	return time.Duration(micros) * time.Microsecond, err == nil && bad == nil && strings.HasPrefix(line, "some ")
}
