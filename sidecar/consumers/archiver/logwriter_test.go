package archiver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"quorate/backup"
	"quorate/backup/store"
	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/cluster"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// world is the logs of two shards and a store. Its tests run on the clock of synctest.
type world struct {
	store.Store
	t       *testing.T
	dir     string
	dataDir string
	archive *backup.Archive

	logs      []extent
	payload   int        // bytes of each entry
	noQuorum  error      // the logs here may lack acknowledged commits
	parted    backup.Cut // in a copy: the slots that it shares with the original
	requests  atomic.Int64
	beforePut func() error // may be nil
	afterPut  error        // the object is stored, and the writer is not told
	reported  []backup.Break
}

func newWorld(t *testing.T) *world {
	w := &world{t: t, dir: t.TempDir(), dataDir: t.TempDir(), logs: []extent{{group: 1, shard: "main"}, {group: 2, shard: "eu"}}}
	w.Store = must(store.Open(w.dir))
	w.archive = backup.New(w, "00000000000000aa", backup.Keys{Unsigned: true})
	return w
}

func (w *world) Put(ctx context.Context, name string, content io.Reader) error {
	w.requests.Add(1)
	if before := w.beforePut; before != nil {
		if err := before(); err != nil {
			return err
		}
	}
	return errors.Join(w.Store.Put(ctx, name, content), w.afterPut)
}

func (w *world) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	w.requests.Add(1)
	return w.Store.Get(ctx, name)
}

func (w *world) extents(context.Context) ([]extent, error) {
	return append([]extent(nil), w.logs...), w.noQuorum
}

func (w *world) entry(group paxosgroup.GroupID, slot paxosgroup.Slot) paxosgroup.Delivered {
	p := entry.Payload{Type: entry.TypeTransaction, Header: entry.Header{Xid: uint64(slot), CommitTime: time.Unix(int64(slot), 0)}}
	if w.parted != nil && slot > w.parted[group] {
		p.Header.CommitTime = p.Header.CommitTime.Add(time.Microsecond)
	}
	p.Body = append(fmt.Appendf(nil, "%d %d", group, slot), make([]byte, w.payload)...)
	payload := p.Append(nil)
	return paxosgroup.Delivered{Slot: slot, Verdict: paxosgroup.Effective, Entry: paxosgroup.Entry{Kind: paxosgroup.KindData, Number: uint64(slot), Payload: payload}}
}

func (w *world) read(_ context.Context, e extent, after paxosgroup.Slot, maxBytes int) (backup.Run, error) {
	run := backup.Run{Group: e.group, Shard: e.shard, Base: paxosgroup.Base{Slot: max(after, e.base)}}
	for slot := after + 1; after >= e.base && slot <= e.last && sizeOf(run.Entries) < maxBytes; slot++ {
		run.Entries = append(run.Entries, w.entry(e.group, slot))
	}
	return run, nil
}

// elect returns the writer of a new leader.
func (w *world) elect() *logWriter {
	return &logWriter{
		archive: w.archive, logs: w, replaced: cluster.DiscontinuityFile{DataDir: w.dataDir, ClusterID: 0xaa},
		onHead: func(*backup.LogObject, []backup.Problem) {},
		onBreak: func(b backup.Break, expected bool) {
			if !expected {
				w.reported = append(w.reported, b)
			}
		},
	}
}

func (w *world) commit(main, eu paxosgroup.Slot) {
	time.Sleep(10 * time.Second)
	w.logs[0].last += main
	w.logs[1].last += eu
}

func (w *world) round(writer *logWriter) {
	w.t.Helper()
	if _, err := writer.round(w.t.Context(), false); err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) end() backup.Cut { return backup.Cut{1: w.logs[0].last, 2: w.logs[1].last} }

// requireWhole checks that the archive has exactly the logs after a cut, and returns up to when.
func (w *world) requireWhole(from backup.Cut) time.Time {
	w.t.Helper()
	l := must(w.archive.Log(w.t.Context(), nil))
	to, complete := l.Reach(from)
	if !reflect.DeepEqual(to, w.end()) {
		w.t.Fatalf("the archive reaches %v, the logs %v", to, w.end())
	}
	for group, last := range to {
		for slot := from[group] + 1; slot <= last; slot++ {
			if got := must(l.Read(w.t.Context(), group, slot, 0)); !reflect.DeepEqual(got[0], w.entry(group, slot)) {
				w.t.Fatalf("slot %d of log %d is %.60v", slot, group, got)
			}
		}
	}
	return complete
}

