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
// a follower's refusal takes the Planned ones. The schemas of PostgreSQL and Quorate are left out.
type Use struct {
	Schema, Name Name // by NameOf; Schema is 0 if the name stands alone
	How          Action
	Doubtful     bool // the statement may do less
	Optional     bool // the name may be that of no object

	// Planned says that a query certainly reads or calls the name if the server gets that far. Such a use is Doubtful in a plain
	// EXPLAIN, in CREATE TABLE AS, and in a piece of assembled SQL.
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

// worksOf returns a Work for each statement of a client's text.
func worksOf(p piece) (all []Work) {
	atomic := false // within the body of a routine that is being created
	for s := range p.parts() {
		if atomic {
			atomic = !s[0].is("end")
			continue
		}
		atomic = s[0].is("create") && s.has("atomic") && s.has("begin") && !s[len(s)-1].is("end")
		p.tokens = s
		w := workOf(p)
		w.control(s)
		all = append(all, w)
	}
	return all
}

// workOf returns what a piece may do, with the strings that it runs.
func workOf(p piece) (w Work) {
	p.walk(func(p piece) bool {
		return p.certainty == certain || p.certainty == planned && (w.Opaque || p.procedural)
	}, w.read)
	w.SetsIsolation = w.SetsIsolation || w.Opaque
	return w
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

// read takes a piece. Of a piece that is not certain, only what a follower refuses counts, because the work is opaque then.
func (w *Work) read(p piece) {
	if w.Opaque = w.Opaque || p.unreadable || isForeign(p.language); p.certainty < planned {
		return
	}
	r := workReader{Work: w, piece: p, hidesXmin: p.procedural && p.tokens.has("use_variable")}
	if p.certainty < certain {
		r.Work = &Work{}
	}
	for s, declares := range p.parts() {
		if !declares && s[0].isAny("notify", "listen", "unlisten") && !s.at(1).isAny(":", "=", ".", "(", "[", "|") { // otherwise it is a variable
			w.Notifies, w.Listens = w.Notifies || s[0].is("notify"), w.Listens || !s[0].is("notify")
		}
		r.statement(s)
	}
	if p.certainty == certain {
		return
	}
	w.Notifies = w.Notifies || r.Notifies
	for _, u := range r.Uses {
		// An xmin that a function puts into XML goes back to no server.
		if u.Doubtful, u.Optional, u.Xmin = true, true, u.Xmin && !p.quotedOnly(); u.Planned {
			w.Uses = append(w.Uses, u)
		}
	}
}

// workReader adds the statements of a piece to a Work.
type workReader struct {
	*Work
	piece
	hidesXmin bool // a variable takes precedence over a column of the same name
}

// statement takes one, or a clause of PL/pgSQL.
func (w workReader) statement(s tokens) {
	w.Opaque = w.Opaque || slices.ContainsFunc(s, func(t token) bool { return t.escaped && t.kind == quoted })
	if s.makesTemporary() {
		w.SetsPath, w.MakesView = true, w.MakesView || s.has("view")
	}
	from, defines := len(w.Uses), false
	explains := s[0].is("explain") && !s.has("analyze") && !s.has("analyse")
	switch first := s[0]; {
	case first.isAny("set", "reset", "discard") && w.certainty == certain: // otherwise it may continue an UPDATE
		w.setting(s)
		return
	case first.is("prepare") && !w.ofClient(): // the statement outlasts the routine
		w.Opaque = true
	case first.is("prepare"):
		s = s.afterAs()
	case first.is("create") && (s[:min(len(s), 4)].has("table") || s.at(1).is("materialized")):
		s, defines = s.afterAs(), true
	case first.is("refresh") && s.at(1).is("materialized"): // the query may read other shards through views and routines
		w.Opaque = true
	case first.is("alter") && s.at(1).is("table"):
		s, defines = s.columnValues(), true
	case w.inPLpgSQL() && s.has("=") && !first.isAny("create", "alter"): // a variable may have the name of a command
	case first.isAny("create", "alter", "drop", "grant", "revoke", "comment", "security", "lock", "fetch", "move", "analyze", "vacuum", "reindex",
		"cluster", "import"):
		return
	}
	w.executed(s)
	w.relations(s)
	w.calls(s)
	for i := from; i < len(w.Uses) && (explains || defines); i++ {
		u := &w.Uses[i]
		u.Doubtful, u.Xmin = true, u.Xmin && explains
		u.Planned = u.Planned && !(s.at(len(s)-2).is("no") && s[len(s)-1].is("data"))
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
	for i := 0; i < len(ts); i = ts.closing(i) + 1 {
		if ts[i].is("as") {
			return ts[i+1:]
		}
	}
	return nil
}

// columnValues returns the part of an ALTER TABLE that may compute the values of a column; nil: it has none.
func (ts tokens) columnValues() tokens {
	retypes := false
	for i, t := range ts {
		if retypes = retypes || t.is("type"); t.is("default") && !ts.at(i-1).is("set") || t.is("using") && retypes {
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

// executed finds what EXECUTE runs. A constant is a piece of its own.
func (w workReader) executed(s tokens) {
	switch at := s.index("execute"); {
	case at < 0 || s.at(at-1).is("."):
	case w.inPLpgSQL():
		_, constant := s.executed().constant()
		w.Opaque = w.Opaque || !constant
	case at > 0 && !s[0].is("explain"):
	case w.ofClient():
		w.Executes = PreparedOf(s.at(at + 1).text)
	default:
		w.Opaque = true
	}
}

func (w *Work) use(r relation, u Use) {
	switch {
	case r.schema == "pg_temp":
		r.schema, u.Doubtful, u.Planned = "", true, u.How == Runs
	case r.ofUser() || u.How == Runs && r.schema == "":
	case r.schema == "" && u.Planned: // a user's table may have a name like those of the catalogs
		u.Doubtful, u.Optional, u.Xmin = true, true, false
	default:
		return
	}
	if u.Name = NameOf(r.name); r.schema != "" {
		u.Schema = NameOf(r.schema)
	}
	w.Uses = append(w.Uses, u)
}

// relations finds the relations that a statement reads and writes.
func (w workReader) relations(s tokens) {
	switch first := s.at(0); {
	case first.is("copy") && s.at(1).identifier():
		if s.has("from") {
			w.target(s, 1, Use{How: Inserts})
		} else {
			w.target(s, 1, Use{How: Selects, Planned: true, Dumps: true})
		}
		return
	case first.is("truncate"):
		for i := range s {
			if s[i].isAny("truncate", ",") {
				w.target(s, i+1, Use{How: Truncates})
			}
		}
		return
	}
	w.targets(s)
	queries, xminOf := s.queries()
	for _, q := range queries {
		q.locks = q.locks || q.within != nil && (q.within.locks || q.within.lockedOf[q.alias])
		for _, one := range q.relations {
			u := Use{How: Selects, Planned: true, Dumps: s[0].is("declare") && s.at(1).is("_pg_dump_cursor")}
			if q.locks || q.lockedOf[cmp.Or(one.alias, one.name)] {
				u.How |= Locks
			}
			u.Xmin = q.readsXmin() && !w.hidesXmin || xminOf[one.alias] || xminOf[one.name]
			w.use(one, u)
		}
		for _, one := range q.hidden {
			w.use(one, Use{How: Selects, Doubtful: true, Optional: true})
		}
	}
}

// targets finds the relations of INSERT, UPDATE, DELETE and MERGE. DEFAULT counts as a part of an insert.
func (w workReader) targets(s tokens) {
	upserts, defaults := s.has("conflict"), s.has("default")
	var later Action // the writes that the rest of the statement names, as a MERGE or an upsert does
	for i, t := range slices.Backward(s) {
		switch next := s.at(i + 1); {
		case t.isAny("insert", "default"):
			if later |= Inserts; t.is("insert") && next.is("into") && upserts {
				w.target(s, i+2, Use{How: later})
			} else if t.is("insert") && next.is("into") {
				w.target(s, i+2, Use{How: Inserts})
			}
		case t.is("merge") && next.is("into"):
			w.target(s, i+2, Use{How: later | Scans})
			if w.inPLpgSQL() && later == 0 { // the clause ends at THEN, before the actions
				w.target(s, i+2, Use{How: Inserts | Updates | Deletes, Doubtful: true})
			}
		case t.is("delete"):
			if later |= Deletes; next.is("from") {
				w.target(s, i+2, Use{How: Deletes | Scans})
			}
		case t.is("update"):
			how := Updates | Scans
			if defaults {
				how |= Inserts
			}
			if later |= Updates; !next.is("set") && !s.at(i-1).isAny("for", "key", ".") {
				w.target(s, i+1, Use{How: how})
			}
		}
	}
}

// target takes the relation of a command, whose name begins at an index.
func (w *Work) target(s tokens, i int, u Use) {
	for s.at(i).isAny("table", "only", "binary", "(") {
		i++
	}
	if s.at(i).identifier() {
		r, _ := s.relationAt(i)
		if r.name == "pg_settings" {
			w.SetsPath, w.SetsIsolation = true, true
		}
		w.use(r, u)
	}
}

// calls finds the routines that a statement calls.
func (w workReader) calls(s tokens) {
	hasWith := s.has("with")
	for i, t := range s {
		c, called := s.callAt(i)
		if !called {
			continue
		}
		u, before := Use{How: Runs, Planned: true, Doubtful: true, Optional: true}, s.at(c.first-1)
		w.Notifies = w.Notifies || c.name == "pg_notify"
		switch {
		case c.name == "set_config":
			name, constant := c.rest.argument(0).constant()
			w.SetsPath = w.SetsPath || !constant
			w.SetsIsolation = w.SetsIsolation || !constant && !c.rest.argument(2).isTrue() // a local default ends before any transaction takes it
			w.sets(name)
			continue
		case c.name == "table_to_xml" || c.name == "table_to_xml_and_xmlschema":
			w.Opaque = true
			w.namedTable(c.rest.argument(0))
		case runsArgument(c.name), strings.Contains(c.name, "_to_xml"), strings.HasPrefix(c.name, "crosstab"), c.name == "connectby":
			w.Opaque = true
		case before.isAny("into", "copy", "tablesample"), before.is("execute") && !w.inPLpgSQL():
			continue
		case before.is("execute"), t.isAny("if", "elsif", "elseif", "while", "perform", "assert", "query"): // no keywords of SQL
		default:
			u.Doubtful, u.Optional = false, s.mayBeNoCall(c.first, i+1, hasWith)
		}
		w.use(c.relation, u)
	}
}

// namedTable takes an argument of the type regclass, whose table the function reads.
func (w *Work) namedTable(argument tokens) {
	if argument.at(0).kind != literal || len(argument) > 1 && (len(argument) != 4 || !argument[3].is("regclass")) {
		return
	}
	if name := lex(argument[0].text, false); name.at(0).identifier() {
		r, _ := name.relationAt(0)
		w.use(r, Use{How: Selects, Planned: true, Doubtful: true, Optional: true})
	}
}

// mayBeNoCall reports whether the name at an index may be an alias, a type or a WITH query, which can stand before a parenthesis too.
func (ts tokens) mayBeNoCall(name, open int, hasWith bool) bool {
	before := ts.at(name - 1)
	if before.isAny("as", ")", ":", "with", "recursive", "open", "cursor") {
		return true
	}
	if !before.is(",") || !hasWith {
		return false
	}
	end := ts.closing(open)
	return ts.at(end+1).is("as") && ts.at(end+2).isAny("(", "not", "materialized")
}
