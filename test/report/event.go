package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"io"
)

// event is one line of go test -json; see go doc cmd/test2json.
type event struct {
	Action  string
	Package string
	Test    string  // Test is empty in the events of a package as a whole.
	Elapsed float64 // Elapsed is in seconds.
	Output  string
}

// plainText is the action of a line that is no event.
const plainText = "text"

// readEvents calls each for every line of r.
func readEvents(r io.Reader, each func(event)) error {
	lines := bufio.NewReader(r)
	for {
		line, err := lines.ReadBytes('\n')
		if len(line) > 0 {
			var e event
			if json.Unmarshal(line, &e) != nil || e.Action == "" {
				e = event{Action: plainText, Output: string(line)}
			}
			each(e)
		}
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
	}
}
