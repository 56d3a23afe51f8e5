package sqltext

import "strings"

// relation is an item of a FROM clause.
type relation struct {
	schema, name, alias string
}

func (r relation) ofUser() bool {
	return !strings.HasPrefix(r.schema, "pg_") && r.schema != "information_schema" && r.schema != "quorate" &&
		(r.schema != "" || !strings.HasPrefix(r.name, "pg_"))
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
	alias := ts.at(i + 1)
	if alias.is("as") {
		alias = ts.at(i + 2)
	}
	if alias.identifier() && !alias.isAny("where", "join", "on", "for", "left", "right", "inner", "full", "cross", "natural", "using", "order", "limit",
		"offset", "fetch", "into", "tablesample") {
		return alias.text
	}
	return ""
}

// query is one SELECT, without its subqueries.
type query struct {
	relations []relation
	hidden    []relation      // a WITH query of the statement has the same name
	within    *query          // that has it in its FROM clause, and so may lock its rows
	alias     string          // its name there
	locks     bool            // it has FOR UPDATE or a similar clause for all its relations
	lockedOf  map[string]bool // the names after OF in such a clause
	xmin      bool            // it uses a column of that name without its table,
	otherXmin bool            // which may be a variable, or a column of a join or of another item of FROM
	sortsXmin bool            // the bare name is an item of ORDER BY, GROUP BY or DISTINCT ON,
	aliasXmin bool            // where a result of that name takes precedence
}

// bracket is where the reader of a statement stands within one pair of them.
type bracket struct {
	*query
	outer     *query // that has the bracket in its FROM clause
	noFrom    bool   // FROM belongs to a function or to FETCH here
	inFrom    bool
	expects   bool // a relation
	joins     bool // USING begins the FROM clause of a DELETE or a MERGE
	names     bool // its words name results, as in the list after an alias
	combined  bool // it has a UNION or the like, whose ORDER BY names results
	end       int  // the index of its last token
	recursive bool // the reader is in the list of a WITH RECURSIVE
	selects   bool // the query begins in this bracket
	sorts     bool // the reader is in the list of the query's ORDER BY, GROUP BY or DISTINCT ON
}

// scope has the first and the last index at which the name of a WITH query hides a relation.
type scope struct{ from, to int }

