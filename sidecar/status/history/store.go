package history

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"quorate/replication/durable"
)

// File is the name of the history in data_dir.
const File = "history.json"

const actsMax = 5000

// store is the acts that this region knows.
type store struct {
	path   string
	region string
	log    *slog.Logger

	mu      sync.Mutex
	acts    []Act          // oldest first
	sum     []byte         // see digest
	running map[string]int // calls that this process is serving, by act
	unsaved bool
}

// ReadFile returns the acts in a file, oldest first; none if there is no such file.
func ReadFile(path string) ([]Act, error) {
	b, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	return Decode(b)
}

func openStore(dataDir, region string, log *slog.Logger) *store {
	s := &store{path: filepath.Join(dataDir, File), region: region, log: log, running: map[string]int{}}
	acts, err := ReadFile(s.path)
	if err != nil {
		log.Warn("cannot read the history; fetching it from the other regions", "file", s.path, "err", errors.Join(err, os.Rename(s.path, s.path+".damaged")))
	}
	s.acts = acts
	s.sumUp()
	s.merge(acts)
	return s
}

// merge adds the acts that are new or have a higher revision.
func (s *store) merge(acts []Act) {
	s.mu.Lock()
	defer s.mu.Unlock()
	at := make(map[string]int, len(s.acts))
	for i, a := range s.acts {
		at[a.ID] = i
	}
	for _, a := range acts {
		if a.Region == s.region && a.Outcome == Running && s.running[a.ID] == 0 {
			if i, known := at[a.ID]; known && s.acts[i].Outcome != Running {
				continue // an echo of what has ended since
			}
			a.Outcome, a.Revision = Unknown, a.Revision+1
		}
		switch i, known := at[a.ID]; {
		case !known:
			at[a.ID] = len(s.acts)
			s.acts = append(s.acts, a)
		case a.Revision > s.acts[i].Revision:
			s.acts[i] = a
		}
	}
	s.commit()
}

// begin records that a call of an act is being served. A later call continues the same act.
func (s *store) begin(a Act) Act {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running[a.ID]++
	return s.revise(a, Running, "")
}

// end records the outcome of a call.
func (s *store) end(a Act, outcome Outcome, problem string) Act {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.running[a.ID]--; s.running[a.ID] == 0 {
		delete(s.running, a.ID)
	}
	return s.revise(a, outcome, problem)
}

// conclude records the outcome that the client reports of an act, if this region has served it. A client that has
// failed adds nothing to a call that has failed or was cut off.
func (s *store) conclude(id string, outcome Outcome, problem string) (_ Act, revised bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.IndexFunc(s.acts, func(a Act) bool { return a.ID == id })
	if i < 0 || outcome != Done && s.acts[i].Outcome != Done && s.acts[i].Error != unconcluded {
		return Act{}, false
	}
	return s.revise(s.acts[i], outcome, problem), true
}

// unconcluded is the error of an act in steps whose calls have all succeeded so far.
const unconcluded = "the command still runs, or has ended without saying how"

// revise changes an act of this region. The caller holds mu.
func (s *store) revise(a Act, outcome Outcome, problem string) Act {
	i := slices.IndexFunc(s.acts, func(b Act) bool { return b.ID == a.ID })
	if i < 0 {
		i, s.acts = len(s.acts), append(s.acts, a)
	}
	a = s.acts[i]
	a.Revision, a.Outcome, a.Error = a.Revision+1, outcome, problem
	s.acts[i] = a
	s.commit()
	return a
}

// commit orders the acts, and saves them if the file lacks any. The caller holds mu.
func (s *store) commit() {
	slices.SortFunc(s.acts, compare)
	s.acts = s.acts[max(0, len(s.acts)-actsMax):]
	before := s.sum
	if s.sumUp(); slices.Equal(before, s.sum) && !s.unsaved {
		return
	}
	err := durable.WriteFile(s.path, func(w io.Writer) error {
		_, err := w.Write(append(encode(s.acts), '\n'))
		return err
	})
	if err != nil && !s.unsaved {
		s.log.Warn("cannot save the history, retrying", "file", s.path, "err", err)
	}
	s.unsaved = err != nil
}

func (s *store) sumUp() {
	h := sha256.New()
	for _, a := range s.acts {
		fmt.Fprintln(h, a.ID, a.Revision)
	}
	s.sum = h.Sum(nil)
}

// retry saves what could not be saved.
func (s *store) retry() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.unsaved {
		s.commit()
	}
}

// digest is equal in two regions that have the same acts.
func (s *store) digest() []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.sum
}

// newest returns so many acts, oldest first; all if limit is 0.
func (s *store) newest(limit int) []Act {
	s.mu.Lock()
	defer s.mu.Unlock()
	if limit <= 0 || limit > len(s.acts) {
		limit = len(s.acts)
	}
	return append([]Act{}, s.acts[len(s.acts)-limit:]...)
}
