package sqltext

import (
	"cmp"
	"slices"
	"strings"
)

// Action says what a statement does with a relation or a routine. The writes have the bits of pg_trigger.tgtype.
type Action uint8

// The bits.
const (
	// Selects: a query reads the relation.
	Selects Action = 1 << iota
	// Locks: it has FOR UPDATE or a similar clause for the relation.
	Locks
	Inserts
	Deletes
	Updates
	Truncates
	// Scans: a write looks for its rows in the relation.
	Scans
	// Runs: the name is that of a routine.
	Runs
)

// Use is a name in a statement. Waits take all uses. A refusal for what the statement does takes the uses that are not Doubtful, and
// a follower's refusal takes the Planned ones. The relations of PostgreSQL and Quorate are left out.
type Use struct {
	Schema, Name Name // by NameOf; Schema is 0 if the name stands alone
	How          Action
	Doubtful     bool // the statement may do less
	Optional     bool // the name may be that of no object

	// Planned says that a query certainly reads or calls the name if the server gets that far. Such a use is Doubtful in a plain
	// EXPLAIN, and in a piece of assembled SQL.
	Planned bool
	// Dumps says that COPY … TO or the cursor of pg_dump reads the relation.
	Dumps bool
	// Xmin says that the query takes a column xmin from the relation, and not an alias, a variable or an argument of that name.
	// It is the system column unless the relation is a view, which has none.
	Xmin bool
}

// Isolation is the level of a transaction.
type Isolation uint8

// The levels. The zero value is none of them.
const (
	ReadCommitted Isolation = iota + 1
	RepeatableRead
	Serializable
)

// IsolationNamed returns the level that a text names, in any case; 0: none.
func IsolationNamed(text string) Isolation {
	switch word, _, _ := strings.Cut(Lower(text), " "); word {
	case "read":
		return ReadCommitted
	case "repeatable":
		return RepeatableRead
	case "serializable":
		return Serializable
	}
	return 0
}

// Work is what one statement may read, write and call, and what it does to the settings on which that depends.
type Work struct {
	Uses   []Use
	Opaque bool // it may run SQL that the text does not show

	Notifies bool // it certainly has NOTIFY or a call of pg_notify
	Listens  bool // it certainly has LISTEN or UNLISTEN

	Executes, Prepares Name // by PreparedOf; 0: none. The rest of a PREPARE is that of the prepared statement.
	Deallocates        Name // likewise
	DeallocatesAll     bool

	Snapshot     bool      // it needs one
	Begins, Ends bool      // a transaction block; both: AND CHAIN
	Undoes       bool      // it is a ROLLBACK TO
	Isolation    Isolation // that it gives its transaction

	SetsPath      bool // it may change what a name without its schema stands for
	MakesView     bool // it creates a temporary view, which may hide a table and read others
	SetsIsolation bool // it may change default_transaction_isolation
	Resets        bool // it may undo these
}

// Works returns those of a client's text, in their order. backslashes says that standard_conforming_strings is off.
func Works(text string, backslashes bool) (all []Work) {
	atomic := false // within the body of a routine that is being created
	for _, s := range lex(text, backslashes).statements() {
		if atomic {
			atomic = !s[0].is("end")
			continue
		}
		atomic = s[0].is("create") && s.has("atomic") && s.has("begin") && !s[len(s)-1].is("end")
		var w Work
		w.control(s)
		w.read(s, false, 0)
		all = append(all, w)
	}
	return all
}

// RoutineWork returns what the whole body of a routine may do.
func RoutineWork(language, body string) (w Work) {
	w.readBody(language, body, 0)
	return w
}

func (ts tokens) has(word string) bool {
	return slices.ContainsFunc(ts, func(t token) bool { return t.is(word) })
}

// control finds what a client's statement does to its transaction.
func (w *Work) control(s tokens) {
	switch first := s[0]; {
	case first.isAny("begin", "start"):
		w.Begins, w.Isolation = true, s.isolation()
	case first.isAny("rollback", "abort") && s.has("to"):
		w.Undoes = true
	case first.isAny("commit", "end", "rollback", "abort"):
		w.Ends, w.Begins = true, s.has("chain") && !s.has("no")
	case first.is("set") && !s.has("characteristics") && (s.has("transaction") || s.has("transaction_isolation")):
		w.Isolation = s.isolation()
	case first.is("prepare") && s.has("as"):
		w.Prepares, w.Snapshot = PreparedOf(s[1].text), true
	case first.isAny("deallocate", "discard"):
		last := s[len(s)-1]
		if w.Snapshot, w.DeallocatesAll = true, last.is("all"); first.is("deallocate") {
			w.Deallocates = PreparedOf(last.text)
		}
	default:
		w.Snapshot = !first.isAny("set", "reset", "show", "savepoint", "release", "lock", "listen", "unlisten", "notify", "fetch", "move", "checkpoint")
	}
}

