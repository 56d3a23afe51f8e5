package export

import (
	"testing"
	"time"
)

func TestExportDelayIsCountedOverAttempts(t *testing.T) {
	var d exportDelay
	now := time.Unix(1000, 0)
	for i, step := range []struct{ after, want time.Duration }{
		{0, 0},
		{time.Second, time.Second},
		{attemptsApart, time.Second + attemptsApart},
		{attemptsApart + 1, 0}, // nobody has asked meanwhile
		{time.Second, time.Second},
	} {
		now = now.Add(step.after)
		if got := d.note(now); got != step.want {
			t.Errorf("step %d: the delay is %v, want %v", i, got, step.want)
		}
	}
}
