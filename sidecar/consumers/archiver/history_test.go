package archiver

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"quorate/backup"
	"quorate/paxosgroup"
)

// copied returns a cluster that has this one's logs and store. Its further commits are other ones.
func (w *world) copied() *world {
	return &world{Store: w.Store, t: w.t, dir: w.dir, dataDir: w.t.TempDir(), archive: w.archive, logs: slices.Clone(w.logs), parted: w.end()}
}

func (w *world) objects() int { return len(must(w.archive.Log(w.t.Context(), nil)).Objects) }

func (w *world) abandoned() error {
	notes, _, err := w.archive.Notes(w.t.Context())
	if err != nil {
		w.t.Fatal(err)
	}
	return notes.Abandoned(must(w.archive.Log(w.t.Context(), nil)))
}

func TestArchiverStopsAtAnotherHistory(t *testing.T) {
	for name, lost := range map[string][2]paxosgroup.Slot{"in main": {5, 0}, "in a shard": {0, 5}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t)
				w.commit(3, 3)
				back := w.copied()
				w.commit(lost[0], lost[1])
				w.round(w.elect())
				stored, leader := w.objects(), back.elect()
				leader.onHead = func(head *backup.LogObject, _ []backup.Problem) {
					if head != nil && head.End().Covers(w.end()) && w.abandoned() != nil {
						t.Error("images are taken, and the logs are truncated")
					}
				}
				for range 8 { // behind the archive, level with it, and ahead
					back.commit(1, 1)
					if _, err := leader.round(t.Context(), false); !errors.Is(err, errOtherHistory) || w.objects() != stored || w.abandoned() == nil {
						t.Fatalf("at %v: %v, %d objects instead of %d", back.end(), err, w.objects(), stored)
					}
				}
				back.logs[0].base, back.logs[1].base = w.logs[0].last, w.logs[1].last
				if _, err := leader.round(t.Context(), false); !errors.Is(err, errOtherHistory) {
					t.Fatalf("when the entries to compare are truncated: %v", err)
				}
				back.logs[0].base, back.logs[1].base = 0, 0
				if err := os.Rename(filepath.Join(w.dir, w.archive.ClusterID()), filepath.Join(w.dir, "abandoned")); err != nil {
					t.Fatal(err)
				}
				back.round(leader)
				back.requireWhole(nil)
			})
		})
	}
}

func TestLogThatLagsIsNoOtherHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.commit(3, 3)
		w.round(w.elect())
		leader := w.elect()
		w.logs[1].last, w.noQuorum = 1, errors.New("no quorum")
		if _, err := leader.round(t.Context(), false); err != w.noQuorum || w.abandoned() != nil {
			t.Errorf("without a read index: %v", err)
		}
		w.logs[1].last, w.logs[1].base, w.noQuorum = 3, 3, nil
		w.commit(1, 1)
		w.round(leader)
		w.requireWhole(nil)
	})
}

// The copy starts while the archive's head is still in its logs, so both write.
func TestCopyBesideTheCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		leader := w.elect()
		w.commit(3, 3)
		w.round(leader)
		staging := w.copied()
		other := staging.elect()
		staging.commit(2, 0)
		staging.round(other)
		w.commit(5, 0)
		w.round(leader)
		time.Sleep(lookEvery)
		if _, err := other.round(t.Context(), false); !errors.Is(err, errOtherHistory) {
			t.Errorf("the copy goes on: %v", err)
		}
		w.round(leader)
		if len(w.reported) != 1 || w.reported[0].Kind != backup.Hole || w.reported[0].Last != 8 {
			t.Errorf("the cluster reports %v", w.reported)
		}
		if err := w.abandoned(); err != nil {
			t.Errorf("the copy's note holds although the cluster has gone on: %v", err)
		}
		if _, err := must(w.archive.Log(t.Context(), nil)).Read(t.Context(), 1, 4, 0); !errors.Is(err, backup.ErrDamaged) {
			t.Errorf("a slot of two histories is read: %v", err)
		}
	})
}