// Leaders change, deposed ones go on for a while or finish an upload late, and the store loses
// requests and answers. The archive ends up whole, and no object claims a time before which a
// commit was acknowledged that it does not reach.
func TestArchiveAcrossLeaders(t *testing.T) {
	for seed := range uint64(10) {
		synctest.Test(t, func(t *testing.T) {
			random, w := rand.New(rand.NewPCG(seed, 0)), newWorld(t)
			leader, deposed := w.elect(), w.elect()
			acknowledged := map[int64]backup.Cut{}
			for range 40 {
				w.commit(paxosgroup.Slot(random.IntN(4)), paxosgroup.Slot(random.IntN(2)))
				acknowledged[time.Now().Unix()] = w.end()
				writer, all := leader, w.logs
				switch random.IntN(8) {
				case 0:
					leader, deposed = w.elect(), leader
				case 1: // it is cut off, and has not learned the last commits
					writer, w.noQuorum, w.logs = deposed, errors.New("no quorum"), append([]extent(nil), all...)
					w.logs[1].last -= min(2, w.logs[1].last)
				case 2:
					w.beforePut = func() error { return errors.New("the store is away") }
				case 3:
					w.afterPut = errors.New("timed out")
				case 4: // its successor stores later commits first
					deposed, leader = leader, w.elect()
					w.beforePut = func() error {
						w.beforePut = nil
						w.commit(2, 1)
						acknowledged[time.Now().Unix()] = w.end()
						_, err := leader.round(t.Context(), false)
						return err
					}
				}
				_, _ = writer.round(t.Context(), false)
				w.logs, w.noQuorum, w.beforePut, w.afterPut = all, nil, nil, nil
			}
			w.commit(1, 0)
			acknowledged[time.Now().Unix()] = w.end()
			w.round(leader)
			if complete := w.requireWhole(nil); !complete.Equal(time.Now()) || len(w.reported) > 0 {
				t.Fatalf("seed %d: complete up to %v at %v, breaks %v", seed, complete, time.Now(), w.reported)
			}
			for _, o := range must(w.archive.Log(t.Context(), nil)).Objects {
				if want := acknowledged[o.Complete.Unix()]; !o.End().Covers(want) {
					t.Fatalf("seed %d: %s ends at %v, and claims a time at which %v was acknowledged", seed, o.Name, o.End(), want)
				}
			}
			if r := must(w.archive.Check(t.Context())); len(r.Problems) > 0 {
				t.Fatalf("seed %d: %v", seed, r.Problems)
			}
		})
	}
}

func TestBacklogIsCompleteOnlyAtItsEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.payload = objectBytes / 4
		w.commit(5, 1)
		w.round(w.elect())
		objects := must(w.archive.Log(t.Context(), nil)).Objects
		if len(objects) != 2 || !objects[0].Complete.IsZero() || !w.requireWhole(nil).Equal(time.Now()) {
			t.Errorf("objects %+v", objects)
		}
	})
}

func TestIdleClusterIsQuiet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		leader := w.elect()
		w.commit(3, 1)
		w.round(leader)
		w.requests.Store(0)
		for range 24 * 360 {
			w.commit(0, 0)
			if caughtUp, err := leader.round(t.Context(), false); err != nil || !caughtUp.Equal(time.Now()) {
				t.Fatalf("caught up to %v, %v", caughtUp, err)
			}
		}
		if n := w.requests.Load(); n > 48 {
			t.Errorf("%d requests in an idle day", n)
		}
		if complete := w.requireWhole(nil); time.Since(complete) > time.Hour {
			t.Errorf("the archive does not tell a quiet day from a dead archiver: complete up to %v", complete)
		}
	})
}

func TestTruncatedLogLeavesGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.logs[0].base, w.logs[0].last = 2, 2 // backups are turned on in a cluster that has run
		leader := w.elect()
		w.commit(3, 1)
		w.round(leader)
		if before := w.requireWhole(backup.Cut{1: 2}); len(w.reported) > 0 || !before.Equal(time.Now()) {
			t.Fatalf("the beginning is reported as %v", w.reported)
		}
		want := backup.Break{Kind: backup.Gap, Group: 1, Shard: "main", After: 5, Last: 20, Time: time.Now().UTC(), Reason: "they were truncated before they could be stored"}
		w.commit(20, 1)
		w.logs[0].base = 20
		w.round(leader)
		w.requireWhole(backup.Cut{1: 20})
		notes, _, err := w.archive.Notes(t.Context())
		if err != nil || len(notes.Breaks) != 2 || notes.Breaks[1] != want || len(w.reported) != 1 {
			t.Errorf("notes %+v, reported %+v, %v; want %+v", notes.Breaks, w.reported, err, want)
		}
	})
}

func TestStrangerIsReportedUntilItIsDeleted(t *testing.T) {
	w := newWorld(t)
	const stranger = "00000000000000aa/log/99999999999999999999"
	if err := w.Store.Put(t.Context(), stranger, strings.NewReader("no object")); err != nil {
		t.Fatal(err)
	}
	leader := w.elect()
	for _, want := range []int{1, 0} {
		w.logs[0].last++
		if _, err := leader.round(t.Context(), true); err != nil || len(leader.skipped) != want {
			t.Fatalf("reported: %v, %v", leader.skipped, err)
		}
		if err := w.Delete(t.Context(), stranger); err != nil {
			t.Fatal(err)
		}
	}
	w.requireWhole(nil)
}

// A volume that is mounted over the directory, or taken away, shows another archive.
func TestStoreLosesObjects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		leader := w.elect()
		for range 3 {
			w.commit(2, 1)
			w.round(leader)
		}
		if err := os.Remove(filepath.Join(w.dir, leader.head.Name)); err != nil {
			t.Fatal(err)
		}
		w.commit(2, 1)
		if _, err := leader.round(t.Context(), false); err == nil {
			t.Error("the loss is not reported")
		}
		w.round(leader)
		w.requireWhole(nil)
	})
}

func TestReplacedDatabaseLeavesHoles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		leader := w.elect()
		w.commit(3, 1)
		w.round(leader)
		w.commit(2, 0)
		if err := leader.replaced.Record(cluster.FormerSlots{1: 5}); err != nil {
			t.Fatal(err)
		}
		w.commit(4, 4)
		w.beforePut = func() error { return errors.New("the store is away") }
		if _, err := leader.round(t.Context(), false); err == nil {
			t.Fatal("the store was not asked")
		}
		w.beforePut = nil
		for range 2 {
			w.round(w.elect())
		}
		var got []string
		for _, b := range w.reported {
			got = append(got, fmt.Sprint(b.Shard, b.After, b.Last, b.Replaced))
		}
		if want := []string{"main5 6 true", "eu1 2 true"}; !reflect.DeepEqual(got, want) {
			t.Errorf("holes %q, want %q", got, want)
		}
	})
}
