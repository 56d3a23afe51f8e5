package region

import (
	"testing"
	"time"

	"quorate/replication/entry"
)

func TestBacklogIsShownOnlyWhileCommitsWaitForIt(t *testing.T) {
	var b backlog
	now := time.Now()
	for _, look := range []struct {
		name         string
		bytes        entry.LSN
		waits, shown bool
	}{
		{"commits begin to wait", backlogBytesMin, true, false},
		{"they still wait", backlogBytesMin, true, true},
		{"they wait for something else", 0, true, false},
		{"a new backlog", backlogBytesMin, true, false},
		{"nobody waits for it", backlogBytesMin, false, false},
	} {
		now = now.Add(backlogReported)
		if p, shown := b.observe(now, look.waits, 1+look.bytes, 1); shown != look.shown {
			t.Errorf("%s: HEALTH has %q", look.name, p.Text)
		}
	}
}
