package sqltext

import (
	"slices"
	"strings"
)

// Reference is something that a text uses, and that not every server can serve. References leaves out what is
// in doubt, because its caller refuses statements.
type Reference struct {
	Kind ReferenceKind
	Name Name
}

// ReferenceKind says how a text uses a name.
type ReferenceKind uint8

// The kinds. Relations are named by TableOf.
const (
	// Reads: a query has the relation in a FROM clause.
	Reads ReferenceKind = iota
	// Dumps: COPY … TO or the cursor of pg_dump reads the relation.
	Dumps
	// ReadsXmin: a query uses the column xmin of the relation, which is not one of PostgreSQL's or Quorate's.
	ReadsXmin
	// Invokes: it calls a routine, by NameOf.
	Invokes
	// RunsPrepared: it runs a statement, by PreparedOf.
	RunsPrepared
	// Notifies: it runs NOTIFY or pg_notify.
	Notifies
	// Listens: it runs LISTEN or UNLISTEN.
	Listens
)

// TableOf returns the digest of a relation's name. The schema is empty if the name stands alone.
func TableOf(schema, name string) Name { return 31*NameOf(schema) + NameOf(name) }

// References returns those of a client's text, each once.
func References(text string) []Reference { return referencesOf(text, false) }

// RoutineReferences is References for the body of a routine.
func RoutineReferences(language, body string) []Reference {
	if language != "sql" && language != "plpgsql" {
		return nil
	}
	return referencesOf(body, language == "plpgsql")
}

func referencesOf(text string, procedural bool) []Reference {
	var r references
	r.read(text, procedural, 0)
	slices.SortFunc(r, func(a, b Reference) int {
		return slices.Compare([]Name{Name(a.Kind), a.Name}, []Name{Name(b.Kind), b.Name})
	})
	return slices.Compact(r)
}

type references []Reference

func (r *references) add(kind ReferenceKind, name Name) { *r = append(*r, Reference{kind, name}) }

// read also takes the string constants that a text runs.
func (r *references) read(text string, procedural bool, depth int) {
	ts := lex(text, false)
	executes := procedural && slices.ContainsFunc(ts, func(t token) bool { return t.is("execute") })
	for _, s := range ts.statements() {
		r.commands(s, procedural)
		r.relations(s)
		for _, t := range s {
			if t.kind == literal && depth < nestingMax && (s[0].is("do") || executes && !slices.ContainsFunc(s, func(t token) bool { return t.is("raise") })) {
				r.read(t.text, s[0].is("do"), depth+1)
			}
		}
	}
}

// commands finds the references of a statement that are not to relations.
func (r *references) commands(s tokens, procedural bool) {
	for i, t := range s {
		next := s.at(i + 1)
		// In CASE … THEN notify END the word is a column.
		begins := (i == 0 || procedural && s[i-1].isAny("begin", "then", "else", "loop")) && !next.isAny("end", "else", "when", ":", "=", ".", "(", "|")
		switch {
		case t.identifier() && t.text == "pg_notify" && next.is("("), begins && t.is("notify"):
			r.add(Notifies, 0)
		case begins && t.isAny("listen", "unlisten"):
			r.add(Listens, 0)
		case t.is("execute") && next.identifier() && !procedural:
			r.add(RunsPrepared, PreparedOf(next.text))
		case t.identifier() && next.is("("):
			r.add(Invokes, NameOf(t.text))
		}
	}
}

// relation is an item of a FROM clause.
type relation struct {
	schema, name, alias string
}

func (r relation) digest() Name { return TableOf(r.schema, r.name) }

func (r relation) ofUser() bool {
	return !strings.HasPrefix(r.schema, "pg_") && r.schema != "information_schema" && r.schema != "quorate" && (r.schema != "" || !strings.HasPrefix(r.name, "pg_"))
}

// relationAt reads the name of a relation and the word that may be its alias. It returns the index of the name's last token.
func (ts tokens) relationAt(i int) (r relation, last int) {
	for r.name = ts[i].text; ts.at(i+1).is(".") && ts.at(i+2).identifier(); i += 2 {
		r.schema, r.name = r.name, ts[i+2].text
	}
	r.alias = ts.aliasAfter(i)
	return r, i
}

// aliasAfter returns the alias of the item of a FROM clause that ends at an index; empty: it has none.
func (ts tokens) aliasAfter(i int) string {
	for ts[i].is(")") && ts.at(i+1).is(")") {
		i++
	}
	alias := ts.at(i + 1)
	if alias.is("as") {
		alias = ts.at(i + 2)
	}
	if alias.identifier() && !alias.isAny("where", "join", "on", "for", "left", "right", "inner", "full", "cross", "natural", "using", "order", "limit", "offset", "fetch", "into", "tablesample") {
		return alias.text
	}
	return ""
}

// query is one SELECT, without its subqueries.
type query struct {
	relations []relation
	hidden    []relation // a WITH query of the statement has the same name
	within    *query     // that has it in its FROM clause, and so may lock its rows
	alias     string     // its name there
	locks     bool       // it has FOR UPDATE or a similar clause for all its relations
	lockedOf  []string   // the names after OF in such a clause
	xmin      bool       // it uses a column of that name without its table,
	otherXmin bool       // which may be an alias, a variable or the column of a join
}

// bracket is where the reader of a statement stands within one pair of them.
type bracket struct {
	*query
	outer   *query // that has the bracket in its FROM clause
	noFrom  bool   // FROM belongs to a function or to FETCH here
	inFrom  bool
	expects bool // a relation
	joins   bool // USING begins the FROM clause of a DELETE or a MERGE
}

