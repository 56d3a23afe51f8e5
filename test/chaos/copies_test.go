package chaos

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"quorate/test/cluster"
)

// A region that takes a new copy is equal to the others afterwards, whatever was wrong with it. Whether
// faults make a copy necessary depends on the commits in flight, so a run cannot allow copies beforehand.
// It judges each by the reason that the sidecar has logged.

// cause is what a fault has done to a region that makes a copy necessary.
type cause int

const (
	wiped cause = iota
	slotDropped
	diskFilled   // its log may have had no room
	oversized    // it may have committed a transaction that fits into no log
	uncapturable // it may have committed a row that its server cannot send
	adoption     // the cluster has adopted a database
)

// copies is what a run knows of the regions' databases since its last check.
type copies struct {
	incarnations map[string]int64 // incarnations identifies each region's database at the last check.
	judged       map[string]int   // judged is the size of each sidecar's log at the last check.

	mu     sync.Mutex
	causes map[string][]cause
}

// expect notes that a fault makes a region take a new copy.
func (c *copies) expect(region string, why cause) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.causes[region] = append(c.causes[region], why)
}

// expects reports whether some region has that cause since the last check.
func (c *copies) expects(why cause) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, causes := range c.causes {
		if slices.Contains(causes, why) {
			return true
		}
	}
	return false
}

// startUnderFaults starts a cluster whose copies checkCopies judges. The cluster's guard forbids stops of replay.
func startUnderFaults(t *testing.T, o cluster.Options) *run {
	t.Helper()
	o.AllowCopies = true
	o.OnDisk = true
	r := newRun(t, cluster.Start(t, o))
	r.copies.incarnations, r.copies.judged, r.copies.causes = map[string]int64{}, map[string]int{}, map[string][]cause{}
	r.Do("note the first databases", func(ctx context.Context) error {
		_, err := r.readHistories(ctx)
		return errors.Join(err, r.noteClusterID(ctx))
	})
	return r
}

// history is what has happened to a region's database between two checks.
type history struct {
	replaced bool // replaced is true if the database has another incarnation.
	causes   []cause
	lines    []logLine
	features features
}

// logLine has the fields of a sidecar's log line that say why a database is replaced.
type logLine struct{ Msg, Err, Reason string }

// readHistories returns each region's history since the last call.
func (r *run) readHistories(ctx context.Context) (map[string]history, error) {
	r.copies.mu.Lock()
	defer r.copies.mu.Unlock()
	histories := map[string]history{}
	for _, region := range r.Names {
		var incarnation int64
		err := r.eventually(ctx, *within, func(context.Context) (err error) {
			incarnation, err = ask[int64](r, region, `SELECT incarnation FROM quorate.identity`)
			return err
		})
		log, readErr := os.ReadFile(filepath.Join(r.Region(region).LogDir, "quorate.log"))
		if err := errors.Join(err, readErr); err != nil {
			return nil, fmt.Errorf("%s: %w", region, err)
		}
		log = log[:bytes.LastIndexByte(log, '\n')+1]
		h := history{replaced: incarnation != r.copies.incarnations[region], causes: r.copies.causes[region], features: r.features}
		for text := range bytes.Lines(log[r.copies.judged[region]:]) {
			var line logLine
			_ = json.Unmarshal(text, &line) // A line of plain text gives no reason.
			h.lines = append(h.lines, line)
		}
		histories[region] = h
		r.copies.incarnations[region], r.copies.judged[region] = incarnation, len(log)
	}
	clear(r.copies.causes)
	return histories, nil
}

// checkCopies reports the copies since the last check that no fault explains. All regions follow or lead.
func (r *run) checkCopies(ctx context.Context) {
	histories, err := r.readHistories(ctx)
	if err != nil {
		r.violate("cannot tell which regions have taken a new copy: %v", err)
		return
	}
	truncated, defective := false, false
	for region, h := range histories {
		defective = defective || slices.ContainsFunc(h.causes, func(c cause) bool { return c != wiped })
		if r.adoptedInRound {
			h.causes = append(h.causes, adoption)
			histories[region] = h
		}
		truncated = truncated || slices.ContainsFunc(h.lines, func(l logLine) bool { return strings.HasPrefix(l.Msg, "log truncated beyond what regions") })
	}
	if r.adoptedInRound && !defective {
		r.fail("the cluster has adopted a database, although no fault has given one a defect")
	}
	for _, region := range r.Names {
		if r.features.has(withSmallDisks) {
			r.checkStops(region, histories[region])
		}
		explanation, err := histories[region].explain(truncated)
		if err != nil {
			r.violate("%s needed a new copy that no fault explains: %v", region, err)
		} else if explanation != "" {
			r.note("%s has taken a new copy: %s", region, explanation)
			r.count("new copies", 1)
		}
	}
}

