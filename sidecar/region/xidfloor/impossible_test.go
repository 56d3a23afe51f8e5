package xidfloor

import (
	"math"
	"testing"
)

// TestImpossibleIdInTheLog: no region could lead if it had to reach such an id first.
func TestImpossibleIdInTheLog(t *testing.T) {
	k := New(Config{})
	for _, id := range []uint64{900, math.MaxUint64 - 2_000_000_000, math.MaxUint64, 800} {
		k.Committed(id)
	}
	if got := k.Floor(); got != 901 {
		t.Errorf("the floor is %d, want 901", got)
	}
}
