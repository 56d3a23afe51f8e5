package tracker

import (
	"bytes"
	"slices"

	"quorate/replication/sqltext"
)

// A lost server cannot be asked for its session's state. So the gateway reads that ahead of time. The tracker
// follows what it can of the changes since (changes.go, journal.go), and says whether there may be others.

const (
	// changersMax bounds the names of prepared statements that may change the session.
	changersMax = 256
	// valuesMax bounds the Bind messages whose parameters may be names and values of settings.
	valuesMax = 32 << 10
	// newCallsMax is how many names a session may add to Usage.Calls before it is Crowded.
	newCallsMax = 4096
)

// memory is what the tracker knows for that.
type memory struct {
	journal journal
	changed bool // by a statement that cannot be repeated, since the last reading

	// As of that reading.
	read   learned
	holds  bool              // see Reading
	others map[uint64]string // by their digests
	calls  int               // the length of Usage.Calls when it was last pruned

	// What the client has sent. The server may not have run it.
	names       int             // how many of Usage.Names have been looked at
	changers    map[uint64]bool // named statements that may change the session in unknown ways
	anyChanger  bool            // a statement of PREPARE may change it
	unnamed     bool            // the last unnamed statement is like changers,
	hadUnnamed  bool            // or an earlier one
	repeats     bool            // a named statement has steps that are known
	takesValues bool            // a statement has steps that take parameters

	// What the server has answered.
	committed    Changes
	running      transaction
	unnamedSteps []sqltext.Step
	portal       portal
	completed    int // statements of the query string that it works on
}

// learned sums up what a client knows of types. It only grows.
type learned struct {
	numbers   int
	told, all bool
}

func (t *Tracker) learned() learned {
	return learned{numbers: len(t.types.numbers), told: t.types.told, all: t.types.all}
}

// remember takes a whole message of the client, and returns what follow needs of it. A statement with
// unknown effects counts at once, because it may have committed although no answer arrives.
func (t *Tracker) remember(kind byte, body []byte, cut bool) (r effects) {
	m := &t.memory
	first, rest, _ := bytes.Cut(body, []byte{0})
	switch kind {
	case query:
		r.steps = t.checkedSteps(first, sqltext.Steps(first))
		m.changed = m.changes(first, r.steps) || m.changed
	case parse:
		text, types, _ := bytes.Cut(rest, []byte{0})
		r.steps = t.checkedSteps(text, preparedSteps(text, typeList(types)))
		m.prepare(nameDigest(first), text, r.steps)
		if len(first) > 0 && !m.journal.full {
			r.parsed = parsed(body)
			r.parsed.steps = r.steps
		}
	case bind:
		r.portal, r.runs = nameDigest(first), nameDigest(rest)
		if m.takesValues && !cut && len(rest) <= valuesMax {
			_, values, _ := bytes.Cut(rest, []byte{0})
			r.values = bytes.Clone(values)
		}
		m.changed = m.changed || t.mayBindChanger(r.runs)
	case execute:
		r.portal = nameDigest(first)
	case functionCall: // those of large objects are the usual ones, and the rest cannot be told from them
		m.changed = true
	}
	// Only the server can say whether a custom setting exists that the client names in another way.
	for _, name := range t.usage.Names[m.names:] {
		m.changed = m.changed || !slices.ContainsFunc(r.steps, func(s sqltext.Step) bool { return s.Kind == sqltext.Sets && s.Name == name })
	}
	m.names = len(t.usage.Names)
	return r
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

// changes reports whether a text with these steps may change the session in unknown ways.
func (m *memory) changes(text []byte, steps []sqltext.Step) bool {
	if !hasStep(steps, sqltext.Unknown) {
		return m.mayExecuteChange() && hasStep(steps, sqltext.Executes)
	}
	m.anyChanger = m.anyChanger || hasWord(text, "prepare") && sqltext.PreparesChange(string(text))
	return true
}

// mayExecuteChange reports whether EXECUTE may find a statement that changes the session.
func (m *memory) mayExecuteChange() bool { return m.anyChanger || m.repeats || len(m.changers) > 0 }

// prepare takes a statement that the client prepares, under the digest of its name.
func (m *memory) prepare(key uint64, text []byte, steps []sqltext.Step) {
	changes := m.changes(text, steps) || key != 0 && hasStep(steps, sqltext.Executes)
	m.takesValues = m.takesValues || slices.ContainsFunc(steps, sqltext.Step.TakesParameters)
	switch {
	case key == 0:
		m.unnamed, m.hadUnnamed = changes, m.hadUnnamed || changes
	case !changes:
		m.repeats = m.repeats || len(steps) > 0
	case len(m.changers) >= changersMax:
	case m.changers == nil:
		m.changers = map[uint64]bool{key: true}
	default:
		m.changers[key] = true
	}
}

// mayBindChanger reports whether the statement of a Bind may change the session in unknown ways.
func (t *Tracker) mayBindChanger(key uint64) bool {
	m := &t.memory
	if key == 0 {
		earlier := !t.usage.setters.sameBatch && t.unnamed.exists != t.unnamed.number // the last Parse may have been skipped
		return m.unnamed || m.hadUnnamed && earlier
	}
	ofPrepare := m.anyChanger && m.journal.statements[key] == nil // a Bind can run those too
	return m.changers[key] || len(m.changers) >= changersMax || ofPrepare
}

// hasWord takes a word in lower case.
func hasWord(text []byte, word string) (found bool) {
	sqltext.EachWord(text, func(w []byte, _ int) { found = found || len(w) == len(word) && bytes.EqualFold(w, []byte(word)) })
	return found
}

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
	m.changed, m.read, m.holds, m.committed = false, t.learned(), r.Holds, Changes{}
	m.others, m.changers, m.anyChanger = map[uint64]string{}, nil, m.anyChanger || r.Changer
	for _, name := range r.Others {
		m.others[nameDigest([]byte(name))] = name
	}
	m.journal.correct(r.Statements)
	for key, s := range m.journal.statements {
		m.prepare(key, []byte(s.Text), s.steps)
	}
}

// Crowded reports whether Usage.Calls has grown so much that the gateway should call Prune.
func (t *Tracker) Crowded() bool { return t.usage.Calls.Len() > t.memory.calls+newCallsMax }

// Prune removes from Usage.Calls the names by which the session cannot have called anything, because they are not
// among those of the database's routines and tables. It keeps those in Statements, which may run again when there is such a routine.
func (t *Tracker) Prune(routines *sqltext.Calls) {
	sqltext.EachCall(t.textOf(0), routines.Add)
	for _, s := range t.memory.journal.statements {
		sqltext.EachCall(s.Text, routines.Add)
	}
	t.usage.Calls.Retain(routines)
	t.memory.calls = t.usage.Calls.Len()
}
