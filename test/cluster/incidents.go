package cluster

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	member "quorate/sidecar/cluster"
	"quorate/sidecar/status/replaystop"
)

// incidentKind is a failure that a region hides by recovering from it.
type incidentKind string

const (
	replayStop incidentKind = "could not apply an entry"
	newCopy    incidentKind = "needed a new copy"
)

// incident is one stop of replay, or one copy of the database, however many attempts it took.
type incident struct {
	kind   incidentKind
	offset int64 // offset is where the incident begins in the sidecar's log.
	detail string
	// overtaken is true for the copy of a former leader whose lost commits could have been undone, had the
	// next leader not changed the schema or moved a shard first. Which of the two is earlier is chance.
	overtaken bool
	// lostSchemaChange is true for the copy of a former leader whose lost commits include a schema change.
	lostSchemaChange bool
}

// The texts by which a sidecar says that it has lost commits, and that an entry of the log keeps it from undoing them.
var (
	saysLostCommits = regexp.MustCompile(`committed here had not reached a majority when another region took over`)
	saysOvertaken   = regexp.MustCompile(`repair to slot \d+: at slot [1-9]\d*: cannot be repaired row by row: (the schema was changed|shards were placed elsewhere)`)
)

// saysLostSchemaChange is the text by which a sidecar says that one of the lost commits cannot be undone.
var saysLostSchemaChange = regexp.MustCompile(`repair to slot \d+: transaction \d+: at slot 0: cannot be repaired row by row: the schema was changed`)

// logLine has the fields of a sidecar's log line that describe an incident.
type logLine struct {
	Level, Msg, Step, Shard, Incarnation string
	Slot                                 json.Number
}

// Sidecars of earlier releases, which the tests of upgrades run, use the later texts in these lists.
var (
	saysCopyNeeded = []string{
		"database must be re-seeded", "cannot repair the database row by row", "region too far behind",
		"this database must be replaced", "the database cannot be repaired", "the other regions have cut their logs",
	}
	saysCopyPlaced = []string{"database seeded", "seeded"}
)

// evidence is what one region's files say about its incidents. The sidecar's log is the source,
// because it outlives a wipe. The files in data_dir confirm that the log was understood.
type evidence struct {
	incidents []incident

	copying      bool            // copying is true from the start of a copy until it replaces the database.
	mismatch     *incident       // mismatch is the last report that the present database differs from the log.
	stopped      map[string]bool // stopped has the entries at which the present database has stopped.
	slots        map[string]bool // slots has the slots of all stops.
	incarnations map[string]bool // incarnations has those that the log names.
}

// readIncidents returns a region's incidents in their order. logFiles are the parts of its sidecar's
// log, and wipes are the sizes that the log had when the region was wiped.
func readIncidents(logFiles []string, dataDir string, wipes []int64) ([]incident, error) {
	var text []byte
	for _, file := range logFiles {
		part, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		text = append(text, part...)
	}
	e := evidence{stopped: map[string]bool{}, slots: map[string]bool{}, incarnations: map[string]bool{}}
	var size int64
	informative := false
	for raw := range bytes.Lines(text) {
		for ; len(wipes) > 0 && wipes[0] <= size; wipes = wipes[1:] {
			e.beginDatabase()
		}
		var line logLine
		// A field of another type leaves the remaining fields readable. Plain text leaves all empty.
		_ = json.Unmarshal(raw, &line)
		informative = informative || line.Level == "INFO"
		e.read(line, size, string(bytes.TrimSpace(raw)))
		size += int64(len(raw))
	}
	if !informative {
		return nil, fmt.Errorf("%s has no line in JSON at level INFO", logFiles)
	}
	err := errors.Join(e.confirmStops(dataDir), e.confirmCopies(dataDir))
	return e.incidents, err
}

func (e *evidence) beginDatabase() {
	e.copying, e.mismatch = false, nil
	clear(e.stopped)
}

func (e *evidence) read(line logLine, offset int64, raw string) {
	begins := func(prefix string) bool { return strings.HasPrefix(line.Msg, prefix) }
	e.incarnations[line.Incarnation] = true
	placed := slices.Contains(saysCopyPlaced, line.Msg)
	switch {
	case begins("replay stopped"):
		// A sidecar reports the same stop again after a restart, and when the error changes.
		if entry := line.Shard + " " + line.Slot.String(); !e.stopped[entry] {
			e.stopped[entry], e.slots[line.Slot.String()] = true, true
			e.incidents = append(e.incidents, incident{kind: replayStop, offset: offset, detail: raw})
		}
	case begins("database does not match the log"): // A repair of rows may be enough.
		e.mismatch = &incident{kind: newCopy, offset: offset, detail: raw}
	case placed, strings.HasPrefix(line.Step, "loading an image"), slices.ContainsFunc(saysCopyNeeded, begins):
		if !e.copying {
			found := incident{kind: newCopy, offset: offset, detail: raw}
			if e.mismatch != nil {
				found.detail += "\nafter " + e.mismatch.detail
				if saysLostCommits.MatchString(e.mismatch.detail) {
					found.overtaken, found.lostSchemaChange = saysOvertaken.MatchString(raw), saysLostSchemaChange.MatchString(raw)
				}
			}
			e.copying, e.incidents = true, append(e.incidents, found)
		}
		if placed {
			e.beginDatabase()
		}
	}
}

// confirmStops fails if stoppages.json has a stop that was not found in the log.
func (e *evidence) confirmStops(dataDir string) error {
	path := filepath.Join(dataDir, "stoppages.json")
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	var stops []replaystop.Stop
	if err == nil {
		err = json.Unmarshal(text, &stops)
	}
	if err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	for _, stop := range stops {
		// A discarded transaction is no entry. It counts as the copy that follows it.
		if stop.How != replaystop.EndedByDiscard && !e.slots[fmt.Sprint(uint64(stop.Slot))] {
			return fmt.Errorf("%s has a stop that the log lacks: %s", path, &stop)
		}
	}
	return nil
}

// confirmCopies fails if identity.json has a copy that was not found in the log. It adds the copy
// that the region had decided on, but not begun, when its sidecar ended.
func (e *evidence) confirmCopies(dataDir string) error {
	id, err := member.LoadIdentity(dataDir)
	if id == nil {
		return err
	}
	for _, checkpoint := range id.Checkpoints {
		if checkpoint.Seeded && !e.incarnations[checkpoint.Incarnation.String()] {
			return fmt.Errorf("%s has a copy that the log lacks: incarnation %s", filepath.Join(dataDir, member.IdentityFile), checkpoint.Incarnation)
		}
	}
	// The mark outlasts the end of a copy for a moment.
	copied := slices.ContainsFunc(e.incidents, func(i incident) bool { return i.kind == newCopy })
	if id.Replace != "" && !e.copying && (e.mismatch != nil || !copied) {
		e.incidents = append(e.incidents, *cmp.Or(e.mismatch, &incident{kind: newCopy, detail: id.Replace}))
	}
	return nil
}
