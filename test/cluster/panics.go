package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
)

// saysPanic matches the line with which the Go runtime begins its report of a program's end.
var saysPanic = regexp.MustCompile(`(?m)^(panic|fatal error): `)

// panicQuoted is how many bytes of that report a failure has: enough for the stack of the first goroutine.
const panicQuoted = 3000

// panics returns an error if a sidecar has panicked, also if it was started again. The caller holds mu.
func (g *guard) panics() error {
	var all []error
	for _, name := range slices.Sorted(maps.Keys(g.regions)) {
		if report := g.regions[name].findPanic(); report != nil {
			all = append(all, fmt.Errorf("the sidecar of %s has panicked:\n%s", name, report))
		}
	}
	return errors.Join(all...)
}

// findPanic returns the report of the first panic in the region's log, or nil. It skips the lines that earlier calls
// have searched. A log that cannot be read is left to check, which reports it.
func (r *guardedRegion) findPanic() []byte {
	log, err := os.Open(r.logFile)
	if err != nil {
		return nil
	}
	defer log.Close()
	if _, err := log.Seek(r.searched, io.SeekStart); err != nil {
		return nil
	}
	text, _ := io.ReadAll(log)
	if at := saysPanic.FindIndex(text); at != nil {
		return text[at[0]:min(at[0]+panicQuoted, len(text))]
	}
	r.searched += int64(bytes.LastIndexByte(text, '\n') + 1)
	return nil
}

// stopAtPanic ends the test if a sidecar has panicked, so that it does not wait for what cannot come.
func (c *Cluster) stopAtPanic(what string) {
	c.t.Helper()
	if c.guard == nil {
		return
	}
	c.guard.mu.Lock()
	err := c.guard.panics()
	c.guard.mu.Unlock()
	if err != nil {
		c.t.Fatalf("%s: %v", what, err)
	}
}
