package sqltext

import (
	"iter"
	"slices"
	"strings"
)

// depthMax bounds how deep string constants are read within string constants. So each byte of a text is read a bounded number of times.
const depthMax = 8

// certainty says how sure it is that a piece runs when its text does.
type certainty uint8

const (
	inert    certainty = iota // a string constant that nothing is known to run
	inner                     // a string constant within one that may run; the quotes of assembled SQL may pair otherwise
	possible                  // it stands beside something that runs a computed string
	planned                   // it counts as a part of a query that runs, whose other parts are not known
	certain
)

// piece is a text, or a string constant in it that is read as SQL.
type piece struct {
	text      string
	tokens    tokens
	depth     int
	language  string // of a routine or a DO block; empty: the piece is plain SQL
	certainty certainty

	procedural bool // EXECUTE runs a string in it
	dynamic    bool // it may be a part of what EXECUTE runs
	appended   bool // it is appended to a part that ends no statement
	begins     bool // the text shows that it may be the beginning of a command
	unreadable bool // it has Unicode escapes, or lies too deep to have tokens
}

// ofClient reports whether the piece is a client's text itself.
func (p piece) ofClient() bool { return p.depth == 0 && p.language == "" }

// quotedOnly reports whether the piece is a string constant that neither DO nor EXECUTE runs.
func (p piece) quotedOnly() bool { return p.depth > 0 && !p.procedural && !p.dynamic }

// isForeign reports whether a language has quotes and comments that are not known here.
func isForeign(language string) bool {
	return language != "" && language != "sql" && language != "plpgsql"
}

// walk is the one descent into DO blocks and strings. It visits a piece, and then each string constant in it that is wanted,
// in the same way. wants sees a piece before it has tokens.
func (p piece) walk(wants func(piece) bool, visit func(piece)) {
	visit(p)
	ts := p.tokens
	if !slices.ContainsFunc(ts, func(t token) bool { return t.kind == literal }) {
		return
	}
	r := p.runners()
	for s := range p.parts() {
		executed := s.executed()
		for i, t := range s {
			if t.kind != literal {
				continue
			}
			if n := r.piece(p, s, i, executed); wants(n) {
				if n.depth <= depthMax {
					n.tokens = lex(n.text, false)
				}
				n.walk(wants, visit)
			}
		}
	}
}

// parts yields the statements of a piece, or the clauses of PL/pgSQL, and whether each declares a variable.
func (p piece) parts() iter.Seq2[tokens, bool] {
	return p.tokens.split(p.inPLpgSQL())
}

// inPLpgSQL is also true of a DO block in a foreign language, which is read as well as it can be.
func (p piece) inPLpgSQL() bool { return p.procedural && p.language != "sql" }

// runners is what may run the string constants of a piece.
type runners struct {
	variables map[string]bool // the words after EXECUTE; nil: the piece has no EXECUTE that runs a string
	queries   map[int]bool    // the constants that a built-in function runs, by their offsets
	assembles bool            // such a function runs a computed string
	ended     bool            // the last constant so far has ended a statement
}

func (p piece) runners() (r runners) {
	for i, t := range p.tokens {
		if p.procedural && t.is("execute") {
			r.variables = with(r.variables, p.tokens.at(i+1).text)
		} else if c, called := p.tokens.callAt(i); called {
			query, runs := c.query()
			if _, constant := query.constant(); constant {
				r.queries = with(r.queries, query[0].start)
			} else if runs {
				r.assembles = true
			}
		}
	}
	return r
}

// with adds a key to a set, which may be nil.
func with[Key comparable](set map[Key]bool, key Key) map[Key]bool {
	if set == nil {
		set = map[Key]bool{}
	}
	set[key] = true
	return set
}

// piece returns the string constant at an index of a part of p. executed is the expression that this part runs.
func (r *runners) piece(p piece, s tokens, i int, executed tokens) piece {
	t, executes := s[i], r.variables != nil
	n := piece{text: t.text, depth: p.depth + 1, language: s.blockLanguage(i), begins: r.beginsCommand(s, i)}
	n.procedural, n.dynamic = n.language != "", executes && n.language == ""
	n.appended = s.at(i-1).is("|") && !strings.HasSuffix(strings.TrimSpace(s.at(i-3).text), ";")
	switch _, constant := executed.constant(); {
	case n.language == "plpgsql", executes && p.language == "plpgsql" && constant && executed[0] == t:
		n.certainty = certain
	case n.procedural, r.queries[t.start], executes && p.inPLpgSQL() && !s[0].isAny("raise", "if", "elsif", "when", "while"):
		n.certainty = planned
	case executes || r.assembles:
		n.certainty = possible
	case p.depth > 0 || isForeign(p.language):
		n.certainty = inner
	}
	n.unreadable = n.depth > depthMax || t.escaped && n.certainty >= possible
	if n.certainty = min(n.certainty, p.certainty); s[0].isAny("create", "alter") { // a definition runs later, if at all
		n.certainty = min(n.certainty, possible)
	}
	if rest := strings.TrimSpace(t.text); rest != "" {
		_, rest, r.ended = strings.CutLast(rest, ";")
		rest = strings.TrimSpace(rest)
		r.ended = r.ended && (rest == "" || rest[0] == '%')
	}
	return n
}

// blockLanguage returns the language of the DO block whose body is at an index; empty: the constant there is no such body.
func (ts tokens) blockLanguage(i int) string {
	switch {
	case ts.at(i-3).is("do") && ts[i-2].is("language"):
		return Lower(ts[i-1].text)
	case !ts.at(i - 1).is("do"):
		return ""
	case ts.at(i+1).is("language") && ts.at(i+2).text != "":
		return Lower(ts[i+2].text)
	}
	return "plpgsql"
}

// beginsCommand reports whether the string constant at an index may be run as the beginning of a command: it follows EXECUTE,
// is assigned to a variable that does, or is added to a piece that has ended a statement. Where a command begins in any other
// way, runsUnknown is true.
func (r *runners) beginsCommand(s tokens, i int) bool {
	for i--; s.at(i).wrapsCommand(); i-- {
	}
	if s.at(i).is("=") { // as in q text :=
		return slices.ContainsFunc(s[max(0, i-3):i], func(t token) bool { return t.identifier() && r.variables[t.text] })
	}
	return s.at(i).is("execute") || s.at(i).isAny("|", ",") && r.ended
}

// wrapsCommand reports whether a token may stand before the constant with which the value of an expression begins.
func (t token) wrapsCommand() bool { return t.isAny("(", "format", "concat", "pg_catalog", ".") }