// checkStops stands in for the cluster's guard where disks are filled. Replay may stop only for lack of room.
func (r *run) checkStops(region string, h history) {
	for _, line := range h.lines {
		if strings.HasPrefix(line.Msg, "replay stopped: cannot apply") && !(slices.Contains(h.causes, diskFilled) && strings.Contains(line.Err, "No space left on device")) {
			r.violate("replay has stopped in %s: %s", region, line.Err)
		}
	}
}

// beyondRepair matches the limits of a repair that the workloads and the faults reach on purpose: large
// creates tables, shapes writes to twin, and shards are folded and unfolded.
var beyondRepair = regexp.MustCompile(`the schema was changed|table \S*\btwin\b\S* has no key|shards were placed elsewhere|commits of a shard have moved to another log`)

// beyondRepairWith matches the further limits that some features reach. The rows of CREATE TABLE AS precede its command.
var beyondRepairWith = map[feature]*regexp.Regexp{
	withLargeObjects:     regexp.MustCompile(`it changed a large object`),
	withDDL:              regexp.MustCompile(`a command refilled a relation|table \S*\baltered\b\S*o_\d+\S* (has no key|does not exist)`),
	withKeptSessions:     regexp.MustCompile(`table \S*\bunkeyed\b\S* has no key`),
	withUpkeep:           regexp.MustCompile(`a command refilled a relation`),
	withDatabaseCommands: regexp.MustCompile(`a database was being dropped, renamed or copied|a command refilled a relation|table \S*\bstamp\b\S* (has no key|does not exist)`),
}

func (h history) isBeyondRepair(reason string) bool {
	return beyondRepair.MatchString(reason) || slices.ContainsFunc(h.features, func(f feature) bool {
		return beyondRepairWith[f] != nil && beyondRepairWith[f].MatchString(reason)
	})
}

// mismatchMsg begins the line in which a sidecar says what is wrong with its own database.
const mismatchMsg = "database does not match the log"

// droppedAlone matches the report of a leader that has failed between a DROP DATABASE and its entry.
var droppedAlone = regexp.MustCompile(`database (made|renamed)_\d+ was dropped in this region alone`)

// repairMeetsUnsendableRow is the report of a leader that was deposed before its stream had reached such a row.
const repairMeetsUnsendableRow = "cannot be repaired row by row: peek: ERROR: invalid memory alloc request size"

var slotGone = regexp.MustCompile(`replication slot \S+ is gone`)

// explain returns why the region has taken a new copy, or "" if it has taken none. It returns an error if
// the sidecar has given a reason that the faults do not explain, or has replaced the database without one.
// truncated says whether some region has truncated its log at log.max_bytes.
func (h history) explain(truncated bool) (explanation string, err error) {
	if slices.Contains(h.causes, wiped) {
		explanation = "it was wiped"
	}
	if slices.Contains(h.causes, adoption) {
		explanation = "a database was adopted"
	}
	for _, line := range h.lines {
		var explained bool
		own := strings.HasPrefix(line.Msg, mismatchMsg) || strings.HasPrefix(line.Msg, "database must be re-seeded") // Other lines may quote another region.
		switch text := line.Err + line.Reason; {
		case own && slotGone.MatchString(text):
			explained = slices.Contains(h.causes, slotDropped)
		case own && strings.Contains(text, "a row that PostgreSQL cannot send"), strings.Contains(text, repairMeetsUnsendableRow):
			explained = slices.Contains(h.causes, uncapturable)
		case own && droppedAlone.MatchString(text):
			explained = h.features.has(withDatabaseCommands)
		case own && strings.Contains(text, "needs more of the log than"):
			explained = slices.Contains(h.causes, oversized)
		case own && strings.Contains(text, "would have filled the disk"), strings.HasPrefix(line.Msg, "database given up, because the log"):
			explained = slices.Contains(h.causes, diskFilled) || slices.Contains(h.causes, oversized)
		case strings.HasPrefix(line.Msg, "cannot repair the database row by row"):
			explained = h.isBeyondRepair(text) || slices.Contains(h.causes, oversized) && strings.Contains(text, "larger than rewind.bytes_max")
		case strings.HasPrefix(line.Msg, "region too far behind"):
			explained = truncated || slices.Contains(h.causes, wiped) || slices.Contains(h.causes, adoption)
		case strings.HasPrefix(line.Msg, "database must be re-seeded"):
		default:
			continue
		}
		if explanation = fmt.Sprintf("%+v", line); !explained {
			return "", errors.New(explanation)
		}
	}
	if h.replaced && explanation == "" {
		i := slices.IndexFunc(h.lines, func(l logLine) bool { return strings.HasPrefix(l.Msg, mismatchMsg) })
		if i < 0 {
			return "", errors.New("its log gives no reason")
		}
		return "", fmt.Errorf("%+v", h.lines[i])
	}
	return explanation, nil
}

