package tracker

import (
	"bytes"
	"slices"
	"strings"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/prepared"
)

// A lost server cannot be asked for its session's state. So the gateway reads that ahead of time. The tracker
// follows what it can of the changes since (see Changes and Statements), and says whether there may be others.

const (
	// valuesMax bounds the Bind messages whose parameters may be names and values of settings.
	valuesMax = 32 << 10
	// newCallsMax is how many names a session may add to Usage.Calls before it is Crowded.
	newCallsMax = 4096
)

// memory is what the tracker knows for that.
type memory struct {
	changed bool // by a statement that cannot be repeated, since the last reading

	// As of that reading.
	read   learned
	holds  bool         // see Reading
	others []*statement // see Reading
	calls  int          // the length of Usage.Calls when it was last pruned

	// What the client has sent. The server may not have run it.
	names       int  // how many of Usage.Names have been looked at
	takesValues bool // a statement has steps that take parameters

	// What the server has answered.
	committed Changes
	running   transaction
	portal    portal
	completed int // statements of the query string that it works on
}

// learned sums up what a client knows of types. It only grows.
type learned struct {
	numbers   int
	told, all bool
}

func (t *Tracker) learned() learned {
	return learned{numbers: len(t.types.numbers), told: t.types.told, all: t.types.all}
}

// keeping is the part of classify for a session with Options.Keeps. A statement with unknown effects counts as soon as it is
// sent or bound, because it may have committed although no answer arrives.
func (t *Tracker) keeping(s *statement, text []byte, parsed bool) {
	s.steps = t.checkedSteps(text, preparedSteps(text, s.Types))
	unknown, executes := hasStep(s.steps, sqltext.Unknown), hasStep(s.steps, sqltext.Executes)
	s.mark(changesSession, unknown || executes && (s.Name != "" || t.mayExecuteChange()))
	s.mark(hasSteps, len(s.steps) > 0)
	s.mark(endsSession, namesLock(text))
	if unknown && s.analysis.Words().Prepares && sqltext.PreparesChange(s.Text) {
		t.hidden |= changesSession
	}
	t.memory.takesValues = t.memory.takesValues || parsed && slices.ContainsFunc(s.steps, sqltext.Step.TakesParameters)
}

// remember gives the request for a whole message what follow needs. s is the statement of the message; nil: it has none.
func (t *Tracker) remember(r *request, kind byte, s *statement, body []byte, cut bool) {
	m := &t.memory
	var steps []sqltext.Step
	switch {
	case kind == query:
		steps, r.steps = s.steps, s.steps
	case kind == parse:
		steps = s.steps
	case kind == bind && m.takesValues && !cut:
		if _, rest, _ := bytes.Cut(body, []byte{0}); len(rest) <= valuesMax {
			_, values, _ := bytes.Cut(rest, []byte{0})
			r.values = bytes.Clone(values)
		}
	}
	// Only the server can say whether a custom setting exists that the client names in another way.
	for _, name := range t.usage.Names[m.names:] {
		m.changed = m.changed || !slices.ContainsFunc(steps, func(s sqltext.Step) bool { return s.Kind == sqltext.Sets && s.Name == name })
	}
	m.names = len(t.usage.Names)
}

// preparedSteps returns the steps of a statement whose parameters have these types.
func preparedSteps(text []byte, types []uint32) []sqltext.Step {
	const inferred, textOID, unknownOID, varcharOID = 0, 25, 705, 1043
	steps := sqltext.Steps(text)
	converts := func(oid uint32) bool {
		return oid != inferred && oid != textOID && oid != unknownOID && oid != varcharOID
	}
	if slices.ContainsFunc(steps, sqltext.Step.TakesParameters) && slices.ContainsFunc(types, converts) {
		return []sqltext.Step{{Kind: sqltext.Unknown}}
	}
	return steps
}

func hasStep(steps []sqltext.Step, kind sqltext.StepKind) bool {
	return slices.ContainsFunc(steps, func(s sqltext.Step) bool { return s.Kind == kind })
}

// mayExecuteChange reports whether EXECUTE may find a statement that changes the session.
func (t *Tracker) mayExecuteChange() bool { return t.possible()&(changesSession|hasSteps) != 0 }

