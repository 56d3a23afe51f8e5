package tracker

import (
	"strings"
	"testing"
)

// The word is found wherever the stream is cut.
func TestSetConfigSearch(t *testing.T) {
	padding := strings.Repeat("x", 30)
	for text, want := range map[string]bool{"sSet_Config": true, "set_confi": false, "set" + padding + "_config": false} {
		b := []byte(padding + text + padding)
		for i := range b {
			var s setConfigSearch
			if got := s.in(b[:i]) || s.in(b[i:]); got != want {
				t.Errorf("%s, cut at %d: found is %v", text, i, got)
			}
		}
	}
}
