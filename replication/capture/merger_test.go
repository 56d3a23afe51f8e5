package capture

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"testing"

	"quorate/replication/entry"
)

// merged is a Handler that checks the order of what it receives. The race detector checks that it has one caller at a time.
type merged struct {
	t       *testing.T
	want    []entry.Header // not received yet, in the order of the WAL
	reached entry.LSN
}

func (m *merged) Begin(Begin) Disposition       { return Digest }
func (m *merged) Drained(context.Context) error { return nil }

func (m *merged) Entry(context.Context, entry.Payload) error {
	return errors.New("nothing is proposed")
}

func (m *merged) Digest(_ context.Context, h entry.Header) error {
	if len(m.want) == 0 || h.EndLSN != m.want[0].EndLSN || h.Database != m.want[0].Database {
		m.t.Errorf("the commit at %s of database %s is not the next one", h.EndLSN, h.Database)
		return nil
	}
	m.want, m.reached = m.want[1:], h.EndLSN
	return nil
}

func (m *merged) Position(_ context.Context, lsn entry.LSN) error {
	if lsn <= m.reached || len(m.want) > 0 && lsn >= m.want[0].EndLSN {
		m.t.Errorf("position %s comes after %s, or before a commit below it", lsn, m.reached)
	}
	m.reached = lsn
	return nil
}

// The streams read one random WAL, each at its own pace, and tell their positions only now and then.
func TestMergerKeepsTheOrderOfTheWAL(t *testing.T) {
	const recordBytes, records = 10, 300
	for seed := range uint64(200) {
		random, streams := rand.New(rand.NewPCG(seed, 0)), 1+int(seed%5)
		h := &merged{t: t}
		for i := range records {
			if db := random.IntN(streams + 1); db < streams { // the others are no commits
				h.want = append(h.want, entry.Header{Database: entry.Database(db), EndLSN: entry.LSN(i+2) * recordBytes})
			}
		}
		wal, merger, end := h.want, NewMerger(t.Context(), h, nil), entry.LSN(records+2)*recordBytes
		var lanes []*Lane
		for db := range streams {
			lanes = append(lanes, merger.Join(entry.Database(db), 0))
		}
		var reading sync.WaitGroup
		for db, lane := range lanes {
			reading.Go(func() {
				own := rand.New(rand.NewPCG(seed, uint64(db)+1))
				var err error
				for _, commit := range wal {
					if commit.Database == entry.Database(db) {
						lane.Begin(Begin{CommitLSN: commit.EndLSN - recordBytes})
						err = errors.Join(err, lane.Digest(t.Context(), entry.Header{EndLSN: commit.EndLSN}))
					} else if own.IntN(4) == 0 {
						err = errors.Join(err, lane.Position(t.Context(), commit.EndLSN))
					}
				}
				if err = errors.Join(err, lane.Position(t.Context(), end)); err != nil {
					t.Error(err)
				}
			})
		}
		reading.Wait()
		if len(h.want) > 0 || h.reached != end || t.Failed() {
			t.Fatalf("seed %d: %d commits are missing, and the position is %s", seed, len(h.want), h.reached)
		}
	}
}

func TestMergerRefusesACommitThatOthersHavePassed(t *testing.T) {
	merger := NewMerger(t.Context(), &merged{t: t}, nil)
	if err := merger.Join(0, 0).Position(t.Context(), 100); err != nil {
		t.Fatal(err)
	}
	late := merger.Join(1, 50)
	late.Begin(Begin{CommitLSN: 60})
	if err := late.Digest(t.Context(), entry.Header{EndLSN: 70}); !errors.Is(err, ErrOutOfOrder) {
		t.Errorf("the late commit ends with %v", err)
	}
}

func TestNoLaneWaitsForOneThatCatchesUp(t *testing.T) {
	const since, now = 50 * nearBytes, 60 * nearBytes
	handler := &merged{t: t}
	merger := NewMerger(t.Context(), handler, nil)
	first := merger.Join(0, 0)
	late, near := merger.JoinLate(1, since)
	step := func(l *Lane, lsn, passedOn entry.LSN, isNear bool) {
		t.Helper()
		if err := l.Position(t.Context(), lsn); err != nil {
			t.Fatal(err)
		}
		closed := false
		select {
		case <-near:
			closed = true
		default:
		}
		if handler.reached != passedOn || closed != isNear {
			t.Fatalf("after position %s of database %s, %s is passed on, and the late lane is near: %v", lsn, l.database, handler.reached, closed)
		}
	}
	step(late, since, 0, false) // the walsender has not read anything yet
	step(first, now, now, false)
	step(late, since+1, now, false)
	step(late, now-1, now, true)
	late.Enter()
	step(first, now+10, now, true)
	step(late, now+5, now+5, true)

	another, _ := merger.JoinLate(2, since)
	another.Begin(Begin{CommitLSN: now + 20})
	if err := another.Digest(t.Context(), entry.Header{EndLSN: now + 30}); !errors.Is(err, ErrOutOfOrder) {
		t.Errorf("a commit for which no lane has waited ends with %v", err)
	}
}
