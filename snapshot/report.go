package snapshot

import (
	"bytes"
	"fmt"
	"io"
	"regexp"
	"strings"
)

// ObjectError: pg_restore could not create an object of the schema.
type ObjectError struct {
	Object string // its kind, name and owner, as the archive lists it
	Reason string
}

func (e *ObjectError) Error() string {
	return fmt.Sprintf("pg_restore cannot restore %s: %s", e.Object, e.Reason)
}

// restoreReport reads what a verbose pg_restore says. It keeps the entry that failed and why, drops
// reports of progress, and passes the rest on.
type restoreReport struct {
	rest           io.Writer
	line           []byte
	object, reason string
}

var (
	failedEntry = regexp.MustCompile(`^pg_restore: from TOC entry \d+; \d+ \d+ (.*)`)
	progress    = regexp.MustCompile(`^pg_restore: (?:creating|connecting|processing|executing|implied|while) `)
)

func (r *restoreReport) Write(p []byte) (int, error) {
	for part := range bytes.Lines(p) {
		if len(r.line) < tailBytes {
			r.line = append(r.line, part...)
		}
		if part[len(part)-1] != '\n' {
			continue
		}
		line := strings.TrimSpace(string(r.line))
		r.line = r.line[:0]
		reason, failed := strings.CutPrefix(line, "pg_restore: error: ")
		switch entry := failedEntry.FindStringSubmatch(line); {
		case entry != nil && r.object == "":
			r.object = entry[1]
		case failed && r.reason == "":
			r.reason = strings.TrimPrefix(reason, "could not execute query: ")
		case progress.MatchString(line):
			continue
		}
		if _, err := io.WriteString(r.rest, line+"\n"); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}
