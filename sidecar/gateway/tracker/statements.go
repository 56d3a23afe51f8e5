package tracker

import (
	"bytes"

	"quorate/replication/sqltext"
)

// A prepared statement is judged again whenever it runs, because the session's region may have ceased to lead, or a view may have
// been replaced. So the tracker of a session with a Screen keeps what each one uses.

// preparedUsesMax bounds the prepared statements that are told apart.
const preparedUsesMax = 4096

// knownStatements is what the tracker knows for the Screen.
type knownStatements struct {
	screen   Screen // nil: only the choice is followed
	prepared map[sqltext.Name]preparedUse
	choice   levelChoice
	words    watchWords // of the last statement; they spare most statements a second reading
}

// preparedUse is what a prepared statement does when it runs.
type preparedUse struct {
	choice     choiceStep
	references []sqltext.Work
	refused    bool // the Screen had an objection when it was prepared
}

// sent takes a whole message of the client. setting is Options.Watched.
func (s *knownStatements) sent(kind byte, body []byte, setting string) {
	first, rest, _ := bytes.Cut(body, []byte{0})
	second, _, _ := bytes.Cut(rest, []byte{0})
	switch kind {
	case query:
		s.choice.take(s.words.choiceIn(first, setting))
		s.prepareBySQL(first)
	case parse:
		s.prepare(sqltext.PreparedOf(string(first)), second, s.words.choiceIn(second, setting), len(first) > 0)
		s.prepareBySQL(second)
	case bind:
		s.choice.take(s.prepared[sqltext.PreparedOf(string(second))].choice)
	case closeObject:
		if name, statement := bytes.CutPrefix(first, []byte("S")); statement {
			delete(s.prepared, sqltext.PreparedOf(string(name)))
		}
	}
}

func (s *knownStatements) prepareBySQL(text []byte) {
	if s.words.prepares && s.screen != nil {
		sqltext.EachPrepare(string(text), func(name sqltext.Name) { s.prepare(name, text, keepsChoice, true) })
	}
}

// prepare takes a statement. lasts says that it may be kept for long.
func (s *knownStatements) prepare(name sqltext.Name, text []byte, choice choiceStep, lasts bool) {
	if s.screen == nil && choice == keepsChoice {
		delete(s.prepared, name)
		return
	}
	p := preparedUse{choice: choice, references: s.referencesIn(text, lasts)}
	p.refused = lasts && len(p.references) > 0 && s.screen.Judge(p.references) != nil
	delete(s.prepared, name)
	if len(s.prepared) < preparedUsesMax || s.makeRoom() {
		s.prepared[name] = p
	}
}

// makeRoom forgets a statement that is not refused, and reports whether there was one.
func (s *knownStatements) makeRoom() bool {
	for name, p := range s.prepared {
		if !p.refused {
			delete(s.prepared, name)
			return true
		}
	}
	return false
}
