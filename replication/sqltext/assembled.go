package sqltext

// RoutineRunsData reports whether a routine in PL/pgSQL may run a query of which an unquoted piece comes from an argument, a table
// or a function. That piece may call anything. text is that of RoutineRunsArgument.
func RoutineRunsData(text string) bool {
	arguments, body := splitRoutine(text)
	return body.runsData(arguments)
}

// runsData is RoutineRunsData for the tokens of a body.
func (ts tokens) runsData(arguments tokens) bool {
	c, clauses := carriersOf(arguments), ts.clauses()
	c.names["new"], c.names["old"] = true, true
	c.data, c.harmless = true, map[string]bool{}
	for _, clause := range clauses {
		if name := clause.harmlessVariable(); name != "" {
			c.harmless[name] = true
		}
	}
	return c.flow(clauses, func(executed tokens) bool { return !ts.commandIs(executed, token.takesOnlyNames) })
}

// harmlessVariable returns the variable that a clause declares, if its type cannot hold SQL.
func (ts tokens) harmlessVariable() string {
	kind := ts.at(1)
	if kind.is("constant") {
		kind = ts.at(2)
	}
	if ts.at(0).identifier() && kind.isAny("smallint", "int", "integer", "bigint", "int2", "int4", "int8", "numeric", "real", "float", "double", "bool", "boolean",
		"date", "timestamp", "timestamptz", "interval", "uuid", "oid", "regclass", "regtype", "regnamespace") {
		return ts[0].text
	}
	for i := range ts {
		if ts[0].is("for") && ts[i].is(".") && ts.at(i+1).is(".") { // a loop over a range of integers
			return ts.at(1).text
		}
	}
	return ""
}

// fetchesData reports whether a token brings a value that is not made of the pieces beside it. call says that a parenthesis follows.
func (t token) fetchesData(call bool) bool {
	if t.isAny("select", "table", "fetch", "returning", "execute", "call") {
		return true
	}
	return call && t.identifier() && !t.isAny("array_to_string", "btrim", "cast", "char", "coalesce", "concat", "concat_ws", "date_part", "date_trunc", "extract",
		"left", "lower", "lpad", "now", "replace", "right", "rpad", "substr", "substring", "trim", "upper", "varchar",
		"and", "case", "else", "in", "not", "or", "then", "when")
}

// takesOnlyNames reports whether a word begins a command whose pieces are names, definitions or values, and are not run in the session.
func (t token) takesOnlyNames() bool {
	return t.isAny("alter", "analyze", "cluster", "comment", "create", "drop", "grant", "listen", "lock", "notify", "reassign", "refresh", "reindex", "reset",
		"revoke", "security", "set", "show", "truncate", "unlisten")
}
