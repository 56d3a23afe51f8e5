package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"time"

	"quorate/paxosgroup"
	"quorate/paxosgroup/peer"
	"quorate/replication/durable"
	"quorate/tick"
)

// lives records the newest known state of every replica's log, this one's included.
// With it a replica whose disk was restored to an earlier state is recognised
// (docs/decisions/consensus.md#a-replica-proves-that-its-disk-was-not-set-back).
//
// A new start of a replica is saved before the replica is answered. How far its log is
// flushed is updated with every message, and saved within livesKeptEvery.
type Lives struct {
	path string

	writing sync.Mutex // held while the file is written; taken before mu

	mu      sync.Mutex
	known   peer.Points
	changed bool // since the file was last written
}

const (
	livesFile      = "lives.json"
	livesKeptEvery = 5 * time.Second
)

func LoadLives(dir string) (*Lives, error) {
	l := &Lives{path: filepath.Join(dir, livesFile), known: peer.Points{}}
	b, err := os.ReadFile(l.path)
	if errors.Is(err, fs.ErrNotExist) {
		return l, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &l.known)
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", l.path, err)
	}
	return l, nil
}

// Meet records a replica's start, or returns an error if the replica's state is older
// than what is known.
func (l *Lives) Meet(from paxosgroup.ReplicaID, life peer.Life) error {
	l.writing.Lock()
	defer l.writing.Unlock()
	l.mu.Lock()
	known, met := l.known[from]
	err := l.known.Check(from, life)
	l.mu.Unlock()
	if err != nil || len(life.Nonces) == 0 || met && life.Start == known.Start {
		return err // it sent no life, as it never has; or this life is known already
	}
	if err := l.write(from, life.Point()); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	// A message from an earlier process of the replica may have arrived in the
	// meantime.
	if err := l.known.Check(from, life); err != nil {
		return err
	}
	l.known[from] = life.Point() // the earlier point belongs to this replica's past
	return nil
}

// Heard records how far a known replica's log is flushed.
func (l *Lives) Heard(from paxosgroup.ReplicaID, flushed uint64, disks []peer.Disk) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.known.Heard(from, flushed, disks) {
		l.changed = true
	}
}

// HeardOf returns the newest known point of a replica.
func (l *Lives) HeardOf(id paxosgroup.ReplicaID) (flushed uint64, disks []peer.Disk) {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.known[id]
	return p.Flushed, p.Disks // which is replaced, not changed
}

// write saves the known points, with one replaced if from is not 0. The caller holds
// writing.
func (l *Lives) write(from paxosgroup.ReplicaID, p peer.Point) error {
	l.mu.Lock()
	next := maps.Clone(l.known)
	l.changed = false
	l.mu.Unlock()
	if from != 0 {
		next[from] = p
	}
	b, err := json.MarshalIndent(next, "", "  ")
	if err == nil {
		err = durable.WriteReserved(l.path, append(b, '\n'))
	}
	if err != nil {
		l.mu.Lock()
		l.changed = true
		l.mu.Unlock()
	}
	return err
}

// keep saves what was heard since the last write, if anything was.
func (l *Lives) keep() error {
	l.writing.Lock()
	defer l.writing.Unlock()
	l.mu.Lock()
	changed := l.changed
	l.mu.Unlock()
	if !changed {
		return nil
	}
	return l.write(0, peer.Point{})
}

// Run saves what is heard of the other replicas, and this replica's own point, until
// ctx ends. If the disk does not accept it, only the recognition of old copies suffers.
func (l *Lives) Run(ctx context.Context, self paxosgroup.ReplicaID, flushed func([]peer.Disk) (uint64, []peer.Disk), log *slog.Logger) error {
	failed := false
	for ended := false; !ended; {
		select {
		case <-ctx.Done():
			ended = true
		case <-tick.After(livesKeptEvery):
		}
		all, disks := flushed(nil)
		l.Heard(self, all, disks)
		err := l.keep()
		if err != nil && !failed {
			log.Warn("cannot save "+livesFile+", retrying", "err", err)
		}
		failed = err != nil
	}
	return nil
}
