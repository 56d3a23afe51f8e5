package patrol

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"sync"
	"time"

	"quorate/replication/durable"
	"quorate/replication/verify"
)

// stateFile is the name of the State's copy in data_dir.
const stateFile = "comparison.json"

// State is how far the comparison is, and what it has found. It is stored and sent as JSON.
type State struct {
	Cluster uint64 `json:"cluster"`
	// Epoch counts the leaderships that have changed the State, and Serial the changes.
	Epoch  uint64 `json:"epoch"`
	Serial uint64 `json:"serial"`

	Off      bool      `json:"off,omitempty"`
	EqualAt  time.Time `json:"equal_at,omitzero"` // when the last pass began that found everything equal
	Began    time.Time `json:"began,omitzero"`    // when the last pass did; zero: the next one is due
	Builds   []string  `json:"builds,omitempty"`  // that the regions ran then
	Pass     *Pass     `json:"pass,omitempty"`    // nil: none is under way
	Gaps     []string  `json:"gaps,omitempty"`    // of the last pass that has ended
	Findings []Finding `json:"findings,omitempty"`

	Computed []TableName `json:"computed,omitempty"` // wait for a pass of their own
}

// Pass is one comparison of everything: the definitions, then the tables in the order of their databases and names.
type Pass struct {
	Began   time.Time     `json:"began"`
	Schema  bool          `json:"schema,omitempty"` // the definitions are done
	Table   *verify.Table `json:"table,omitempty"`  // the last one that was begun
	After   []string      `json:"after,omitempty"`  // the key up to which it is done; nil: all of it is
	Done    int           `json:"done,omitempty"`   // number of tables
	Unequal bool          `json:"unequal,omitempty"`
	Gaps    []string      `json:"gaps,omitempty"`    // what was not compared, and why; at most gapsMax
	Without []string      `json:"without,omitempty"` // regions that the pass waits for no longer

	// Only limits a pass to some tables that followers have computed. Interrupted is the pass that goes on after it.
	Only        []TableName `json:"only,omitempty"`
	Interrupted *Pass       `json:"interrupted,omitempty"`
}

// gapsMax bounds the gaps that a pass names.
const gapsMax = 8

func (p *Pass) leaveOut(what string, why error) {
	if gap := what + " (" + why.Error() + ")"; len(p.Gaps) < gapsMax && !slices.Contains(p.Gaps, gap) {
		p.Gaps = append(p.Gaps, gap)
	}
}

// Finding is a difference: in the rows of Table, in the definitions of Objects, or in a Role.
type Finding struct {
	Table    *verify.Table `json:"table,omitempty"`
	After    []string      `json:"after,omitempty"` // the range in which it was found
	Through  []string      `json:"through,omitempty"`
	Objects  []string      `json:"objects,omitempty"`  // each with its kind
	Database string        `json:"database,omitempty"` // of Objects, unless it is the first
	Role     string        `json:"role,omitempty"`

	Same      []string `json:"same"`                // the leader at that time, then the regions that agree with it
	Differing []string `json:"differing"`           // the regions that do not
	Unproven  string   `json:"unproven,omitempty"`  // why only readings have differed; empty: it is certain
	Suspected string   `json:"suspected,omitempty"` // what the readings showed; see judge.summary
}

// findingsMax bounds the findings about tables. The others wait for a later pass.
const findingsMax = 32

// subject is what two findings have in common if one replaces the other.
func (f *Finding) subject() string {
	switch {
	case f.Table != nil:
		return tableSubject(f.Table)
	case f.Role != "":
		return rolesSubject(f.Differing[0])
	}
	return schemaSubject + in(f.Database)
}

const schemaSubject = "the definitions"

func tableSubject(t *verify.Table) string { return "table " + t.String() + in(t.Database) }

// in names a further database after one of its objects.
func in(further string) string {
	if further == "" {
		return ""
	}
	return " in database " + further
}

func rolesSubject(region string) string { return "the roles of " + region }

// finding returns a copy of the finding about a subject; nil if there is none.
func (s *State) finding(subject string) *Finding {
	for _, f := range s.Findings {
		if f.subject() == subject {
			return &f
		}
	}
	return nil
}

func (s *State) record(found Finding) {
	if s.Pass != nil {
		s.Pass.Unequal = true
	}
	if i := slices.IndexFunc(s.Findings, func(f Finding) bool { return f.subject() == found.subject() }); i >= 0 {
		s.Findings[i] = found
		return
	}
	s.Findings = append(s.Findings, found)
}

// withdraw removes a finding. A new pass is due then, because the finding may have hidden others.
func (s *State) withdraw(subject string) {
	if s.finding(subject) != nil {
		s.Findings = slices.DeleteFunc(s.Findings, func(f Finding) bool { return f.subject() == subject })
		s.Began = time.Time{}
	}
}

// differing returns the regions that are known to differ, sorted.
func (s *State) differing() (regions []string) {
	for _, f := range s.Findings {
		if f.Unproven == "" {
			regions = append(regions, f.Differing...)
		}
	}
	slices.Sort(regions)
	return slices.Compact(regions)
}

func (s *State) newerThan(other *State) bool {
	return cmp.Or(cmp.Compare(s.Epoch, other.Epoch), cmp.Compare(s.Serial, other.Serial)) > 0
}

func (s *State) encode() []byte {
	content, err := json.Marshal(s)
	if err != nil {
		panic(fmt.Sprintf("patrol: encode the state: %v", err)) // its types are all known
	}
	return content
}

func decodeState(content []byte) (State, error) {
	var s State
	if err := json.Unmarshal(content, &s); err != nil {
		return State{}, fmt.Errorf("decode the state of the comparison: %w", err)
	}
	if slices.ContainsFunc(s.Findings, func(f Finding) bool { return len(f.Same) == 0 || len(f.Differing) == 0 }) {
		return State{}, errors.New("a finding in the state of the comparison names no regions")
	}
	return s, nil
}

// store holds this region's copy of the State.
type store struct {
	path string

	writing sync.Mutex // taken before mu
	written []byte

	mu    sync.Mutex // a leaf
	state State      // is replaced, never changed
}

// openStore returns a store even with an error: the other regions have copies, and a new pass finds the rest.
func openStore(path string, cluster uint64) (*store, error) {
	s := &store{path: path, state: State{Cluster: cluster}}
	s.written = s.state.encode()
	content, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return s, nil
	}
	if err != nil {
		return s, err
	}
	saved, err := decodeState(content)
	if err == nil && saved.Cluster == cluster {
		s.state, s.written = saved, saved.encode()
	}
	return s, err
}

// current returns the State, which the caller must not change.
func (s *store) current() *State {
	s.mu.Lock()
	defer s.mu.Unlock()
	return new(s.state)
}

// offer keeps an encoded State if it is the newer one. It does so even if the file cannot be written, and the
// next offer tries that again.
func (s *store) offer(content []byte) error {
	offered, err := decodeState(content)
	if err != nil {
		return err
	}
	s.writing.Lock()
	defer s.writing.Unlock()
	s.mu.Lock()
	if offered.Cluster == s.state.Cluster && offered.newerThan(&s.state) {
		s.state = offered
	}
	s.mu.Unlock()
	if content = s.current().encode(); bytes.Equal(content, s.written) {
		return nil
	}
	err = durable.WriteFile(s.path, func(w io.Writer) error {
		_, err := w.Write(content)
		return err
	})
	if err == nil {
		s.written = content
	}
	return err
}
