package state

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/reach"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/standby"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

// Survey is what the objects of a database may do to a session without its statements showing it. It does not change
// once it is made.
type Survey struct {
	digest string   // of the catalogs that were read
	names  []string // of the custom settings that routines, policies, views and defaults set or read

	changers       objects // may leave anything in a session
	weakeners      objects // those of them that name one of tracker.Weakening
	setters        objects // may make a lasting setting whose name is computed
	localSetters   objects // may make one that ends with the transaction
	listeners      objects // may run LISTEN or UNLISTEN
	firedListeners objects // those that have such a command, with the tables whose triggers run them
	lockers        objects // may take an advisory lock for the transaction
	levelSetters   objects // may change routing.ReadSetting
	foreign        objects // may have an effect outside the database: by a foreign table, dblink, a program, or a trigger in C

	written      []string // see WrittenChangers
	seesProtocol bool     // see SeesProtocol

	hazards standby.Hazards
	reach   *reach.Map
}

// objects are those that may do something.
type objects struct {
	routines []string // with all that may call them, sorted
	tables   []table  // sorted by their names
	unasked  []string // descriptions of those that run without being named, as a view or a default does
}

// table is one where a write may fire a trigger that runs a routine. Without a routine, the write itself has the effect.
type table struct{ name, routine string }

func (t table) compare(other table) int { return strings.Compare(t.name, other.name) }

// TakeSurvey reads the catalogs of a database.
func TakeSurvey(ask Asker) (*Survey, error) { return takeSurvey(ask, askObjects) }

// SurveyRoutines reads only the routines, triggers and views, and locks no table. It does not see what a body of standard SQL does
// (BEGIN ATOMIC), but only which routines that calls.
func SurveyRoutines(ask Asker) (*Survey, error) { return takeSurvey(ask, askRoutines) }

// SurveyReach is SurveyRoutines beside shards. It also reads the names of all relations.
func SurveyReach(ask Asker) (*Survey, error) { return takeSurvey(ask, askReach) }

func takeSurvey(ask Asker, statement string) (*Survey, error) {
	rows, err := ask(inHex(statement))
	if err != nil {
		return nil, err
	}
	f, hazards, reached := findings{routines: newCallGraph()}, standby.NewFindings(), reach.NewFindings()
	withHazards, withReach := statement != askObjects, statement == askReach
	for _, row := range rows {
		if len(row) != 5 {
			return nil, pgwire.ErrMalformed
		}
		name, nameErr := hex.DecodeString(row[2])
		text, textErr := hex.DecodeString(row[3])
		if err := cmp.Or(nameErr, textErr); err != nil {
			return nil, err
		}
		f.take(row[0], row[1], string(name), string(text), row[4])
		if withHazards {
			hazards.Take(row[0], row[1], string(name), string(text), row[4])
		}
		if withReach {
			reached.Take(row[0], row[1], string(name), string(text), row[4])
		}
	}
	s, g := &f.survey, f.routines
	if s.names, err = asSpelled(ask, CustomNames(s.names)); err != nil {
		return nil, err
	}
	if s.hazards = hazards.Hazards(); withReach {
		s.reach = reached.Map()
	}
	g.addCallers(&s.changers, f.changers, true)
	s.written = slices.Clone(s.changers.routines)
	// Most functions in C that other objects depend on belong to types and indexes, so only a name counts.
	g.addCallers(&s.changers, f.compiled, false)
	g.addCallers(&s.weakeners, f.weakeners, true)
	g.addCallers(&s.setters, f.setters, true)
	g.addCallers(&s.localSetters, f.localSetters, false)
	g.addCallers(&s.listeners, f.listeners, false)
	g.addCallers(&s.firedListeners, f.firedListeners, true)
	g.addCallers(&s.levelSetters, f.levelSetters, false)
	g.addCallers(&s.foreign, f.compiled, true)
	s.foreign.unasked = nil // of the objects that run a function in C, only triggers count
	g.addCallers(&s.foreign, append(f.linkers, g.dependents[foreignServer]...), true)
	g.addCallers(&s.lockers, f.lockers, false) // a client relies on no lock that it has not asked for
	return new(*s), nil                        // without the rest of the findings
}

// asSpelled converts names from the server's encoding to that of the session that asks.
func asSpelled(ask Asker, names []string) ([]string, error) {
	for i, name := range names {
		if sqltext.IsASCII(name) {
			continue
		}
		rows, err := ask("SELECT pg_catalog.convert_from(pg_catalog.decode('" + hex.EncodeToString([]byte(name)) + "', 'hex'), " + encoding + ")")
		if err != nil {
			return nil, err
		}
		if len(rows) != 1 || len(rows[0]) != 1 {
			return nil, pgwire.ErrMalformed
		}
		names[i] = rows[0][0]
	}
	return names, nil
}

