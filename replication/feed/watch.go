package feed

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	// DefaultLookEvery is the interval between the looks of a Watch.
	DefaultLookEvery = 4 * time.Second
	// stillLooks is at how many looks in a row a replica must have stood still behind its leader, and
	// faultLooks at how many JetStream must have had a fault. Each restart that has not helped doubles
	// both, up to doublingsMax times.
	stillLooks   = 4
	faultLooks   = 2
	doublingsMax = 5
	// roomBytesMin is what the disk must have free for a restart to be of use.
	roomBytesMin = payloadBytesMax
)

// Watch makes an embedded server prove that it takes part: JetStream is on, and each of its
// replicas reaches what the stream's leader had. Otherwise it asks for a restart, and if a replica
// stands still again, it has that one rebuilt. It outlasts the servers that it watches, one at a time.
type Watch struct {
	LookEvery time.Duration // 0: DefaultLookEvery

	trouble atomic.Pointer[string]

	restarts int             // since the server last proved itself
	suspects map[string]bool // streams that have stood still, and have not caught up since
	discards []Replica       // before the next start
}

// Trouble says what the server has failed to prove; empty: nothing. It may be called at any time.
func (w *Watch) Trouble() string {
	if text := w.trouble.Load(); text != nil {
		return *text
	}
	return ""
}

// Prepare discards the replicas that are to be rebuilt. Call it before each start of the server.
func (w *Watch) Prepare(storeDir string) error {
	discards := w.discards
	w.discards = nil // what is known about the other copies does not last
	for _, r := range discards {
		if err := r.Discard(storeDir); err != nil {
			return fmt.Errorf("rebuild the replica of stream %s: %w", r.Stream, err)
		}
	}
	return nil
}

// progress is what the looks so far have seen of a replica.
type progress struct {
	Replica
	still int // looks in a row at which it was behind, and had not moved
}

// Run returns an error when the server must be started again, and nil when ctx ends.
func (w *Watch) Run(ctx context.Context, s *Server) error {
	every := w.LookEvery
	if every == 0 {
		every = DefaultLookEvery
	}
	tick := time.NewTicker(every)
	defer tick.Stop()
	var seen map[string]progress
	for faults := 0; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		var err error
		if fault := s.Fault(); fault != nil {
			faults++
			err = w.judgeFault(fault, faults, s.cfg.StoreDir)
		} else {
			faults = 0
			replicas, unknown := s.Replicas(ctx)
			for i, r := range replicas {
				replicas[i].Spare = w.suspects[r.Stream] && s.isSpare(ctx, r.Stream)
			}
			if seen = w.compare(seen, replicas); unknown == nil { // without a majority this server is not to blame
				err = w.judgeReplicas(seen)
			}
		}
		if err != nil {
			w.restarts++
			w.report("it was restarted, and has not caught up yet (%v)", err)
			return err
		}
	}
}

func (w *Watch) report(format string, args ...any) {
	w.trouble.Store(new(fmt.Sprintf(format, args...)))
}

func (w *Watch) patience(looks int) int { return looks << min(w.restarts, doublingsMax) }

func (w *Watch) judgeFault(fault error, looks int, storeDir string) error {
	var disk syscall.Statfs_t
	if err := syscall.Statfs(storeDir, &disk); err == nil && disk.Bavail*uint64(disk.Bsize) < roomBytesMin {
		w.report("%v: it starts again when the disk of %s has room", fault, storeDir)
		return nil
	}
	if w.report("%v", fault); errors.Is(fault, ErrRemoved) || looks < w.patience(faultLooks) {
		return nil
	}
	return fault
}

// compare returns the progress of the replicas after another look.
func (w *Watch) compare(before map[string]progress, replicas []Replica) map[string]progress {
	seen := make(map[string]progress, len(replicas))
	for _, r := range replicas {
		p := progress{Replica: r}
		switch earlier, known := before[r.Stream]; {
		case r.loaded && (r.Own >= r.Leader || known && r.Own >= earlier.Leader && r.Own > earlier.Own):
			delete(w.suspects, r.Stream)
		case known && r.Own == earlier.Own:
			p.still = earlier.still + 1
		}
		seen[r.Stream] = p
	}
	return seen
}

func (w *Watch) judgeReplicas(seen map[string]progress) (restart error) {
	proven := true
	for _, name := range slices.Sorted(maps.Keys(seen)) {
		p := seen[name]
		if p.still < stillLooks {
			proven = proven && !w.suspects[name]
			continue
		}
		proven = false
		w.report("its replica of stream %s stands still at message %d of %d, so consumers on this server get nothing new", name, p.Own, p.Leader)
		switch {
		case w.suspects[name] && p.Spare && p.still >= w.patience(stillLooks)/2:
			w.discards = append(w.discards, p.Replica)
			restart = fmt.Errorf("%s: rebuilding that replica, because a restart has not helped", w.Trouble())
		case p.still >= w.patience(stillLooks):
			if w.suspects == nil {
				w.suspects = map[string]bool{}
			}
			w.suspects[name], restart = true, errors.New(w.Trouble())
		}
	}
	// A stream whose leader has not answered has proved nothing, but may also be gone.
	if proven {
		w.trouble.Store(nil)
		if len(w.suspects) == 0 {
			w.restarts = 0
		}
	}
	return restart
}
