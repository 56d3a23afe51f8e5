package state

import (
	"cmp"
	"errors"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/graph"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/script"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

const ownStatement = tracker.OwnStatement

// roleDefaults lists what the defaults of role and database gave a session when it logged in. They may have
// been changed since.
const roleDefaults = `SELECT pg_catalog.concat(pg_catalog.string_agg(pg_catalog.concat(name, '=', reset_val), ' ' ORDER BY name COLLATE "C")) FROM pg_catalog.pg_settings
	WHERE source IN ('global', 'database', 'user', 'database user') AND pg_catalog.strpos(name, '.') = 0`

// hasOrigin needs no privilege. A local database lacks the function, and so does one of an earlier version. ts_stat
// runs a query from a string, which the server does not parse before.
const hasOrigin = `CASE WHEN NOT EXISTS (SELECT FROM pg_catalog.pg_proc WHERE proname = 'has_origin' AND pronamespace = pg_catalog.to_regnamespace('quorate')) THEN false
	ELSE EXISTS (SELECT FROM pg_catalog.ts_stat('SELECT ''origin''::pg_catalog.tsvector WHERE quorate.has_origin()')) END`

// askState is run in the client's own session, with its rights. $1 are the names of custom
// settings that it may have. $3 says
// that the client may know any type by its number. Clients wait for the answer, hundreds of them
// at once: each CASE keeps a scan from running that seldom finds anything.
const askState = `
SELECT 0, 'place', a.shard, a.schema, '' FROM (` + routing.AskPlace + `) a (shard, schema)
UNION ALL
SELECT 1, 'immovable', 'it has temporary tables or functions', '', '' WHERE CASE WHEN pg_catalog.pg_my_temp_schema() = 0 THEN false
	ELSE EXISTS (SELECT FROM pg_catalog.pg_depend WHERE refclassid = 'pg_catalog.pg_namespace'::pg_catalog.regclass AND refobjid = pg_catalog.pg_my_temp_schema()) END
UNION ALL
SELECT 1, 'immovable', 'it holds advisory locks', '', '' WHERE EXISTS (SELECT FROM pg_catalog.pg_locks WHERE pid = pg_catalog.pg_backend_pid() AND locktype = 'advisory')
UNION ALL
SELECT 1, 'immovable', 'it has a cursor WITH HOLD', '', '' WHERE EXISTS (SELECT FROM pg_catalog.pg_cursors WHERE is_holdable)
UNION ALL
SELECT 1, 'immovable', 'it has a temporary replication slot', '', '' WHERE EXISTS (SELECT FROM pg_catalog.pg_replication_slots WHERE active_pid = pg_catalog.pg_backend_pid())
UNION ALL
SELECT 1, 'immovable', 'it has a replication origin', '', '' WHERE ` + hasOrigin + `
UNION ALL
SELECT 1, 'immovable', 'the role that it has set was renamed', '', '' WHERE pg_catalog.current_setting('role') NOT IN ('none', current_user::pg_catalog.text)
UNION ALL
SELECT CASE name WHEN 'client_encoding' THEN 2 ELSE 3 END, 'setting', name, pg_catalog.current_setting(name), ''
	FROM pg_catalog.pg_settings WHERE source = 'session' AND name NOT IN ('statement_timeout', 'jit', 'transaction_isolation', 'transaction_read_only', 'transaction_deferrable')
UNION ALL
SELECT 4, CASE WHEN value IS NULL THEN 'unset' ELSE 'setting' END, name, value, '' FROM (
	SELECT name, pg_catalog.current_setting(name, true) AS value FROM pg_catalog.unnest($1::pg_catalog.text[]) name
		WHERE pg_catalog.lower(name COLLATE pg_catalog."C") NOT IN (SELECT pg_catalog.lower(s.name COLLATE pg_catalog."C") FROM pg_catalog.pg_settings s)) s
UNION ALL
SELECT 4, 'defaults', (` + roleDefaults + `), '', ''
UNION ALL
SELECT 5, 'setting', 'session_authorization', session_user::pg_catalog.text, '' WHERE session_user <> $2::pg_catalog.text
UNION ALL
SELECT 6, 'setting', 'role', pg_catalog.current_setting('role'), ''
UNION ALL
SELECT 7, 'listen', c, '', '' FROM pg_catalog.pg_listening_channels() c
UNION ALL
SELECT 8, CASE WHEN from_sql THEN 'sql' ELSE 'message' END, name, statement, parameter_types::pg_catalog.oid[]::pg_catalog.text FROM pg_catalog.pg_prepared_statements
	WHERE name <> '` + ownStatement + `'
UNION ALL
SELECT 9, 'types', (` + digestOfTypes + `), (` + parameterTypes + `), (` + declaredTypes + `)
	WHERE CASE WHEN $3::pg_catalog.bool THEN true ELSE EXISTS (SELECT FROM pg_catalog.pg_prepared_statements p, pg_catalog.unnest(p.parameter_types::pg_catalog.oid[]) t WHERE t >= 16384) END
ORDER BY 1`

// ownTimeout returns the client's statement_timeout, and sets $1 milliseconds instead. It is as short as can be.
const ownTimeout = `SELECT pg_catalog.current_setting('statement_timeout'), pg_catalog.set_config('statement_timeout', $1, true)`

// ownJIT returns the value of jit if the client has set one, and turns it off.
const ownJIT = `SELECT pg_catalog.concat((SELECT setting FROM pg_catalog.pg_settings WHERE name = 'jit' AND source = 'session')), ` + withoutJIT

// routineNames lists the names of all routines, and those of the tables that can be written.
const routineNames = `SELECT DISTINCT proname, 'routine', 0 FROM pg_catalog.pg_proc
	UNION ALL SELECT DISTINCT relname, 'table', 0 FROM pg_catalog.pg_class WHERE oid >= 16384 AND relkind IN ('r', 'p', 'v', 'f')`

// Question is what the gateway knows of a session before it asks the server.
type Question struct {
	User   string
	Names  []string // of the custom settings that the client has named
	Types  tracker.KnownTypes
	Within time.Duration // bounds each statement; 0: nothing does
	Prunes bool          // see tracker.Crowded

	// These are for a session that moves now.
	Survey   *Survey // of the database, which Read brings up to date; nil: the state is read ahead of time
	Unnamed  []byte  // see tracker.Unnamed
	CanDefer func(statement string) bool
}

// surveysMax is how often Read asks, if each survey finds further names.
const surveysMax = 3

// Read asks the server of a session that is idle. Of one that cannot move it returns what it has learned, and an
// *Immovable. It returns nil if the answer is not complete.
func Read(conn io.ReadWriter, q *Question) (*State, error) {
	s := &State{}
	for range surveysMax {
		names := q.customNames()
		rows, digest, err := s.ask(conn, q, names)
		if err == nil && q.Survey != nil && digest != q.Survey.digest {
			var now *Survey
			if now, err = TakeSurvey(askerIn(conn, &s.Reported)); err == nil {
				q.Survey = now
			}
		}
		if refused, ok := errors.AsType[script.SQLState](err); ok {
			return s, &Immovable{Reason: "its server did not say what it has: " + refused.Error(), cause: refused}
		}
		if err != nil {
			return nil, err
		}
		if len(CustomNames(names, q.customNames())) > len(names) { // there are more to ask for
			continue
		}
		if err := s.take(rows); err != nil || q.Survey == nil {
			return s, err
		}
		return s.revalidate(conn, q)
	}
	return s, &Immovable{Reason: "the routines of its database keep changing"}
}

func (q *Question) customNames() []string {
	if q.Survey == nil {
		return CustomNames(q.Names)
	}
	return CustomNames(q.Names, q.Survey.names)
}

// ask returns the rows of askState, and the digest of the catalogs if the question has a survey.
func (s *State) ask(conn io.ReadWriter, q *Question, names []string) (rows [][]string, digest string, err error) {
	all, err := inTransaction(conn, &s.Reported, func(request *script.Script) {
		request.Run(ownTimeout, strconv.FormatInt(q.Within.Milliseconds(), 10))
		request.Run(ownJIT)
		request.Run(learnedTypes, array(q.Types.Numbers))
		// No name has a character that needs more than the quotes.
		request.Run(askState, array(names), q.User, strconv.FormatBool(q.Types.Told || q.Types.All))
		if q.Survey != nil {
			request.Run(graph.DeepVersion)
		}
		if q.Prunes {
			request.Run(routineNames)
		}
	})
	if err != nil {
		return nil, "", err
	}
	if len(all) < 3 || slices.ContainsFunc(all[:3], func(row []string) bool { return len(row) != 2 }) {
		return nil, "", pgwire.ErrMalformed
	}
	s.timeout, s.learned, s.numbers = sqltext.Setting{Name: timeoutSetting, Value: all[0][0]}, all[2][0], all[2][1]
	if jit := all[1][0]; jit != "" {
		rows = append(rows, []string{"", "setting", "jit", jit, ""})
	}
	if q.Prunes {
		s.routines = &sqltext.Calls{}
	}
	for _, row := range all[3:] {
		switch {
		case len(row) == 5:
			rows = append(rows, row)
		case len(row) == 1:
			digest = row[0]
		case len(row) == 3 && q.Prunes && row[1] == "table":
			s.routines.Add(sqltext.TargetOf(row[0], true))
		case len(row) == 3 && q.Prunes:
			s.routines.Add(sqltext.NameOf(row[0]))
		default:
			return nil, "", pgwire.ErrMalformed
		}
	}
	return rows, digest, nil
}

// take reads all rows of askState, and returns the first reason why the session cannot move.
func (s *State) take(rows [][]string) (obstacle error) {
	for _, row := range rows {
		switch kind, name, value := row[1], row[2], row[3]; kind {
		case "place":
			s.Place = routing.Place{Shard: name, Schema: value}
		case "immovable":
			obstacle = cmp.Or(obstacle, error(&Immovable{Reason: name}))
		case "setting":
			s.settings = append(s.settings, sqltext.Setting{Name: name, Value: value})
		case "unset":
			s.unset = append(s.unset, name)
		case "defaults":
			s.defaults = &name
		case "listen":
			s.channels = append(s.channels, name)
		case "sql", "message":
			p, err := newPrepared(name, value, row[4], kind == "sql")
			s.prepared, obstacle = append(s.prepared, p), cmp.Or(obstacle, err)
		case "types":
			s.types, s.takes, s.declared = name, value, row[4]
		}
	}
	return obstacle
}

// newPrepared reads a row of pg_prepared_statements. For a PREPARE it has the whole query string.
func newPrepared(name, text, types string, sql bool) (prepared, error) {
	p := prepared{name: name, statement: text, sql: sql}
	if sql {
		standard, found := sqltext.Prepare(text, name, false)
		if escaped, too := sqltext.Prepare(text, name, true); !found || too && escaped != standard {
			return p, &Immovable{Reason: "it has a prepared statement that cannot be found in the query string that made it"}
		}
		p.statement = standard
	}
	for _, number := range strings.FieldsFunc(types, func(r rune) bool { return r < '0' || r > '9' }) {
		oid, err := strconv.ParseUint(number, 10, 32)
		if err != nil {
			return p, err
		}
		p.types = append(p.types, uint32(oid))
	}
	return p, nil
}
