package shardlog

import (
	"errors"
	"math/rand/v2"
	"testing"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/replication/entry"
)

// cutLog is a log that begins after a slot.
type cutLog struct {
	logOf
	base paxosgroup.Slot
}

func (l cutLog) Read(from paxosgroup.Slot, maxBytes int) ([]paxosgroup.Delivered, error) {
	if from <= l.base {
		return nil, runner.ErrCompacted
	}
	return l.logOf.Read(from, maxBytes)
}

// drawnLog has transactions whose pieces alternate with each other and with other entries.
type drawnLog struct {
	log     logOf
	term    paxosgroup.Ballot
	number  uint64
	attempt uint64
	bodies  map[paxosgroup.Slot]string // of the commits
}

type drawnRun struct {
	attempt uint64
	pieces  uint32
	refs    []entry.Reference
	body    string
}

func (l *drawnLog) add(kind paxosgroup.EntryKind, verdict paxosgroup.Verdict, p *entry.Payload) paxosgroup.Slot {
	d := paxosgroup.Delivered{Slot: paxosgroup.Slot(len(l.log) + 1), Verdict: verdict, Entry: paxosgroup.Entry{Kind: kind, Term: l.term}}
	if p != nil {
		l.number++
		d.Entry.Number, d.Entry.Payload = l.number, p.Append(nil)
	}
	l.log = append(l.log, d)
	return d.Slot
}

func (l *drawnLog) data(p entry.Payload) paxosgroup.Slot {
	return l.add(paxosgroup.KindData, paxosgroup.Effective, &p)
}

func drawLog(r *rand.Rand) *drawnLog {
	l := &drawnLog{bodies: map[paxosgroup.Slot]string{}}
	var runs [3]drawnRun
	for i := range 200 {
		run := &runs[r.IntN(len(runs))]
		switch choice := r.IntN(40); {
		case choice == 0 || i == 0:
			l.term.Counter, l.number, runs = l.term.Counter+1, 0, [3]drawnRun{}
			l.add(paxosgroup.KindOpening, paxosgroup.Effective, nil)
		case choice < 5:
			l.add(paxosgroup.KindNoOp, paxosgroup.Void, nil)
		case choice < 15:
			l.data(entry.Payload{Type: entry.TypeTransaction, Body: []byte("small")})
		case choice < 32 || run.pieces == 0:
			if run.pieces++; run.pieces == 1 {
				l.attempt++
				run.attempt = l.attempt
			}
			body, counts := []byte{byte(i), byte(i + 1), byte(i + 2)}, 1+r.IntN(3)
			l.data(entry.Payload{Type: entry.TypePiece, Attempt: run.attempt, Fragment: run.pieces, Body: body})
			run.refs, run.body = append(run.refs, entry.Reference{Number: l.number, Bytes: uint32(counts)}), run.body+string(body[:counts])
		case choice < 34:
			l.data(entry.Payload{Type: entry.TypeGivenUp, Attempt: run.attempt})
			*run = drawnRun{}
		default:
			for n, ref := range run.refs {
				l.data(entry.Payload{Type: entry.TypeFragment, Attempt: run.attempt, Fragment: uint32(n + 1), Reference: ref})
			}
			l.data(entry.Payload{Type: entry.TypeFragment, Attempt: run.attempt, Fragment: run.pieces + 1, Body: []byte("end")})
			l.bodies[l.data(entry.Payload{Type: entry.TypeCommit, Attempt: run.attempt, Fragment: run.pieces + 1})] = run.body + "end"
			*run = drawnRun{}
		}
	}
	return l
}

func runsOf(t *testing.T, entries logOf) (runs Runs) {
	for i := range entries {
		var p entry.Payload
		if d := &entries[i]; d.Verdict == paxosgroup.Effective {
			if d.Entry.Kind == paxosgroup.KindData {
				p = decoded(t, d)
			}
			runs.Learn(d, &p)
		}
	}
	return runs
}

func decoded(t *testing.T, d *paxosgroup.Delivered) entry.Payload {
	p, err := entry.Decode(d.Entry.Payload)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// A database may stand at any slot. The log that Needs keeps for it, by what was known then, has all later
// transactions whole. In a log that is cut anywhere else, Lacks names each one that cannot be read.
func TestRunsKeepWhatLaterCommitsNeed(t *testing.T) {
	lacking := 0
	for seed := range uint64(20) {
		l := drawLog(rand.New(rand.NewPCG(seed, 0)))
		for at := range paxosgroup.Slot(len(l.log)) {
			needs, afterCut := runsOf(t, l.log[:at]).Needs(at), runsOf(t, l.log[at:])
			for commit, want := range l.bodies {
				if commit <= at {
					continue
				}
				read := func(base paxosgroup.Slot) (body string, err error) {
					d := l.log[commit-1]
					err = Fragments(cutLog{l.log, base}, d, decoded(t, &d), func(b []byte) error { body += string(b); return nil })
					return body, err
				}
				if got, err := read(needs); err != nil || got != want {
					t.Fatalf("seed %d: a database at slot %d keeps the log after %d, which gives the commit in %d as %q, %v; want %q", seed, at, needs, commit, got, err, want)
				}
				_, err := read(at)
				if _, lost := errors.AsType[*TruncatedError](err); lost {
					if lacking++; !afterCut.Lacks(commit, at) {
						t.Fatalf("seed %d: the log after slot %d is said to have the commit in %d: %v", seed, at, commit, err)
					}
				}
			}
		}
	}
	if lacking == 0 {
		t.Error("no cut has lost a piece")
	}
}
