package tracker

import (
	"bytes"
	"slices"
	"strings"

	"quorate/replication/sqltext"
	"quorate/sidecar/postgres/pgwire"
)

// A question to the server of a session that writes may cross regions, and most such sessions never touch
// Options.Watched. So for them it counts as changed only by a statement that names it, by a reset after such a statement, and
// by Options.ChangesWatched. A session that reads counts any call of a routine: see Usage.

// watch is what the tracker knows of that.
type watch struct {
	named    bool // a statement has named the setting
	pending  bool // one that names it or resets settings belongs to the running transaction, or is ahead of it
	prepared bool // the client has prepared such a statement, and may run it at any time
	unnamed  bool // the last unnamed statement is one
}

// watchWords are those of one statement that say whether it may change the setting, whose name has two parts.
type watchWords struct {
	parts            [2]string
	has              [2]bool
	resets, prepares bool
	screened         bool // see Screen
}

// see takes a word in lower case.
func (w *watchWords) see(word []byte) {
	switch string(word) {
	case w.parts[0]:
		w.has[0] = true
	case w.parts[1]:
		w.has[1] = true
	case "reset", "discard":
		w.resets = true
	case "prepare":
		w.prepares = true
	case "notify", "pg_notify", "xmin", "execute":
		w.screened = true
	}
}

// statement takes one that is prepared under a name, unless that is nil. spelled says that its SQL has the setting's name,
// perhaps with escapes.
func (w *watch) statement(words *watchWords, spelled bool, name []byte) {
	names := spelled || words.has[0] && words.has[1]
	changes := names || words.resets
	w.named, w.pending = w.named || names, w.pending || changes
	w.prepared = w.prepared || changes && (words.prepares || len(name) > 0)
	if name != nil && len(name) == 0 {
		w.unnamed = changes
	}
}

// bind takes a Bind message. computed says that its values may be names of settings.
func (w *watch) bind(setting string, body []byte, unnamed, computed bool) {
	names := computed && setting != "" && bytes.Contains(bytes.ToLower(body), []byte(setting))
	w.named, w.pending = w.named || names, w.pending || names || unnamed && w.unnamed
}

// mayHaveChanged reports whether the requests so far may have changed the setting since Refreshed.
func (t *Tracker) mayHaveChanged() bool {
	switch o, w := &t.options, &t.watch; {
	case o.Watched == "":
		return false
	case !o.Writes:
		return t.usage.mayChangeWatched
	default:
		return w.named && (w.pending || w.prepared) || o.ChangesWatched != nil && o.ChangesWatched(&t.usage.Calls)
	}
}

// Stale reports whether b, which the client sends next, begins a request, and Options.Watched may
// have changed since the last call of Refreshed.
func (t *Tracker) Stale(b []byte) bool { return t.up.stale && t.beginsRequest(b) }

// Refreshed says that the gateway has dealt with what Stale reports.
func (t *Tracker) Refreshed() {
	t.up.stale = false
	t.watch.pending = t.watch.pending && (t.Due() || t.status != Idle) // the end of a transaction may change it back
}

// MayRead reports whether a message that can make the server read tables begins within b, which the client sends next.
// The data of a COPY cannot, nor can a simple query that only begins or ends a transaction.
func (t *Tracker) MayRead(b []byte) bool {
	in := &t.up
	if in.have > 0 && in.have < headerBytes {
		return true
	}
	for b = b[min(len(b), in.left):]; len(b) > 0; {
		size := len(b) + 1 // unless the header says that it is whole
		if len(b) >= headerBytes {
			size = pgwire.MessageBytes(b)
		}
		if strings.IndexByte("QFPBDE", b[0]) >= 0 && (b[0] != query || size > len(b) || !onlyControls(b[headerBytes:size])) {
			return true
		}
		b = b[min(size, len(b)):]
	}
	return false
}

// onlyControls takes the body of a Query.
func onlyControls(body []byte) bool {
	const controlBytesMax = 128
	return len(body) <= controlBytesMax && !slices.ContainsFunc(sqltext.Commands(string(bytes.TrimSuffix(body, []byte{0}))), func(c sqltext.Command) bool {
		return c != sqltext.Begin && c != sqltext.Commit && c != sqltext.Rollback
	})
}