// isolation returns the level that a statement names.
func (ts tokens) isolation() Isolation {
	for i := range ts {
		if ts[i].is("level") || ts.at(i-1).is("transaction_isolation") {
			return IsolationNamed(ts.at(i + 1).text)
		}
	}
	return 0
}

func (w *Work) readBody(language, body string, depth int) {
	if depth > nestingMax || language != "sql" && language != "plpgsql" {
		w.Opaque = true
		return
	}
	ts := lex(body, false)
	parts := ts.statements()
	if language == "plpgsql" {
		parts = ts.clauses()
	}
	for _, s := range parts {
		if len(s) > 0 {
			w.read(s, language == "plpgsql", depth+1)
		}
	}
}

// read takes a statement, or a clause of PL/pgSQL.
func (w *Work) read(s tokens, procedural bool, depth int) {
	var r references
	r.commands(s, procedural)
	w.Notifies, w.Listens = w.Notifies || slices.Contains(r, Reference{Kind: Notifies}), w.Listens || slices.Contains(r, Reference{Kind: Listens})
	w.Opaque = w.Opaque || slices.ContainsFunc(s, func(t token) bool { return t.escaped && t.kind == quoted })
	if s.makesTemporary() {
		w.SetsPath, w.MakesView = true, w.MakesView || s.has("view")
	}
	from := len(w.Uses)
	doubtful := s[0].is("explain") && !s.has("analyze") && !s.has("analyse")
	switch first := s[0]; {
	case first.isAny("set", "reset", "discard"):
		w.setting(s)
		return
	case first.is("do"):
		w.block(s, depth)
		return
	case first.is("prepare") && depth > 0: // the statement outlasts the routine
		w.Opaque = true
	case first.is("prepare"):
		s = s.afterAs()
	case first.is("create") && (s[:min(len(s), 4)].has("table") || s.at(1).is("materialized")):
		s, doubtful = s.afterAs(), true
	case first.is("refresh") && s.at(1).is("materialized"): // the query may read other shards through views and routines
		w.Opaque = true
	case first.is("alter") && s.at(1).is("table"):
		s, doubtful = s.columnValues(), true
	case procedural && s.has("=") && !first.isAny("create", "alter"): // a variable may have the name of a command
	case first.isAny("create", "alter", "drop", "grant", "revoke", "comment", "security", "lock", "fetch", "move", "analyze", "vacuum", "reindex", "cluster", "import"):
		return
	}
	w.executed(s, procedural, depth)
	w.relations(s)
	w.calls(s)
	for i := from; i < len(w.Uses) && doubtful; i++ {
		w.Uses[i].Doubtful = true
	}
}

func (ts tokens) makesTemporary() bool {
	for i, t := range ts {
		if t.isAny("temp", "temporary") && ts.at(i-1).isAny("create", "into", "local", "global", "replace") || t.is("pg_temp") && ts[0].is("create") {
			return true
		}
	}
	return false
}

// afterAs returns the query of a PREPARE or a CREATE TABLE; nil: it has none.
func (ts tokens) afterAs() tokens {
	for i := 0; i < len(ts); i++ {
		if ts[i].is("(") {
			i = ts.closing(i)
		} else if ts[i].is("as") {
			return ts[i+1:]
		}
	}
	return nil
}

// columnValues returns the part of an ALTER TABLE that may compute the values of a column; nil: it has none.
func (ts tokens) columnValues() tokens {
	for i, t := range ts {
		if t.is("default") && !ts.at(i-1).is("set") || t.is("using") && ts[:i].has("type") {
			return ts[i+1:]
		}
	}
	return nil
}

// setting takes a SET, a RESET or a DISCARD.
func (w *Work) setting(s tokens) {
	if !s[0].is("set") {
		w.Resets = true
		return
	}
	for _, t := range s[1:min(len(s), 4)] {
		w.sets(t.text)
	}
}

// sets takes the name of a setting, or a word that stands for one.
func (w *Work) sets(name string) {
	switch Lower(name) {
	case "search_path", "schema", "role", "authorization", "session_authorization":
		w.SetsPath = true
	case "default_transaction_isolation", "characteristics":
		w.SetsIsolation = true
	}
}

// block takes a DO.
func (w *Work) block(s tokens, depth int) {
	language, body := "plpgsql", ""
	for i, t := range s {
		if s.at(i - 1).is("language") {
			language = Lower(t.text)
		} else if t.kind == literal {
			body, w.Opaque = t.text, w.Opaque || t.escaped
		}
	}
	w.readBody(language, body, depth)
}

// executed finds what EXECUTE runs.
func (w *Work) executed(s tokens, procedural bool, depth int) {
	at := slices.IndexFunc(s, func(t token) bool { return t.is("execute") })
	switch {
	case at < 0 || s.at(at-1).is("."):
	case procedural:
		if text, constant := s.executed().constant(); constant {
			w.readBody("sql", text, depth)
		} else {
			w.Opaque = true
		}
	case at > 0 && !s[0].is("explain"):
	case depth > 0:
		w.Opaque = true
	default:
		w.Executes = PreparedOf(s.at(at + 1).text)
	}
}

