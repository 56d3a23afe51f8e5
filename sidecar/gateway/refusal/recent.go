package refusal

import (
	"sync"
	"time"
)

// tellEvery is how often the log says the same.
const tellEvery = time.Minute

// Recent keeps a log from repeating a reason for each client that is refused. The zero value is ready for use.
type Recent struct {
	mu   sync.Mutex
	told map[string]time.Time
}

// Told reports whether it was called for the same reason not long ago.
func (r *Recent) Told(reason string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.told[reason]) < tellEvery {
		return true
	}
	if r.told == nil {
		r.told = map[string]time.Time{}
	}
	r.told[reason] = time.Now()
	return false
}
