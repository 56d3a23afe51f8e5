// Package replaystop describes entries that replay could not apply, and keeps their history in
// data_dir/stoppages.json.
package replaystop

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/paxosgroup"
	"quorate/replication/durable"
	"quorate/replication/replay"
)

// Stop is an entry that replay could not apply to this region's database. Operators
// can see it while it lasts and also later, when the region has recovered, because a
// statement that cannot be replayed should be reported.
type Stop struct {
	Incarnation paxosgroup.Incarnation `json:"incarnation"`     // of this database
	Shard       string                 `json:"shard,omitempty"` // whose log has the slot; empty: main
	Slot        paxosgroup.Slot        `json:"slot"`
	Transaction uint64                 `json:"transaction,omitempty"` // its id in the region where it committed
	Region      string                 `json:"region,omitempty"`      // the region where it committed
	Committed   time.Time              `json:"committed,omitzero"`
	Statement   string                 `json:"statement,omitempty"` // of a schema change, without string constants
	Table       string                 `json:"table,omitempty"`
	Key         string                 `json:"key,omitempty"`
	Expected    string                 `json:"expected,omitempty"`
	Found       string                 `json:"found,omitempty"`
	Problem     string                 `json:"problem"` // the full error
	Since       time.Time              `json:"since"`
	Ended       time.Time              `json:"ended,omitzero"` // zero: not resolved yet
	How         string                 `json:"how,omitempty"`  // how it was resolved
	From        string                 `json:"from,omitempty"` // the region whose rows or image resolved it
}

// How a stop is resolved.
const (
	EndedByItself  = "applied"  // a later attempt succeeded
	EndedByImage   = "seeded"   // the database was replaced by an image of another region
	EndedByRows    = "repaired" // its rows were restored from another region
	EndedByLeaving = "skipped"  // by an operator: this database differs from the others
	// EndedByDiscard: it was committed here, and never came into the log.
	EndedByDiscard = "discarded"
)

// Of describes why an entry could not be applied.
func Of(err error, slot paxosgroup.Slot, now time.Time) Stop {
	st := Stop{Slot: slot, Problem: err.Error(), Since: now}
	if c, ok := errors.AsType[*replay.ConflictError](err); ok {
		st.Slot, st.Table, st.Key, st.Expected, st.Found, st.Problem = paxosgroup.Slot(c.Slot), c.Table, c.Key, c.Want, c.Found, c.Error()
	}
	if d, ok := errors.AsType[*SchemaChangeError](err); ok {
		st.Statement = d.Statement
	}
	return st
}

// SchemaChangeError says which statement could not be replayed.
type SchemaChangeError struct {
	Statement string
	Err       error
}

func (e *SchemaChangeError) Unwrap() error { return e.Err }

func (e *SchemaChangeError) Error() string { return e.Err.Error() }

// Describe describes the entry and its effect.
func (st *Stop) Describe() string {
	var b strings.Builder
	fmt.Fprintf(&b, "slot %d", st.Slot)
	if st.Shard != "" {
		fmt.Fprintf(&b, " of shard %s", st.Shard)
	}
	if st.Region != "" {
		fmt.Fprintf(&b, " (transaction %d of region %s)", st.Transaction, st.Region)
	}
	switch {
	case st.Statement != "":
		b.WriteString(": " + st.Statement)
	case st.Table != "":
		b.WriteString(": a change of table " + st.Table)
	}
	return b.String()
}

func (st *Stop) String() string {
	if st.How == EndedByDiscard {
		return fmt.Sprintf("transaction %d, which had committed in this region only, was discarded with the database: %s; no client was told that it had committed", st.Transaction, st.Problem)
	}
	s := fmt.Sprintf("replay could not apply %s: %s", st.Describe(), st.Problem)
	switch st.How {
	case EndedByItself:
		s += "; a later try succeeded"
	case EndedByImage:
		s += "; the region was re-seeded from region " + st.From
	case EndedByRows:
		s += "; its rows were restored from region " + st.From
	case EndedByLeaving:
		s += "; an operator skipped it: this region may differ from the others until it is re-seeded"
	}
	return s
}

// History lists the entries that this region could not apply, oldest first, and is
// saved in data_dir.
type History struct {
	path string
	log  *slog.Logger

	writing sync.Mutex // held while the file is written; taken before mu

	mu      sync.Mutex
	list    []Stop
	skipped map[skip]bool
}