// Unread reports whether the session's state may differ from what the gateway has read last, or from that
// of a new session, in more than its Statements and Changes.
func (t *Tracker) Unread() bool {
	return t.options.Keeps && (t.memory.changed || t.memory.read != t.learned())
}

// Reading is what the tracker needs of a state that the gateway has read.
type Reading struct {
	Statements []Statement // of Parse messages
	Others     []string    // the names of the prepared statements that the gateway keeps itself
	Holds      bool        // the session has something that no other server can be given, such as a lock
	Changer    bool        // a statement of PREPARE may change the session; a DO can have made it unseen
}

// Read says that the gateway has read the state of the session, which is idle.
func (t *Tracker) Read(r Reading) {
	m := &t.memory
	listed := map[*statement]bool{}
	for _, one := range r.Statements {
		s := t.named(one.Name)
		switch {
		case s == nil || s.bySQL:
			s = t.adopt(one.Name, one.parseBody())
		case one.Text == Placeholder:
		case one.Text != s.Text: // the client has changed its encoding
			s.Text = one.Text
			fallthrough
		default:
			s.Types, s.traits = one.Types, s.traits&^hasLostTypes
		}
		listed[s] = true
		t.put(s)
	}
	m.others = nil
	for _, name := range r.Others {
		s := t.named(name)
		if s == nil || !s.bySQL && !listed[s] { // a routine or a DO block has prepared it
			s = &statement{bySQL: true}
		}
		s.Name, listed[s], m.others = name, true, append(m.others, s)
		t.put(s)
	}
	for name, s := range t.table.All() {
		if !listed[s] {
			t.table.Put(name, nil)
		}
	}
	if r.Changer {
		t.hidden |= changesSession
	}
	m.changed, m.read, m.holds, m.committed = false, t.learned(), r.Holds, Changes{}
}

// Crowded reports whether Usage.Calls has grown so much that the gateway should call Prune.
func (t *Tracker) Crowded() bool { return t.usage.Calls.Len() > t.memory.calls+newCallsMax }

// Prune removes from Usage.Calls the names by which the session cannot have called anything, because they are not
// among those of the database's routines and tables. It keeps those in Statements, which may run again when there is such a routine.
func (t *Tracker) Prune(routines *sqltext.Calls) {
	if s := t.table.Confirmed(prepared.Target{}); s != nil {
		s.analysis.EachCall(routines.Add)
	}
	for _, s := range t.table.All() {
		if !s.bySQL {
			s.analysis.EachCall(routines.Add)
		}
	}
	t.usage.Calls.Retain(routines)
	t.memory.calls = t.usage.Calls.Len()
}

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
	c.Settings, c.Defined = slices.Clone(c.Settings), slices.Clone(c.Defined)
	for _, s := range t.memory.others {
		if t.named(s.Name) != s {
			c.Deallocated = append(c.Deallocated, s.Name)
		}
	}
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
	name  prepared.Target
	steps []sqltext.Step
}

// follow takes a message of the server, and the request that it answers.
func (t *Tracker) follow(r *request, kind byte, body []byte) {
	m := &t.memory
	if kind == noticeResponse || kind == notification || kind == parameterStatus {
		return
	}
	if m.portal.steps != nil && r.kind != describe && (r.kind != execute || r.target != m.portal.name) {
		m.changed, m.portal = true, portal{} // FETCH could run it too
	}
	switch kind {
	case bindComplete:
		m.portal = portal{r.target, boundSteps(t.table.Confirmed(r.target), r.values)}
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
func (m *memory) runningSteps(r *request) []sqltext.Step {
	if r.kind != query {
		return m.portal.steps
	}
	byStatement := func(s sqltext.Step, i int) int { return s.Statement - i }
	from, _ := slices.BinarySearchFunc(r.steps, m.completed, byStatement)
	to, _ := slices.BinarySearchFunc(r.steps, m.completed+1, byStatement)
	return r.steps[from:to]
}

// boundSteps returns the steps of a portal; nil: it has none. The statement is nil if the table lacks it.
func boundSteps(s *statement, values []byte) (bound []sqltext.Step) {
	if s == nil {
		return nil
	}
	for _, step := range s.steps {
		bound = append(bound, step.Bind(func(n int) ([]byte, bool) { return boundValue(values, n) }))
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
		m.changed = m.changed || t.mayExecuteChange()
	case sqltext.Releases:
		m.changed = m.changed || m.holds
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
