package tracker

import (
	"bytes"
	"regexp"

	"quorate/replication/sqltext"
)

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

// choiceIn returns the last step of the text that has these words.
func (w *watchWords) choiceIn(text []byte, setting string) (last choiceStep) {
	if !w.resets && (!w.has[0] || !w.has[1]) {
		return keepsChoice
	}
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
	c := &t.statements.choice
	return c.session || c.pending != keepsChoice
}