// skip is an entry that one incarnation of the database has skipped.
type skip struct {
	incarnation paxosgroup.Incarnation
	shard       string
	slot        paxosgroup.Slot
}

const (
	stoppagesFile = "stoppages.json"
	// stoppagesMax bounds the list. Entries that this database lacks for good are
	// removed last.
	stoppagesMax = 100
)

// Load reads the saved list. If the file cannot be read, only the history is
// lost.
func Load(dir string, log *slog.Logger) *History {
	s := &History{path: filepath.Join(dir, stoppagesFile), log: log}
	b, err := os.ReadFile(s.path)
	if errors.Is(err, fs.ErrNotExist) {
		return s
	}
	if err == nil {
		err = json.Unmarshal(b, &s.list)
	}
	if err != nil {
		s.list = nil
		log.Warn("cannot read "+stoppagesFile+", starting a new one: past replay stops are not listed any more", "err", err)
	}
	s.index()
	return s
}

// index updates the set of skipped entries. The caller holds mu, or no other goroutine
// uses s yet.
func (s *History) index() {
	s.skipped = make(map[skip]bool)
	for _, st := range s.list {
		if st.How == EndedByLeaving {
			s.skipped[skip{st.Incarnation, st.Shard, st.Slot}] = true
		}
	}
}

// Save saves a stoppage, and replaces the earlier record of the same one.
func (s *History) Save(st Stop) {
	s.writing.Lock()
	defer s.writing.Unlock()
	s.mu.Lock()
	s.list = slices.DeleteFunc(s.list, func(o Stop) bool {
		return o.Incarnation == st.Incarnation && o.Shard == st.Shard && o.Slot == st.Slot && o.Ended.IsZero()
	})
	s.list = append(s.list, st)
	for len(s.list) > stoppagesMax {
		oldest := max(0, slices.IndexFunc(s.list, func(o Stop) bool { return o.How != EndedByLeaving }))
		s.list = slices.Delete(s.list, oldest, oldest+1)
	}
	s.index()
	b, err := json.MarshalIndent(s.list, "", "  ")
	s.mu.Unlock()
	if err == nil {
		err = durable.WriteBytes(s.path, append(b, '\n'))
	}
	if err != nil {
		s.log.Warn("cannot save the replay stop in "+stoppagesFile, "err", err)
	}
}

// All returns a copy of the list.
func (s *History) All() []Stop {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.list)
}

// Skips reports whether an operator has had an incarnation skip an entry.
func (s *History) Skips(inc paxosgroup.Incarnation, shard string, slot paxosgroup.Slot) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.skipped[skip{inc, shard, slot}]
}

// imagesWithin is the period over which images loaded because of stopped replay are
// counted.
const imagesWithin = time.Hour

// imageWaits is how long the next image waits after the last one, by the number of
// images loaded within the hour. A single statement, or a migration with a few of them,
// causes no wait. A statement that an application repeats all day costs one image every
// quarter of an hour.
var imageWaits = []time.Duration{0, 0, 0, 10 * time.Second, time.Minute, 5 * time.Minute, 15 * time.Minute}

// UrgentPause is the longest wait after an image of the region on which a failover depends. Without
// any, a statement that recurs would have the leader send images without a break.
const UrgentPause = 10 * time.Second

// NextImage returns the earliest time at which the region may be re-seeded. urgent: a failover
// depends on that, see seeding.Succession.
func NextImage(list []Stop, now time.Time, urgent bool) time.Time {
	taken := 0
	var last time.Time
	for _, st := range list {
		if st.How == EndedByImage && now.Sub(st.Ended) < imagesWithin {
			taken++
			last = st.Ended
		}
	}
	if taken == 0 {
		return time.Time{}
	}
	wait := imageWaits[min(taken, len(imageWaits)-1)]
	if urgent {
		wait = min(wait, UrgentPause)
	}
	return last.Add(wait)
}

// Refused reports whether the database refused an entry because of the content of the
// entry or of the database. A full disk, a shutdown or a lock held by another session
// does not count.
func Refused(err error) bool {
	if _, ok := errors.AsType[*replay.ConflictError](err); ok {
		return true
	}
	pg, ok := errors.AsType[*pgconn.PgError](err)
	if !ok || len(pg.Code) != 5 {
		return false
	}
	switch pg.Code[:2] {
	case "08", "40", "53", "57": // classes: connection, rollback, resources, operator
		return false
	}
	return pg.Code != "55P03" && pg.Code != "55006"
}