func (w *Work) use(r relation, u Use) {
	if r.schema == "pg_temp" {
		r.schema, u.Doubtful = "", true
	}
	if r.ofUser() || u.How == Runs && r.schema == "" {
		if u.Name = NameOf(r.name); r.schema != "" {
			u.Schema = NameOf(r.schema)
		}
		w.Uses = append(w.Uses, u)
	}
}

// relations finds those that a statement reads and writes.
func (w *Work) relations(s tokens) {
	switch first := s.at(0); {
	case first.is("copy") && s.at(1).identifier():
		how := Selects
		if s.has("from") {
			how = Inserts
		}
		w.target(s, 1, how)
		return
	case first.is("truncate"):
		for i := range s {
			if s[i].isAny("truncate", ",") {
				w.target(s, i+1, Truncates)
			}
		}
		return
	}
	for i, t := range s {
		switch next := s.at(i + 1); {
		case t.is("insert") && next.is("into") && s.has("conflict"):
			w.target(s, i+2, s[i:].writes())
		case t.is("insert") && next.is("into"):
			w.target(s, i+2, Inserts)
		case t.is("merge") && next.is("into"):
			w.target(s, i+2, s[i:].writes()|Scans)
		case t.is("delete") && next.is("from"):
			w.target(s, i+2, Deletes|Scans)
		case !t.is("update") || next.is("set") || s.at(i-1).isAny("for", "key", "."):
		case s.has("default"): // which counts as a part of an insert
			w.target(s, i+1, Inserts|Updates|Scans)
		default:
			w.target(s, i+1, Updates|Scans)
		}
	}
	queries, xminOf := s.queries()
	for _, q := range queries {
		for _, one := range q.relations {
			how := Selects
			if q.locksAll() || slices.Contains(q.lockedOf, cmp.Or(one.alias, one.name)) {
				how |= Locks
			}
			xmin := q.xmin && !q.otherXmin || xminOf[one.alias] || xminOf[one.name]
			w.use(one, Use{How: how, Planned: true, Dumps: s.at(1).is("_pg_dump_cursor"), Xmin: xmin})
		}
		for _, one := range q.hidden {
			w.use(one, Use{How: Selects, Doubtful: true, Optional: true})
		}
	}
}

// writes returns those that a MERGE or an upsert names.
func (ts tokens) writes() (all Action) {
	for word, one := range map[string]Action{"insert": Inserts, "default": Inserts, "update": Updates, "delete": Deletes} {
		if ts.has(word) {
			all |= one
		}
	}
	return all
}

func (q *query) locksAll() bool {
	return q.locks || q.within != nil && (q.within.locksAll() || slices.Contains(q.within.lockedOf, q.alias))
}

// target takes the relation of a command, whose name begins at an index.
func (w *Work) target(s tokens, i int, how Action) {
	for s.at(i).isAny("table", "only", "binary", "(") {
		i++
	}
	if s.at(i).identifier() {
		r, _ := s.relationAt(i)
		w.SetsPath = w.SetsPath || r.name == "pg_settings"
		w.use(r, Use{How: how, Planned: how == Selects, Dumps: how == Selects})
	}
}

// calls finds the routines that a statement calls.
func (w *Work) calls(s tokens) {
	for i, t := range s {
		if !t.identifier() || !s.at(i+1).is("(") {
			continue
		}
		r, first := relation{name: t.text}, i
		if s.at(i - 1).is(".") {
			r.schema, first = s.at(i-2).text, i-2
		}
		switch {
		case t.text == "set_config":
			name, constant := s[i+2:].argument(0).constant()
			w.SetsPath = w.SetsPath || !constant
			w.sets(name)
		case runsArgument(t.text), strings.Contains(t.text, "_to_xml"), strings.HasPrefix(t.text, "crosstab"), t.text == "connectby":
			w.Opaque = true
		case s.at(first-1).isAny("into", "copy", "execute", "tablesample"):
		case t.isAny("if", "elsif", "elseif", "while", "perform", "assert", "query"): // no keywords of SQL
		default:
			w.use(r, Use{How: Runs, Planned: true, Optional: s.mayBeNoCall(first, i+1)})
		}
	}
}

// mayBeNoCall reports whether the name at an index may be an alias, a type or a WITH query, which can stand before a parenthesis too.
func (ts tokens) mayBeNoCall(name, open int) bool {
	before := ts.at(name - 1)
	if before.isAny("as", ")", ":", "with", "recursive", "open", "cursor") {
		return true
	}
	if !before.is(",") || !ts.has("with") {
		return false
	}
	end := ts.closing(open)
	return ts.at(end+1).is("as") && ts.at(end+2).isAny("(", "not", "materialized")
}
