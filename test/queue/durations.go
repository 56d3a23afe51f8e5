package queue

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Durations says how long each test or command takes in the queue. The key is what Key returns, or the command's words.
type Durations map[string]time.Duration

// Key names a test in Durations.
func Key(pkg, test string) string { return pkg + " " + test }

// ParseDurations reads what String has written.
func ParseDurations(text string) (Durations, error) {
	d := Durations{}
	for line := range strings.Lines(text) {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		figure, key, _ := strings.Cut(line, " ")
		seconds, err := strconv.Atoi(figure)
		if err != nil || key == "" {
			return nil, fmt.Errorf("the line %q is not a number of seconds and a name", line)
		}
		d[key] = time.Duration(seconds) * time.Second
	}
	return d, nil
}

func (d Durations) String() string {
	var text strings.Builder
	text.WriteString("# The seconds that tests take in the queue, on two processors. make test-gate RECORD=1 writes this file.\n")
	for _, key := range slices.Sorted(maps.Keys(d)) {
		fmt.Fprintf(&text, "%.0f %s\n", d[key].Seconds(), key)
	}
	return text.String()
}
