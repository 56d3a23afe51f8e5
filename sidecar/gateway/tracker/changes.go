package tracker

import (
	"bytes"
	"slices"
	"strings"

	"quorate/replication/sqltext"
)

// Pools set or reset something at each use of a session, more often than the gateway could read its state. So the
// tracker keeps the statements that can be repeated. A statement counts when the server has completed it, and
// a setting when its transaction has committed. Whatever does not fit makes the session unread.

// changesMax bounds the settings that have changed since the last reading, those of one transaction, and its savepoints.
const changesMax = 128

// Changes is what a session has committed since its state was read.
type Changes struct {
	// ResetAll says that the settings that were read have their defaults again, except the role and the session's user.
	ResetAll bool
	// Settings were made after that, in this order.
	Settings []sqltext.Setting
	// Defined are custom settings that exist, because they were made once. A rollback or a reset leaves them empty.
	Defined []string
	// Deallocated are the statements in Reading.Others that are gone.
	Deallocated []string
}

// Changes returns what the session has changed since the last reading. It is all of that unless Unread is true.
func (t *Tracker) Changes() Changes {
	c := t.memory.committed
	c.Settings, c.Defined, c.Deallocated = slices.Clone(c.Settings), slices.Clone(c.Defined), slices.Clone(c.Deallocated)
	return c
}

// add takes a step that has committed, and removes those that it overrides.
func (c *Changes) add(step sqltext.Step) {
	c.ResetAll = c.ResetAll || step.Kind == sqltext.ResetsAll
	c.Settings = slices.DeleteFunc(c.Settings, func(s sqltext.Setting) bool {
		if step.Kind == sqltext.ResetsAll {
			return !IsIdentity(s.Name)
		}
		return s.Name == step.Name && (s.Partial || !step.Partial) || s.Name == sqltext.Role && step.Name == sqltext.SessionUser
	})
	if step.Kind == sqltext.Sets {
		c.Settings = append(c.Settings, step.Setting)
	}
}

// IsIdentity reports whether a setting says who the session is. RESET ALL leaves these.
func IsIdentity(name string) bool { return name == sqltext.Role || name == sqltext.SessionUser }

// transaction is what the running transaction has changed.
type transaction struct {
	pending []sqltext.Step
	// savepoints are those that were made after the first of pending. Any other is older than all of them.
	savepoints []savepoint

	inBlock   bool
	failed    bool
	pipelined bool // an Execute has added to pending, so the next statement may be in the same transaction
	ranOthers bool // a statement without steps has run, which may have made a local setting
}

type savepoint struct {
	name    string
	pending int
}

// portal is one whose statement has steps, and which has not run yet.
type portal struct {
	name  uint64
	steps []sqltext.Step
}

// follow takes a message of the server, and the request that it answers.
func (t *Tracker) follow(r request, kind byte, body []byte) {
	m := &t.memory
	if kind == noticeResponse || kind == notification || kind == parameterStatus {
		return
	}
	if m.portal.steps != nil && r.kind != describe && (r.kind != execute || r.portal != m.portal.name) {
		m.changed, m.portal = true, portal{} // FETCH could run it too
	}
	switch kind {
	case parseComplete:
		if r.unnamed {
			m.unnamedSteps = r.steps
		}
	case bindComplete:
		m.portal = portal{r.portal, m.boundSteps(r)}
	case closeComplete:
		m.deallocate(r.statement)
	case commandComplete, portalSuspended:
		steps := m.runningSteps(r)
		if r.kind == query {
			m.completed++
		}
		m.portal = portal{}
		t.complete(string(bytes.TrimSuffix(body, []byte{0})), steps, r.kind == execute)
	case errorResponse:
		// A statement can fail after it has defined a custom setting, as when its commit does.
		m.changed = m.changed || !m.running.failed && slices.ContainsFunc(m.runningSteps(r), m.mayDefine)
		m.mayHaveEnded()
		m.running.failed, m.portal = true, portal{}
	case readyForQuery:
		m.completed = 0
		if body[0] == Idle {
			m.end(!m.running.failed && !m.running.inBlock)
		}
		m.running.inBlock = body[0] != Idle
	}
}

// runningSteps returns the steps of the statement that the server runs for a request.
func (m *memory) runningSteps(r request) []sqltext.Step {
	if r.kind != query {
		return m.portal.steps
	}
	byStatement := func(s sqltext.Step, i int) int { return s.Statement - i }
	from, _ := slices.BinarySearchFunc(r.steps, m.completed, byStatement)
	to, _ := slices.BinarySearchFunc(r.steps, m.completed+1, byStatement)
	return r.steps[from:to]
}

// boundSteps returns the steps of the portal that a Bind has made; nil: it has none.
func (m *memory) boundSteps(r request) (bound []sqltext.Step) {
	steps := m.unnamedSteps
	if !r.unnamed {
		steps = nil
		if s := m.journal.statements[r.runs]; s != nil {
			steps = s.steps
		}
	}
	for _, step := range steps {
		bound = append(bound, step.Bind(func(n int) ([]byte, bool) { return boundValue(r.values, n) }))
	}
	return bound
}