// queries returns the queries of a statement, each after the one that it is within, and the names that stand before .xmin in it.
func (ts tokens) queries() (all []*query, xminOf map[string]bool) {
	all, xminOf = []*query{{}}, map[string]bool{}
	stack, common := []bracket{{query: all[0], end: len(ts)}}, map[string]scope{}
	closed, assigned := 0, 0 // the indexes at which the last run of closing brackets, and the last list after INTO, end
	for i := 0; i < len(ts); i++ {
		t, before, b := ts[i], ts.at(i-1), &stack[len(stack)-1]
		expected := b.expects
		b.expects, b.recursive = false, b.recursive || t.is("recursive") && before.is("with")
		ts.noteCommon(i, common, b)
		if t.is("into") && i >= assigned {
			for assigned = i + 1; ts.at(assigned).is("strict") || ts.at(assigned).isAny(",", ".") || ts.at(assigned+1).isAny(",", "."); assigned++ {
			}
		}
		switch {
		case t.isAny("(", "["):
			stack = append(stack, bracket{query: b.query, noFrom: before.isAny("extract", "substring", "trim", "overlay"), inFrom: expected, expects: expected,
				end:   ts.closing(i),
				names: b.inFrom && !expected && before.identifier() && !ts.at(i-2).isAny(",", ".", "from", "lateral"),
				sorts: before.is("on") && ts.at(i-2).is("distinct") || b.sorts && before.isAny("by", ",", "(", "rollup", "cube", "sets")})
			if expected || i == 0 {
				stack[len(stack)-1].outer = b.query
			}
		case t.isAny(")", "]"):
			for closed = max(closed, i); ts.at(closed + 1).is(")"); closed++ {
			}
			if b.query.within != nil && b.query.within == b.outer {
				b.alias = ts.aliasAfter(closed)
			}
			stack = stack[:max(1, len(stack)-1)]
		case t.identifier() && t.text == "xmin" && !expected:
			ts.noteXmin(i, b, xminOf, assigned > 0 && i <= assigned)
		case before.isAny(".", "as") && !t.isAny("select", "table"): // any keyword can be a name there
		case t.isAny("select", "perform", "values", "with", "table"):
			*b = bracket{query: &query{within: b.outer}, outer: b.outer, expects: t.is("table"), combined: b.combined, selects: true, end: b.end,
				inFrom: t.is("with") && b.inFrom && !expected} // as in WITH ORDINALITY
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
		case t.isAny("union", "intersect", "except"):
			b.combined = true
		case t.is("set") && before.is("update"),
			t.isAny("where", "group", "having", "window", "order", "limit", "offset", "fetch", "move", "for", "into", "loop", "returning"):
			b.inFrom, b.noFrom, b.names = false, b.noFrom || t.isAny("fetch", "move"), b.combined && t.is("order")
			b.sorts = b.selects && ts.at(i+1).is("by")
		case expected && t.isAny("only", "lateral"):
			b.expects = true
		case expected && t.identifier():
			var one relation
			one, i = ts.relationAt(i)
			switch hides, named := common[one.name]; {
			case ts.at(i + 1).is("("):
			case !named || i < hides.from || i > hides.to || one.schema != "":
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
		q.lockedOf = with(q.lockedOf, ts.at(i+1).text)
	}
}

// noteCommon notes the name of a WITH query that stands at an index, with its scope.
func (ts tokens) noteCommon(i int, common map[string]scope, b *bracket) {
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
	if outer, known := common[ts[i].text]; known && i <= outer.to || !ts.at(j).is("(") {
		return
	}
	if common[ts[i].text] = (scope{ts.closing(j), b.end}); b.recursive {
		common[ts[i].text] = scope{i, b.end}
	}
}

// noteXmin takes the word xmin at an index. assigned says that it stands in the list of variables after INTO.
// The age and the commit time of a row are meant for the server that is asked.
func (ts tokens) noteXmin(i int, b *bracket, xminOf map[string]bool, assigned bool) {
	first, next := i, ts.at(i+1)
	if next.isAny("(", ".") {
		return
	}
	for ts.at(first - 1).is(".") {
		first -= 2
	}
	switch before := ts.at(first - 1); {
	case before.is("(") && ts.at(first-2).isAny("age", "pg_xact_commit_timestamp", "pg_xact_commit_timestamp_origin"):
	case first < i:
		xminOf[ts.at(i-2).text] = true
	case next.is("=") && (i == 0 || ts.at(i+2).is(">")), next.is(":") && ts.at(i+2).is("="): // a named argument, or an assignment
	case assigned:
		b.otherXmin = b.otherXmin || !b.xmin
	case b.names:
		b.otherXmin = b.otherXmin || !b.combined
	case !before.precedesValue():
		b.aliasXmin = true
	case b.sorts && before.isAny("by", ",", "(") && next.endsSortItem():
		b.sortsXmin = true
	default:
		b.xmin = true
	}
}

// readsXmin reports whether the name xmin, without a table, stands for a column of the query's relations.
func (q *query) readsXmin() bool { return (q.xmin || q.sortsXmin && !q.aliasXmin) && !q.otherXmin }

// endsSortItem reports whether a token ends an expression in ORDER BY, GROUP BY or DISTINCT ON.
func (t token) endsSortItem() bool {
	return t.kind == none || t.isAny(",", ")", "asc", "desc", "nulls", "using", "having", "window", "order", "limit", "offset", "fetch", "for",
		"union", "intersect", "except", "into", "loop", "on", "returning", "with")
}

// precedesValue reports whether an expression may begin after a token. After any other token a name is an alias.
func (t token) precedesValue() bool {
	return t.kind == none || t.kind == symbol && !t.isAny(")", "]") && !isDigit(t.text[0]) ||
		t.isAny("select", "perform", "return", "returning", "all", "distinct", "where", "having", "on", "by", "and", "or", "not", "case", "when", "then",
			"else", "between", "symmetric", "like", "ilike", "in", "from", "variadic", "value")
}