// findings are the rows of a survey so far. The lists have the numbers of the routines that do something themselves.
type findings struct {
	survey   Survey
	routines *callGraph

	changers, compiled, weakeners, setters, localSetters, listeners, firedListeners, levelSetters, lockers, linkers []string
}

// take reads a row of askObjects.
func (f *findings) take(kind, oid, name, text, detail string) {
	if oid != "" && name != "" {
		f.routines.names[oid] = name
	}
	switch kind {
	case "digest":
		f.survey.digest, f.routines.utf8 = text, detail == "UTF8"
	case "name":
		f.survey.names = append(f.survey.names, text)
	case "routine":
		f.takeRoutine(oid, detail, text)
	case "executes":
		f.takeAssembler(oid, text, detail == "true")
	case "rules":
		f.survey.seesProtocol = true
	case "compiled":
		if f.compiled = append(f.compiled, oid); strings.HasPrefix(name, "dblink") && name != "dblink_fdw_validator" {
			f.linkers = append(f.linkers, oid)
		}
	case "depends", "table":
		f.routines.dependents[detail] = append(f.routines.dependents[detail], oid)
	case "used":
		f.routines.users[oid] = text
	case "expression":
		f.takeExpression(name, text, detail == "true")
	}
}

func (f *findings) takeRoutine(oid, language, body string) {
	f.routines.read(oid, language, body)
	e := sqltext.Routine(language, body)
	f.survey.names = append(f.survey.names, e.Names...)
	weakens := namesWeakening(body)
	note := func(list *[]string, does bool) {
		if does {
			*list = append(*list, oid)
		}
	}
	note(&f.changers, weakens || sqltext.RoutineMayChangeSession(language, body))
	note(&f.weakeners, weakens || e.Lasting)
	note(&f.setters, e.Lasting)
	note(&f.localSetters, e.Computed && !e.Lasting)
	note(&f.levelSetters, slices.Contains(e.Names, routing.ReadSetting) || strings.Contains(sqltext.Lower(body), routing.ReadSetting))
	listens := namesListen(body)
	note(&f.listeners, listens)
	// Triggers that notify often have the word in a comment, and each write to their tables would cost a question.
	note(&f.firedListeners, listens && slices.Contains(sqltext.RoutineReferences(language, body), sqltext.Reference{Kind: sqltext.Listens}))
	text := []byte(body)
	note(&f.linkers, sqltext.MayRunProgram(text))
	note(&f.lockers, sqltext.Mentions(text, "_advisory_xact_"))
	f.survey.seesProtocol = f.survey.seesProtocol || sqltext.Mentions(text, "statement_timestamp") || sqltext.Mentions(text, "current_query")
}

// takeAssembler takes a routine with the word EXECUTE. Those of extensions, such as PostGIS and pg_partman, fill in names and values
// from their own tables, and make no settings for the application.
func (f *findings) takeAssembler(oid, text string, ofExtension bool) {
	runsData := !ofExtension && sqltext.RoutineRunsData(text)
	if runsData {
		f.setters = append(f.setters, oid)
	}
	if runsData || sqltext.RoutineRunsArgument(text) {
		f.changers, f.weakeners = append(f.changers, oid), append(f.weakeners, oid)
		f.routines.callers[sqltext.AnyTarget] = append(f.routines.callers[sqltext.AnyTarget], oid)
	}
}

// takeExpression takes one that calls a function for settings or advisory locks. writes says that this is not only
// current_setting.
func (f *findings) takeExpression(what, text string, writes bool) {
	s, e := &f.survey, sqltext.Statement(text)
	s.names = append(s.names, e.Names...)
	if e.Lasting {
		s.setters.unasked = append(s.setters.unasked, what)
	}
	weakens := writes && (e.Lasting || namesWeakening(text))
	if weakens {
		s.weakeners.unasked = append(s.weakeners.unasked, what)
	}
	if weakens || writes && sqltext.RoutineMayChangeSession("sql", text) {
		s.changers.unasked = append(s.changers.unasked, what)
	}
}

func namesWeakening(text string) bool {
	text = sqltext.Lower(text)
	return slices.ContainsFunc(tracker.Weakening, func(name string) bool { return strings.Contains(text, name) })
}

