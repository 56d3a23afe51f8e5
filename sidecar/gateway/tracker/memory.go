package tracker

import (
	"bytes"

	"quorate/replication/sqltext"
)

// A lost server cannot be asked for its session's state. So the gateway reads that ahead of time, and the
// tracker says whether anything since may have changed it.

// changersMax bounds the names of prepared statements that may change the session.
const changersMax = 256

// memory is what the tracker knows for that.
type memory struct {
	journal  journal
	prepares bool    // the client may have run PREPARE
	changed  bool    // by a statement, since the last reading
	read     learned // as of that reading

	changers   map[uint64]bool // named statements that may change the session; it only grows
	anyChanger bool            // a statement of PREPARE may
	unnamed    bool            // the last unnamed statement may,
	hadUnnamed bool            // or an earlier one
}

// learned sums up what only grows in a session.
type learned struct {
	names, numbers int
	told, all      bool
}

func (t *Tracker) learned() learned {
	return learned{names: len(t.usage.Names), numbers: len(t.types.numbers), told: t.types.told, all: t.types.all}
}

// remember takes a whole message of the client.
func (t *Tracker) remember(kind byte, body []byte) {
	m := &t.memory
	switch kind {
	case query:
		text, _, _ := bytes.Cut(body, []byte{0})
		m.changed = m.changes(text) || m.changed
	case parse:
		name, rest, _ := bytes.Cut(body, []byte{0})
		text, _, _ := bytes.Cut(rest, []byte{0})
		m.prepare(name, m.changes(text) || len(name) > 0 && hasWord(text, "execute"))
	case bind:
		_, name, _ := bytes.Cut(body, []byte{0})
		if key := nameDigest(name); key != 0 {
			ofPrepare := m.anyChanger && m.journal.statements[key] == nil // a Bind can run those too
			m.changed = m.changed || m.changers[key] || len(m.changers) >= changersMax || ofPrepare
		} else {
			earlier := !t.usage.setters.sameBatch && t.unnamed.exists != t.unnamed.number // the last Parse may have been skipped
			m.changed = m.changed || m.unnamed || m.hadUnnamed && earlier
		}
	case closeObject: // it can remove a statement of PREPARE too
		key := nameDigest(body[min(1, len(body)):])
		m.changed = m.changed || m.prepares && key != 0 && body[0] == 'S' && m.journal.statements[key] == nil
	case functionCall: // those of large objects are the usual ones, and the rest cannot be told from them
		m.changed = true
	}
}

// changes reports whether a text may change the session when it runs.
func (m *memory) changes(text []byte) bool {
	if !sqltext.MayChangeSession(text) {
		return (m.anyChanger || len(m.changers) > 0) && hasWord(text, "execute")
	}
	if hasWord(text, "prepare") {
		m.prepares, m.anyChanger = true, m.anyChanger || sqltext.PreparesChange(string(text))
	}
	return true
}

func (m *memory) prepare(name []byte, changes bool) {
	switch {
	case len(name) == 0:
		m.unnamed, m.hadUnnamed = changes, m.hadUnnamed || changes
	case !changes || len(m.changers) >= changersMax:
	case m.changers == nil:
		m.changers = map[uint64]bool{nameDigest(name): true}
	default:
		m.changers[nameDigest(name)] = true
	}
}

// hasWord takes a word in lower case.
func hasWord(text []byte, word string) (found bool) {
	sqltext.EachWord(text, func(w []byte, _ int) { found = found || len(w) == len(word) && bytes.EqualFold(w, []byte(word)) })
	return found
}

// Unread reports whether the session's state may differ from what the gateway has read last, or from that
// of a new session, in more than its Statements.
func (t *Tracker) Unread() bool {
	return t.options.Keeps && (t.memory.changed || t.memory.read != t.learned())
}

// Read says that the gateway has read the state of the session, which is idle and has these statements.
func (t *Tracker) Read(statements []Statement) {
	m := &t.memory
	m.changed, m.read = false, t.learned()
	m.journal.correct(statements)
}