// relations finds the references of a statement to relations.
func (r *references) relations(s tokens) {
	kind := Reads
	switch {
	case s[0].isAny("lock", "grant", "revoke", "create", "alter", "drop", "comment", "truncate"):
		return
	case s[0].is("copy") && s.at(1).identifier():
		copied, _ := s.relationAt(1)
		r.add(Dumps, copied.digest())
		return
	case s[0].is("declare") && s.at(1).is("_pg_dump_cursor"):
		kind = Dumps
	}
	queries, xminOf := s.queries()
	for _, q := range queries {
		for _, one := range q.relations {
			r.add(kind, one.digest())
			if one.ofUser() && (q.xmin && !q.otherXmin || xminOf[one.alias] || xminOf[one.name]) {
				r.add(ReadsXmin, one.digest())
			}
		}
	}
}

// queries returns those of a statement, and the names that stand before .xmin in it.
func (ts tokens) queries() (all []*query, xminOf map[string]bool) {
	all, xminOf = []*query{{}}, map[string]bool{}
	stack, common := []bracket{{query: all[0]}}, map[string]int{}
	for i := 0; i < len(ts); i++ {
		t, before, b := ts[i], ts.at(i-1), &stack[len(stack)-1]
		expected := b.expects
		b.expects = false
		ts.noteCommon(i, common)
		switch {
		case t.isAny("(", "["):
			stack = append(stack, bracket{query: b.query, noFrom: before.isAny("extract", "substring", "trim", "overlay"), inFrom: expected, expects: expected})
			if expected || i == 0 {
				stack[len(stack)-1].outer = b.query
			}
		case t.isAny(")", "]"):
			if b.query.within != nil && b.query.within == b.outer {
				b.alias = ts.aliasAfter(i)
			}
			stack = stack[:max(1, len(stack)-1)]
		case t.identifier() && t.text == "xmin" && !expected:
			ts.noteXmin(i, b.query, xminOf)
		case before.isAny(".", "as") && !t.isAny("select", "table"): // any keyword can be a name there
		case t.isAny("select", "perform", "values", "with", "table"):
			*b = bracket{query: &query{within: b.outer}, outer: b.outer, expects: t.is("table"), inFrom: t.is("with") && b.inFrom && !expected} // as in WITH ORDINALITY
			all = append(all, b.query)
		case t.is("from") && !b.noFrom && !before.isAny("distinct", "delete"), t.is("join"), t.is(",") && b.inFrom:
			b.inFrom, b.expects, b.otherXmin = true, true, b.otherXmin || t.is("join")
		case t.is("delete") && ts.at(i+1).is("from"), t.is("merge") && ts.at(i+1).is("into"):
			b.joins = true
		case t.is("using") && b.joins:
			b.inFrom, b.expects, b.joins = true, true, false
		case t.is("for") && ts.at(i+1).isAny("update", "share", "no", "key"):
			b.inFrom = false
			ts.noteLock(i, b.query)
		case t.is("set") && before.is("update"), t.isAny("where", "group", "having", "window", "order", "limit", "offset", "fetch", "move", "for", "into", "loop", "returning"):
			b.inFrom, b.noFrom = false, b.noFrom || t.isAny("fetch", "move")
		case expected && t.isAny("only", "lateral"):
			b.expects = true
		case expected && t.identifier():
			var one relation
			one, i = ts.relationAt(i)
			switch from, named := common[one.name]; {
			case ts.at(i + 1).is("("):
			case !named || i < from || one.schema != "":
				b.relations = append(b.relations, one)
			default:
				b.hidden = append(b.hidden, one)
			}
		}
	}
	return all, xminOf
}

// noteLock takes the locking clause that begins at an index.
func (ts tokens) noteLock(i int, q *query) {
	for i++; ts.at(i).isAny("update", "share", "no", "key"); i++ {
	}
	q.locks = q.locks || !ts.at(i).is("of")
	for ; ts.at(i).isAny("of", ","); i += 2 {
		q.lockedOf = append(q.lockedOf, ts.at(i+1).text)
	}
}

// noteCommon notes the name of a WITH query that stands at an index, with the index from which it hides a relation.
func (ts tokens) noteCommon(i int, common map[string]int) {
	if !ts[i].identifier() || !ts.at(i-1).isAny("with", "recursive", ",") {
		return
	}
	j := i + 1
	if ts.at(j).is("(") {
		j = ts.closing(j) + 1
	}
	if !ts.at(j).is("as") {
		return
	}
	for j++; ts.at(j).isAny("not", "materialized"); j++ {
	}
	if _, known := common[ts[i].text]; known || !ts.at(j).is("(") {
		return
	}
	if common[ts[i].text] = ts.closing(j); slices.ContainsFunc(ts[:i], func(t token) bool { return t.is("recursive") }) {
		common[ts[i].text] = 0
	}
}

// noteXmin takes the word xmin at an index. The age and the commit time of a row are meant for the server that is asked.
func (ts tokens) noteXmin(i int, q *query, xminOf map[string]bool) {
	first, next := i, ts.at(i+1)
	for ts.at(first - 1).is(".") {
		first -= 2
	}
	switch before := ts.at(first - 1); {
	case next.isAny("(", "."), before.is("(") && ts.at(first-2).isAny("age", "pg_xact_commit_timestamp", "pg_xact_commit_timestamp_origin"):
	case first < i:
		xminOf[ts.at(i-2).text] = true
	case before.isAny("as", ")", "into"):
		q.otherXmin = q.otherXmin || !q.xmin
	default:
		q.xmin = true
	}
}
