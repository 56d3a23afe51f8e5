package seeding

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"quorate/sidecar/shard/restore"
	"quorate/sidecar/status/diagnosis"
	"quorate/snapshot"
)

// Progress is how far the image is that is being loaded, if one is. A nil one is of
// a region that loads none.
type Progress struct {
	mu     sync.Mutex
	region string // whose image it is; empty: none is loaded
	phase  time.Time
	now    snapshot.Progress
	log    replayed

	problem string // why the last attempt to replace the database failed; empty: it did not
	tooOld  bool   // the last image was of a newer major version than this server
}

// replayed is how much of the archived log after a stored image is applied.
type replayed struct{ slots, of uint64 }

func (p *Progress) setProblem(problem string) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.problem = problem
}

// Problem says why the last attempt to replace the database failed; empty if it did not.
func (p *Progress) Problem() string {
	if p == nil {
		return ""
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.problem
}

// noteOutcome records how the load of an image has ended.
func (p *Progress) noteOutcome(err error) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.tooOld = errors.Is(err, snapshot.ErrOlderServer)
}

// ServerTooOld reports whether the last image could not be loaded because of this server's major version.
func (p *Progress) ServerTooOld() bool {
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.tooOld
}

// begin notes that an image is loaded from now on, until the returned function is called.
func (p *Progress) begin(region string) (end func()) {
	p.set(region, snapshot.Progress{})
	return func() { p.set("", snapshot.Progress{}) }
}

func (p *Progress) set(region string, now snapshot.Progress) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.region, p.phase, p.now = region, time.Now(), now
}

// note is called by the loader.
func (p *Progress) note(now snapshot.Progress) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if now.Phase != p.now.Phase {
		p.phase = time.Now()
	}
	p.now = now
}

func (p *Progress) noteLog(slots, of uint64) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.now.Phase, p.log = restore.PhaseLog, replayed{slots, of}
}

// seedFigures are derived from what was loaded so far.
type seedFigures struct {
	region string
	snapshot.Progress
	log   replayed
	share float64       // of the data, by what the tables take at the source: 0 to 1
	rate  float64       // bytes a second, in COPY's format
	left  time.Duration // of the data; 0: not known
}

func (p *Progress) figures(at time.Time) seedFigures {
	if p == nil {
		return seedFigures{}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	f := seedFigures{region: p.region, Progress: p.now, log: p.log}
	took := at.Sub(p.phase)
	switch {
	case f.Phase == "indexes" || f.Phase == "analyze" || f.Phase == restore.PhaseLog:
		f.share = 1
	case f.BytesEstim > 0:
		f.share = min(float64(f.BytesDone)/float64(f.BytesEstim), 1)
		if f.share > 0 && took > 0 {
			f.rate = float64(f.BytesRaw) / took.Seconds()
			f.left = time.Duration(float64(took) * (1 - f.share) / f.share)
		}
	}
	return f
}

// String is what operators are told; empty if no image is loaded.
func (p *Progress) String() string { return p.figures(time.Now()).String() }

func (f seedFigures) String() string {
	if f.region == "" {
		return ""
	}
	var b strings.Builder
	if b.WriteString("loading an image from "); f.region != theStore {
		b.WriteString("region ")
	}
	b.WriteString(f.region)
	switch f.Phase {
	case restore.PhaseLog:
		fmt.Fprintf(&b, ": replaying the archived log, %d of %d slots", f.log.slots, f.log.of)
	case "schema":
		b.WriteString(": making the schema")
	case "data":
		fmt.Fprintf(&b, ": %.0f %% of the data, %s, %s", 100*f.share, Mebibytes(float64(f.BytesRaw)), diagnosis.Counted(f.Rows, "row"))
		if f.left > 0 {
			fmt.Fprintf(&b, ", %s/s, about %v left, then indexes", Mebibytes(f.rate), f.left.Round(time.Second))
		}
	case "indexes":
		fmt.Fprintf(&b, ": %s, %s loaded, building indexes and constraints", Mebibytes(float64(f.BytesRaw)), diagnosis.Counted(f.Rows, "row"))
	case "analyze":
		b.WriteString(": complete, collecting statistics")
	}
	return b.String()
}

func Mebibytes(bytes float64) string { return fmt.Sprintf("%.1f MiB", bytes/(1<<20)) }

var (
	seedingDesc = prometheus.NewDesc("quorate_seeding", "1: an image of another region is being loaded.", nil, nil)
	seedBytes   = prometheus.NewDesc("quorate_seeding_loaded_bytes", "Bytes of the image loaded so far, in the format of COPY.", nil, nil)
	seedRows    = prometheus.NewDesc("quorate_seeding_loaded_rows", "Rows of the image loaded so far.", nil, nil)
	seedShare   = prometheus.NewDesc("quorate_seeding_loaded_ratio", "Share of the image's data loaded so far, 0 to 1. Indexes are built after that.", nil, nil)
	seedLeft    = prometheus.NewDesc("quorate_seeding_remaining_seconds", "Estimated time until the image's data is loaded; 0: none is loaded, or not known.", nil, nil)
)

// Describe implements prometheus.Collector.
func (p *Progress) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{seedingDesc, seedBytes, seedRows, seedShare, seedLeft} {
		out <- d
	}
}

// Collect implements prometheus.Collector.
func (p *Progress) Collect(out chan<- prometheus.Metric) {
	f := p.figures(time.Now())
	gauge := func(d *prometheus.Desc, v float64) { out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v) }
	loading := 0.0
	if f.region != "" {
		loading = 1
	}
	gauge(seedingDesc, loading)
	gauge(seedBytes, float64(f.BytesRaw))
	gauge(seedRows, float64(f.Rows))
	gauge(seedShare, f.share)
	gauge(seedLeft, f.left.Seconds())
}

// WayOut is what to do if every copy fails. A copy rebuilds the schema and the indexes
// from the leader's, so that is where the cause has to be removed, unless it is the bound of memory.
const WayOut = "raise the setting that the error names, if any. Otherwise, on the leader, drop or correct the object that it names, such as an index or its function; the next attempt then succeeds"

// WayOutOf is what to do after a failure to load a copy. A server that is too old refuses every copy, whatever it holds.
func WayOutOf(tooOld bool) string {
	if tooOld {
		return "upgrade the server that cannot be re-seeded to the leader's major version of PostgreSQL"
	}
	return WayOut
}