func namesListen(text string) (found bool) {
	sqltext.EachWord([]byte(sqltext.Lower(text)), func(word []byte, _ int) {
		found = found || string(word) == "listen" || string(word) == "unlisten"
	})
	return found
}

// firstUsed names one of the objects that a session with these calls may have run; empty: none.
func (o objects) firstUsed(calls *sqltext.Calls) string {
	if i := slices.IndexFunc(o.routines, calls.Has); i >= 0 {
		return "routine " + o.routines[i]
	}
	if i := slices.IndexFunc(o.tables, func(t table) bool { return calls.Writes(t.name) }); i >= 0 {
		if o.tables[i].routine == "" {
			return "a write to " + o.tables[i].name
		}
		return fmt.Sprintf("routine %s (of a trigger that a write to %s can fire)", o.tables[i].routine, o.tables[i].name)
	}
	return cmp.Or(o.unasked...)
}

// Setter names what may have made a setting with a computed name in a session; empty: nothing.
func (s *Survey) Setter(calls *sqltext.Calls) string { return s.setters.firstUsed(calls) }

// Changer names what may have changed a session unseen; empty: nothing.
func (s *Survey) Changer(calls *sqltext.Calls) string { return s.changers.firstUsed(calls) }

// Locker names a routine by which a session may have taken an advisory lock for a transaction; empty: none.
func (s *Survey) Locker(calls *sqltext.Calls) string { return s.lockers.firstUsed(calls) }

// ForeignWriter names what may have written to another server in a session; empty: nothing.
func (s *Survey) ForeignWriter(calls *sqltext.Calls) string { return s.foreign.firstUsed(calls) }

// SetsLevel reports whether a routine may have changed the level of a session's reads.
func (s *Survey) SetsLevel(calls *sqltext.Calls) bool { return s.levelSetters.firstUsed(calls) != "" }

// Hazards returns what a follower would answer wrongly. Only SurveyRoutines looks for that.
func (s *Survey) Hazards() standby.Hazards { return s.hazards }

// Reach returns what leads to the tables of each schema; nil: the survey is not one of SurveyReach.
func (s *Survey) Reach() *reach.Map { return s.reach }

// SeesProtocol reports whether a routine could tell a simple query from the same statement in the extended protocol,
// or a rule could add a SELECT to a write. PostgreSQL sends those rows only for a simple query. Only SurveyRoutines looks for rules.
func (s *Survey) SeesProtocol() bool { return s.seesProtocol }

// Weakens reports whether a routine may have let a commit of a session return before the log had it, or reach
// the log without its tag.
func (s *Survey) Weakens(calls *sqltext.Calls) bool { return s.weakeners.firstUsed(calls) != "" }

// ChangersOfAll describes the objects for which Changer names something whatever a session has called.
func (s *Survey) ChangersOfAll() []string { return s.changers.unasked }

// Listener is a routine whose call may change a session's channels, or a table where a write may.
type Listener struct {
	Name  string
	Table bool
}

// UsedBy reports whether a session with these calls may have run it.
func (l Listener) UsedBy(calls *sqltext.Calls) bool {
	if l.Table {
		return calls.Writes(l.Name)
	}
	return calls.Has(l.Name)
}

// Listeners returns all of them. Some may occur twice.
func (s *Survey) Listeners() (all []Listener) {
	for _, name := range slices.Concat(s.listeners.routines, s.firedListeners.routines) {
		all = append(all, Listener{Name: name})
	}
	for _, t := range s.firedListeners.tables {
		all = append(all, Listener{Name: t.name, Table: true})
	}
	return all
}

// WrittenChangers returns the sorted names of the routines that may change a session, except for those that can do so only
// by a function in C.
func (s *Survey) WrittenChangers() []string { return s.written }

// OfChangers returns a survey that has only such names.
func OfChangers(names []string) *Survey { return &Survey{changers: objects{routines: names}} }

// ChangersBefore returns a survey of the routines and tables that may change a session in this one, and do not in a later one.
// Its Setter names only tables.
func (s *Survey) ChangersBefore(later *Survey) *Survey {
	gone := slices.DeleteFunc(slices.Clone(s.changers.routines), func(name string) bool {
		_, still := slices.BinarySearch(later.changers.routines, name)
		return still
	})
	return &Survey{changers: objects{routines: gone, tables: s.changers.tablesBefore(later.changers)}, setters: objects{tables: s.setters.tablesBefore(later.setters)}}
}

func (o objects) tablesBefore(later objects) []table {
	return slices.DeleteFunc(slices.Clone(o.tables), func(t table) bool {
		_, still := slices.BinarySearchFunc(later.tables, t, table.compare)
		return still
	})
}
