package paxosgroup

import (
	"math/rand/v2"
	"reflect"
	"testing"
)

// TestHistoryEqualsJudgingFromTheBase compares the compact history with judging
// random logs step by step.
func TestHistoryEqualsJudgingFromTheBase(t *testing.T) {
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 1))
		base := Base{Membership: Membership{NextID: 2, Members: []Member{{ID: 1, Region: "r1", Kind: Voter}}}}
		if seed%2 == 1 {
			base.Slot = 1000
			base.Judge = Judge{Term: Ballot{Counter: 3, Replica: 1}, Region: "r1", Incarnation: 9, Next: 17}
		}
		h := NewHistory(base)
		judge, membership := base.Judge, base.Membership
		want := []Base{base}
		var verdicts []Verdict
		cut := Slot(0)
		for range 300 {
			e := Entry{Kind: KindData, Term: judge.Term, Number: judge.Next}
			switch rng.IntN(12) {
			case 0:
				e = Entry{Kind: KindNoOp}
			case 1:
				e = Entry{Kind: KindOpening, Region: "r2", Incarnation: Incarnation(rng.Uint64()),
					Term: Ballot{Counter: judge.Term.Counter + rng.Uint64N(3), Replica: ReplicaID(rng.IntN(4))}}
			case 2:
				e.Number += rng.Uint64N(2)
			case 3:
				e.Term.Counter -= min(e.Term.Counter, 1)
			case 4:
				m := membership
				m.Epoch += 1 + rng.Uint64N(2) // sometimes made for another membership
				m.NextID++
				e = Entry{Kind: KindConfig, Payload: EncodeMembership(m)}
			}
			v := judge.Judge(e)
			if m, ok := membership.Next(e); ok {
				membership = m
			}
			if got := h.Add(e); got != v {
				t.Fatalf("seed %d slot %d: verdict %d, want %d", seed, h.Last, got, v)
			}
			if rng.IntN(100) == 0 {
				cut = base.Slot + Slot(rng.IntN(int(h.Last-base.Slot)+1))
				if cut >= h.Base.Slot {
					h.Cut(h.At(cut))
				}
			}
			want = append(want, Base{Slot: h.Last, Judge: judge, Membership: membership})
			verdicts = append(verdicts, v)
		}
		for i, w := range want {
			if w.Slot < h.Base.Slot {
				continue
			}
			if got := h.At(w.Slot); !reflect.DeepEqual(got, w) {
				t.Fatalf("seed %d: at slot %d %+v, want %+v", seed, w.Slot, got, w)
			}
			if i > 0 && w.Slot > h.Base.Slot {
				if got := h.Verdict(w.Slot); got != verdicts[i-1] {
					t.Fatalf("seed %d: verdict on slot %d %d, want %d", seed, w.Slot, got, verdicts[i-1])
				}
			}
		}
	}
}

// TestHistoryCut: a truncated history gives the same verdicts for the remaining slots
// as a complete one.
func TestHistoryCut(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	m := Membership{Members: []Member{{ID: 1, Region: "r1", Kind: Voter}}, NextID: 2}
	whole := NewHistory(Base{Membership: m})
	part := NewHistory(Base{Membership: m})
	var term, number uint64
	for range 2000 {
		var e Entry
		switch rng.IntN(12) {
		case 0:
			term++
			number = 0
			e = Entry{Kind: KindOpening, Term: Ballot{Counter: term, Replica: 1}}
		case 1:
			e = Entry{Kind: KindNoOp}
		case 2:
			n := whole.Membership
			n.Epoch++
			n.NextID++
			e = Entry{Kind: KindConfig, Payload: EncodeMembership(n)}
		default:
			number += 1 + uint64(rng.IntN(20)/19)
			e = Entry{Kind: KindData, Term: Ballot{Counter: term, Replica: 1}, Number: number}
		}
		whole.Add(e)
		part.Add(e)
		if rng.IntN(50) == 0 {
			b := part.At(part.Base.Slot + Slot(rng.Uint64N(uint64(part.Last-part.Base.Slot)+1)))
			part.Cut(b)
		}
		s := part.Base.Slot + Slot(rng.Uint64N(uint64(part.Last-part.Base.Slot)+1))
		got := part.At(s)
		if want := whole.At(s); !reflect.DeepEqual(got, want) {
			t.Fatalf("cut at %d, at slot %d: %+v, want %+v", part.Base.Slot, s, got, want)
		}
		if s > part.Base.Slot && part.Verdict(s) != whole.Verdict(s) {
			t.Fatalf("cut at %d, slot %d is judged %d, want %d", part.Base.Slot, s, part.Verdict(s), whole.Verdict(s))
		}
	}
}