// complete takes the tag of a statement that has run, and its steps.
func (t *Tracker) complete(tag string, steps []sqltext.Step, executed bool) {
	m := &t.memory
	x := &m.running
	for _, step := range steps {
		t.take(step)
	}
	x.pipelined = x.pipelined || executed && len(x.pending) > 0
	switch {
	case tag == "BEGIN", tag == "START TRANSACTION":
		x.inBlock = true
	case tag == "COMMIT", tag == "DISCARD ALL", tag == "PREPARE TRANSACTION":
		m.end(true)
	case tag == "ROLLBACK" && !hasStep(steps, sqltext.RollsBackTo):
		m.end(false)
	case tag == "CALL":
		m.mayHaveEnded()
		x.ranOthers = true
	case len(steps) == 0, steps[0].Kind == sqltext.Executes:
		x.ranOthers = true
	}
}

// take carries out a step of a statement that has run.
func (t *Tracker) take(step sqltext.Step) {
	m := &t.memory
	x := &m.running
	switch step.Kind {
	case sqltext.Unknown:
		m.changed = true
	case sqltext.Executes:
		m.changed = m.changed || m.mayExecuteChange()
	case sqltext.Releases:
		m.changed = m.changed || m.holds
	case sqltext.Deallocates:
		m.deallocateNamed(step.Name)
	case sqltext.Sets:
		m.changed = m.changed || !t.repeats(step.Setting) || step.Partial && x.ranOthers // its other part may be local
		m.define(step)
		m.pend(step)
	case sqltext.ResetsAll:
		// It skips a setting that has its default just then, although that may be so only for the transaction.
		m.changed = m.changed || x.ranOthers
		m.pend(step)
	case sqltext.Saves:
		if m.changed = m.changed || len(x.savepoints) >= changesMax; len(x.pending) > 0 && !m.changed {
			x.savepoints = append(x.savepoints, savepoint{step.Name, len(x.pending)})
		}
	case sqltext.RollsBackTo:
		kept, i := 0, x.newest(step.Name)
		if i >= 0 {
			kept = x.savepoints[i].pending
		}
		x.pending, x.savepoints, x.failed = x.pending[:kept], x.savepoints[:i+1], false
	case sqltext.ReleasesSavepoint:
		x.savepoints = x.savepoints[:max(0, x.newest(step.Name))]
	}
}

// newest returns the index of the last savepoint of a name; -1: it is older than the list.
func (x *transaction) newest(name string) int {
	for i, s := range slices.Backward(x.savepoints) {
		if s.name == name {
			return i
		}
	}
	return -1
}

// repeats reports whether a setting means the same to the next server.
func (t *Tracker) repeats(s sqltext.Setting) bool {
	return (t.usage.Calls.UTF8 || sqltext.IsASCII(s.Command) && sqltext.IsASCII(s.Value)) && (!strings.Contains(s.Name, ".") || Moves(s.Name))
}

// mayDefine reports whether a step makes a custom setting that may not exist yet.
func (m *memory) mayDefine(step sqltext.Step) bool {
	return step.Kind == sqltext.Sets && Moves(step.Name) && !slices.Contains(m.committed.Defined, step.Name)
}

func (m *memory) define(step sqltext.Step) {
	c := &m.committed
	switch {
	case !m.mayDefine(step):
	case len(c.Defined) >= changesMax:
		m.changed = true
	default:
		c.Defined = append(c.Defined, step.Name)
	}
}

func (m *memory) pend(step sqltext.Step) {
	if m.changed = m.changed || len(m.running.pending) >= changesMax; !m.changed {
		m.running.pending = append(m.running.pending, step)
	}
}

// mayHaveEnded notes a statement that may have been a CALL. Outside a block a procedure can commit or roll back
// what the statements before it in a pipeline have done.
func (m *memory) mayHaveEnded() {
	x := &m.running
	m.changed = m.changed || x.pipelined && !x.inBlock && len(x.pending) > 0
}

// end ends the running transaction.
func (m *memory) end(committed bool) {
	for _, step := range m.running.pending {
		if m.changed = m.changed || len(m.committed.Settings) >= changesMax; committed && !m.changed {
			m.committed.add(step)
		}
	}
	m.running = transaction{}
}

// deallocateNamed takes a DEALLOCATE, which no rollback undoes. The empty name stands for all.
func (m *memory) deallocateNamed(name string) {
	if name != "" {
		key := nameDigest([]byte(name))
		m.journal.put(key, nil)
		m.deallocate(key)
		return
	}
	m.journal.statements, m.journal.bytes = nil, 0
	for key := range m.others {
		m.deallocate(key)
	}
}

// deallocate notes that a statement is gone, if the last reading has it.
func (m *memory) deallocate(key uint64) {
	if name, listed := m.others[key]; listed {
		m.committed.Deallocated = append(m.committed.Deallocated, name)
		delete(m.others, key)
	}
}
