package calm

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// stillCounters are the metrics that must not rise.
var stillCounters = map[string]finding{
	"quorate_openings_total":         election,
	"quorate_void_entries_total":     election,
	"quorate_replay_stops_total":     repair,
	"quorate_replay_images_total":    repair,
	"quorate_ended_sessions_total":   endedSession,
	"quorate_gateway_kept_total":     endedSession, // the client goes on, but its session with the server has ended
	"quorate_gateway_not_kept_total": endedSession,
	"quorate_gateway_refused_total":  clientError,
}

// unwantedMessages are those of a sidecar's log that tell of an event, and give its reason.
var unwantedMessages = map[finding]*regexp.Regexp{
	election:     regexp.MustCompile(`^(elected|stepped down|leading again)`),
	repair:       regexp.MustCompile(`^(database repaired|rows restored|database seeded|replay stopped)`),
	endedSession: regexp.MustCompile(`^(terminat|ended )`),
}

const probeEvery = 500 * time.Millisecond

// watch looks at the regions as a load balancer and a monitor do.
type watch struct {
	*run
	routines
	client http.Client

	// transferring is true from the start of the planned transfer, which is an election, and during which /readyz may fail.
	transferring atomic.Bool

	mu       sync.Mutex
	problems map[string][]string // the codes in HEALTH, by region
	lagMax   float64
}

func (r *run) startWatch(t *testing.T) *watch {
	w := &watch{run: r, client: http.Client{Timeout: hangsAfter}, problems: map[string][]string{}}
	t.Cleanup(func() { t.Logf("the highest lag was %.1f s", w.lagMax) })
	for _, region := range r.Names {
		paths := []string{"/healthz", "/readyz", "/gateway"}
		if status, _, _ := w.get(region, "/gateway"); *quorate != "" && status == http.StatusNotFound { // an earlier release
			paths = paths[:2]
		}
		w.every(probeEvery, func() { w.probe(region, paths) })

		last, err := w.metrics(region)
		if _, known := last["quorate_openings_total"]; !known {
			t.Fatalf("%s has no metric of elections: %v", region, err)
		}
		w.every(time.Second, func() { last = w.compareMetrics(region, last) })

		log, err := os.Open(filepath.Join(r.regions[region].LogDir, "quorate.log"))
		if err == nil {
			t.Cleanup(func() { log.Close() })
			_, err = log.Seek(0, io.SeekEnd)
		}
		if err != nil {
			t.Fatal(err)
		}
		var unread bytes.Buffer
		w.every(time.Second, func() { w.readLog(region, log, &unread) })
	}
	return w
}

func (w *watch) get(region, path string) (status int, body string, err error) {
	answer, err := w.client.Get("http://" + w.regions[region].Addresses["probes"] + path)
	if err != nil {
		return 0, "", err
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	return answer.StatusCode, strings.TrimSpace(string(text)), err
}

func (w *watch) probe(region string, paths []string) {
	for _, path := range paths {
		switch status, body, err := w.get(region, path); {
		case err == nil && status == http.StatusOK:
			w.count("probes")
		case err != nil || path != "/readyz" || !w.transferring.Load():
			w.find(failedProbe, "%s of %s: %d %.300s (%v)", path, region, status, body, err)
		}
	}
}

// metrics returns the values of a region's series, which are named with their labels.
func (w *watch) metrics(region string) (map[string]float64, error) {
	status, body, err := w.get(region, "/metrics")
	if err != nil || status != http.StatusOK {
		return nil, fmt.Errorf("/metrics of %s: %d (%v)", region, status, err)
	}
	values := map[string]float64{}
	for line := range strings.SplitSeq(body, "\n") {
		if space := strings.LastIndexByte(line, ' '); strings.HasPrefix(line, "quorate_") {
			if values[line[:space]], err = strconv.ParseFloat(line[space+1:], 64); err != nil {
				return nil, err
			}
		}
	}
	return values, nil
}

// compareMetrics reports what has changed since the last look, and returns the present values.
func (w *watch) compareMetrics(region string, last map[string]float64) map[string]float64 {
	now, err := w.metrics(region)
	if err != nil {
		w.find(failedProbe, "%v", err)
		return last
	}
	var problems []string
	for series, value := range now {
		name, labels, _ := strings.Cut(strings.TrimSuffix(series, "}"), "{")
		kind := stillCounters[name]
		if name == "quorate_role" { // a candidate that is not elected begins no term
			kind = election
		}
		if kind != "" && value > last[series] && w.unwanted(kind) {
			w.find(kind, "%s of %s has risen to %v", series, region, value)
		}
		if name == "quorate_health_problem" && value > 0 {
			problems = append(problems, labels)
		}
	}
	slices.Sort(problems)
	w.mu.Lock()
	defer w.mu.Unlock()
	if !slices.Equal(problems, w.problems[region]) {
		w.note("HEALTH of %s has %v", region, problems)
	}
	w.problems[region], w.lagMax = problems, max(w.lagMax, now["quorate_replay_lag_seconds"])
	return now
}

func (w *watch) unwanted(kind finding) bool { return kind != election || !w.transferring.Load() }

// readLog reports the unwanted messages among the new lines of a sidecar's log, and notes its warnings.
func (w *watch) readLog(region string, log io.Reader, unread *bytes.Buffer) {
	if _, err := unread.ReadFrom(log); err != nil {
		w.find(failedProbe, "the log of %s: %v", region, err)
	}
	for raw := range bytes.Lines(unread.Next(bytes.LastIndexByte(unread.Bytes(), '\n') + 1)) {
		var line struct{ Level, Msg string }
		_ = json.Unmarshal(raw, &line) // plain text leaves both empty
		for kind, unwanted := range unwantedMessages {
			if unwanted.MatchString(line.Msg) && w.unwanted(kind) {
				w.find(kind, "%s logs %s", region, bytes.TrimSpace(raw))
			}
		}
		if line.Level != "INFO" {
			w.note("%s logs %s", region, bytes.TrimSpace(raw))
		}
	}
}

// awaitCleanHealth is called when the last disturbance of a round has ended. The load goes on.
func (w *watch) awaitCleanHealth() {
	ended := time.Now()
	troubled := func() []string {
		w.mu.Lock()
		defer w.mu.Unlock()
		return slices.DeleteFunc(slices.Sorted(maps.Keys(w.problems)), func(region string) bool { return len(w.problems[region]) == 0 })
	}
	for time.Sleep(quietMin); len(troubled()) > 0 && time.Since(ended) < goneWithin; {
		time.Sleep(probeEvery)
	}
	for _, region := range troubled() {
		w.find(lastingWarning, "%v after the last disturbance, HEALTH of %s is: %s", goneWithin, region, w.Region(region).Health)
	}
}
