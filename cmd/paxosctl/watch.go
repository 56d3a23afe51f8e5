package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"time"
)

const repeatEvery = 2 * time.Second

// repeat shows something again and again until ctx ends, which is no error. On a
// terminal, what is for people takes the place of what was there. If no sidecar
// answers, which may be what is being watched, it prints that and tries again.
func repeat(ctx context.Context, out io.Writer, people bool, show func(io.Writer) error) error {
	clear := ""
	if people && isTerminal(out) {
		clear = "\x1b[H\x1b[2J"
	}
	tick := time.NewTicker(repeatEvery)
	defer tick.Stop()
	for {
		var page bytes.Buffer // all at once, so that nothing flickers
		err := show(&page)
		if ctx.Err() != nil {
			return nil
		}
		switch {
		case err != nil && exitCode(err) != exitUnreachable:
			return err
		case err != nil && people:
			fmt.Fprintln(&page, err)
		case err != nil:
			fmt.Fprintln(os.Stderr, "paxosctl:", err)
		}
		if people {
			fmt.Fprintf(&page, "\n%s, again every %v\n", time.Now().Format(time.TimeOnly), repeatEvery)
		}
		if _, err := io.WriteString(out, clear+page.String()); err != nil {
			return err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil
		}
	}
}
