package role

import "testing"

// TestFateOf goes through all standings.
func TestFateOf(t *testing.T) {
	for defect := NoDefect; defect <= Shortfall; defect++ {
		for bits := range 1 << 7 {
			is := func(bit int) bool { return bits>>bit&1 == 1 }
			s := Standing{Defect: defect, HoldsSome: is(0) || is(1), HoldsAll: is(1), Intact: is(2), Successor: is(3), Source: is(4), Waited: is(5), Unrivalled: is(6)}
			fate, complete := FateOf(s), s.Defect == Surplus && s.HoldsAll && s.Intact && s.Unrivalled
			switch {
			case (fate == Serve) != (defect == NoDefect):
				t.Errorf("%+v: %v, but exactly the sound databases serve", s, fate)
			case fate == Replace && s.HoldsSome && defect != Shortfall && !s.Source:
				t.Errorf("%+v: the holder is replaced, although no other database is known to have the log", s)
			case fate == Adopt && (!complete || s.Successor || s.Source):
				t.Errorf("%+v: adopted, although it may contradict what clients were told, or another database could go on", s)
			case fate != Adopt && complete && s.Waited && !s.Successor && !s.Source:
				t.Errorf("%+v: %v, and so the cluster never comes back", s, fate)
			}
		}
	}
}
