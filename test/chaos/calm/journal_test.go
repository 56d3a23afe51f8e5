package calm

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// finding is a kind of event that must not happen.
type finding string

const (
	election       finding = "elections"
	repair         finding = "repairs and new copies"
	endedSession   finding = "ended sessions"
	notKept        finding = "sessions that the transfer has ended"
	clientError    finding = "errors of clients"
	failedProbe    finding = "failed probes"
	lastingWarning finding = "lasting warnings"
)

// examplesMax is how many events of one kind a report shows.
const examplesMax = 6

// journal records what a run does and finds. It is safe for concurrent use.
type journal struct {
	began time.Time

	mu       sync.Mutex
	notes    []string
	findings map[finding][]string
	counts   map[string]int // of what has gone well
}

func (j *journal) line(format string, args ...any) string {
	return fmt.Sprintf("%7.1f s  %s  ", time.Since(j.began).Seconds(), time.Now().UTC().Format("15:04:05.000")) + fmt.Sprintf(format, args...)
}

func (j *journal) note(format string, args ...any) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.notes = append(j.notes, j.line(format, args...))
}

func (j *journal) find(kind finding, format string, args ...any) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.findings[kind] = append(j.findings[kind], j.line(format, args...))
}

func (j *journal) count(what string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.counts[what]++
}

func (j *journal) counted(what string) int {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.counts[what]
}

func (j *journal) failed() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return len(j.findings) > 0
}

// report prints a summary, and fails the test if anything was found.
func (j *journal) report(t *testing.T) {
	t.Helper()
	j.mu.Lock()
	defer j.mu.Unlock()
	if len(j.findings) > 0 || t.Failed() || *verbose {
		t.Logf("what happened:\n%s", strings.Join(j.notes, "\n"))
	}
	for _, kind := range slices.Sorted(maps.Keys(j.findings)) {
		events := j.findings[kind]
		t.Errorf("%s: %d, beginning with\n%s", kind, len(events), strings.Join(events[:min(len(events), examplesMax)], "\n"))
	}
	var counts []string
	for _, what := range slices.Sorted(maps.Keys(j.counts)) {
		counts = append(counts, fmt.Sprintf("%s %d", what, j.counts[what]))
	}
	t.Logf("in %v: %s", time.Since(j.began).Round(time.Second), strings.Join(counts, ", "))
}