// TestCopiesAreJudged checks that a copy is accepted only with its explanation.
func TestCopiesAreJudged(t *testing.T) {
	mismatch := func(why string) logLine { return logLine{Msg: mismatchMsg, Reason: why} }
	noRepair := func(why string) logLine {
		return logLine{Msg: "cannot repair the database row by row: re-seeding it", Err: why}
	}
	divergent, slot := mismatch("1 transaction had not reached a majority"), mismatch("replication slot quorate_1 is gone")
	givenUp, tooLarge := logLine{Msg: "database must be re-seeded", Err: "its log would have filled the disk"}, mismatch("transaction 7 needs more of the log than 51 MiB")
	behind := logLine{Msg: "region too far behind"}
	quoted := logLine{Msg: "cannot hand leadership back to the preferred region, retrying", Err: "region r3 cannot lead: replication slot quorate_3 is gone"}
	for _, c := range []struct {
		name                string
		history             history
		truncated, accepted bool
	}{
		{"a repair", history{false, nil, []logLine{divergent}, nil}, false, true},
		{"no reason", history{true, nil, nil, nil}, true, false},
		{"a wipe", history{true, []cause{wiped}, []logLine{behind}, nil}, false, true},
		{"a server that seems restored", history{true, nil, []logLine{mismatch("it was restored or replaced")}, nil}, false, false},
		{"a schema change", history{true, nil, []logLine{divergent, noRepair("the schema was changed")}, nil}, false, true},
		{"the table without a key", history{true, nil, []logLine{divergent, noRepair("table public.twin has no key")}, nil}, false, true},
		{"another table", history{true, nil, []logLine{divergent, noRepair("table public.account has no key")}, nil}, false, false},
		{"a conflict beside a wipe", history{true, []cause{wiped}, []logLine{divergent, noRepair("conflict in slot 7")}, nil}, false, false},
		{"a large object", history{true, nil, []logLine{divergent, noRepair("it changed a large object")}, features{withLargeObjects}}, false, true},
		{"a large object that nobody writes", history{true, nil, []logLine{divergent, noRepair("it changed a large object")}, features{withDDL}}, false, false},
		{"a dropped slot", history{true, []cause{slotDropped}, []logLine{slot}, nil}, false, true},
		{"a slot that no fault has dropped", history{true, nil, []logLine{slot}, nil}, false, false},
		{"the slot of another region", history{false, nil, []logLine{quoted}, nil}, false, true},
		{"a copy beside the slot of another region", history{true, []cause{slotDropped}, []logLine{quoted}, nil}, false, false},
		{"an adoption", history{true, []cause{adoption}, nil, nil}, false, true},
		{"a slot that is gone beside an adoption", history{true, []cause{adoption}, []logLine{slot}, nil}, false, false},
		{"a full disk", history{true, []cause{diskFilled}, []logLine{givenUp}, nil}, false, true},
		{"a disk that no fault has filled", history{true, nil, []logLine{givenUp}, nil}, true, false},
		{"an oversized transaction", history{true, []cause{oversized}, []logLine{tooLarge}, nil}, false, true},
		{"an ordinary one beside a full disk", history{true, []cause{diskFilled}, []logLine{tooLarge}, nil}, false, false},
		{"a repair that meets a row which cannot be sent", history{true, []cause{uncapturable}, []logLine{divergent, noRepair(repairMeetsUnsendableRow)}, nil}, false, true},
		{"such a row that no fault has written", history{true, []cause{oversized}, []logLine{divergent, noRepair(repairMeetsUnsendableRow)}, nil}, false, false},
		{"a log at its limit", history{true, nil, []logLine{behind}, nil}, true, true},
		{"a log that was truncated too soon", history{true, nil, []logLine{behind}, nil}, false, false},
	} {
		if _, err := c.history.explain(c.truncated); (err == nil) != c.accepted {
			t.Errorf("%s: got %v, want accepted = %t", c.name, err, c.accepted)
		}
	}
}
