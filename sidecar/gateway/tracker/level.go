package tracker

import (
	"bytes"
	"regexp"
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
	named   bool // a statement has named the setting
	pending bool // one that names it or resets settings belongs to the running transaction, or is ahead of it
}

// watching is the part of classify that concerns the setting.
func (t *Tracker) watching(s *statement, words sqltext.Words, effects sqltext.Effects, text []byte) {
	setting, u, w := t.options.Watched, &t.usage, &t.watch
	if setting == "" {
		return
	}
	spelled := slices.Contains(effects.Names, setting) // perhaps with escapes
	names := spelled || words.NamesLevel || s.cut
	s.mark(changesWatched, names || words.Resets)
	w.named, w.pending = w.named || names, w.pending || names || words.Resets
	u.mayChangeWatched = u.mayChangeWatched || spelled || words.CallsOwn || u.Computed
	if (words.NamesLevel || words.Resets) && (t.screen != nil || t.guard != nil) {
		s.choice = choiceIn(text, setting)
	}
}

// boundValues takes the body of a Bind in lower case, whose values may be names of settings.
func (w *watch) boundValues(lower []byte, setting string) {
	if setting != "" && bytes.Contains(lower, []byte(setting)) {
		w.named, w.pending = true, true
	}
}

// mayHaveChanged reports whether the requests so far may have changed the setting since Refreshed.
func (t *Tracker) mayHaveChanged() bool {
	switch o, w := &t.options, &t.watch; {
	case o.Watched == "":
		return false
	case !o.Writes:
		return t.usage.mayChangeWatched
	default:
		return w.named && (w.pending || t.possible()&changesWatched != 0) || o.ChangesWatched != nil && o.ChangesWatched(&t.usage.Calls)
	}
}

// Stale reports whether b, which the client sends next, begins a request, and Options.Watched may
// have changed since the last call of Refreshed.
func (t *Tracker) Stale(b []byte) bool { return t.up.stale && t.beginsRequest(b) }

// Refreshed says that the gateway has dealt with what Stale reports.
func (t *Tracker) Refreshed() {
	t.up.stale = false
	t.up.pauses = t.up.pauses || t.screen != nil && !t.Settled()       // the server could not be asked, so the gateway has assumed a level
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

// The server shows the same value for a session that has chosen the level local and for one that has chosen nothing. So the
// tracker follows the statements that choose it. Where it is in doubt, the session has chosen nothing.

// choiceStep is what a text does to that choice.
type choiceStep uint8

const (
	keepsChoice choiceStep = iota
	dropsChoice
	choosesForSession
	choosesForTransaction
)

// levelChoice is whether the session has chosen the level local with a statement.
type levelChoice struct {
	session bool
	pending choiceStep // of the running transaction
}

var (
	// localValue matches a SET whose value is local.
	localValue = regexp.MustCompile(`(?i)[\s='"]local['"]?$`)
	// localForTransaction matches the two ways to choose that level for one transaction.
	localForTransaction = regexp.MustCompile(`(?i)^\s*((begin|start)[^;'"]*;\s*)?(set\s+local\s+"?quorate"?\."?read"?\s*(=|to\b)\s*['"]?local\b|` +
		`select\s+(pg_catalog\.)?set_config\s*\(\s*'quorate\.read'\s*,\s*'local'\s*,\s*true)`)
)

// choiceIn returns the last step of a text.
func choiceIn(text []byte, setting string) (last choiceStep) {
	if localForTransaction.Match(text) {
		last = choosesForTransaction
	}
	for _, step := range sqltext.Steps(text) {
		sets := step.Kind == sqltext.Sets && step.Name == setting
		switch {
		case sets && (step.Value == "local" || localValue.MatchString(step.Command)):
			last = choosesForSession
		case sets, step.Kind == sqltext.ResetsAll:
			last = dropsChoice
		}
	}
	return last
}

// take notes a step that the client has sent.
func (c *levelChoice) take(step choiceStep) {
	switch step {
	case dropsChoice:
		*c = levelChoice{}
	case choosesForSession, choosesForTransaction:
		c.pending = step
	}
}

// heard takes a message of the server. due says that further requests are open, of which one may be the choice.
func (c *levelChoice) heard(kind byte, body []byte, due bool) {
	switch {
	case c.pending == keepsChoice:
	case kind == errorResponse, kind == commandComplete && bytes.HasPrefix(body, []byte("ROLLBACK")):
		c.pending = keepsChoice
	case kind == commandComplete && isCommit(body) && c.pending == choosesForTransaction: // perhaps AND CHAIN
		c.pending = keepsChoice
	case kind == readyForQuery && body[0] == Idle && !due:
		c.session, c.pending = c.session || c.pending == choosesForSession, keepsChoice
	}
}

// ChoseLevel reports whether a statement of the session has chosen the level local, and has not failed or been undone.
func (t *Tracker) ChoseLevel() bool {
	c := &t.choice
	return c.session || c.pending != keepsChoice
}
