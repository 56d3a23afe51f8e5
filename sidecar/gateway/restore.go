package gateway

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/script"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/pgwire"
)

const ownStatement = tracker.OwnStatement

// state is what a session has beside its data, as the server tells it between two
// transactions.
type state struct {
	settings [][2]string // in the order in which they are made
	timeout  string      // of the client's statements
	jit      string      // empty: the client has not set it
	channels []string
	prepared []prepared
	types    string        // digest of the types that the database defines
	learned  string        // those that the client has looked up, with their numbers
	numbers  string        // the latter alone
	takes    string        // the types of the prepared statements' parameters, see parameterTypes
	declared string        // those of them that the database defines, see declaredTypes
	reported []byte        // what the server had to tell the client meanwhile
	place    routing.Place // as it is by now

	unnamed  *pgproto3.Parse   // the unnamed statement, if the client has yet to run it
	defaults string            // see roleDefaults
	deferred map[string][]byte // see tracker.Defer
	unset    []string          // custom settings that the session does not have
}

type prepared struct {
	name, statement string
	sql             bool // by PREPARE; otherwise by a message
	types           []uint32
}

// immovableError says why a session cannot go on with another server.
type immovableError struct{ reason string }

func (e *immovableError) Error() string { return e.reason }

// digestOfTypes changes when a type that a driver may know by its number has another one.
const digestOfTypes = `SELECT pg_catalog.concat(pg_catalog.count(*), ' ', pg_catalog.sum(pg_catalog.hashtextextended(pg_catalog.concat(t.oid, ' ', n.nspname, ' ', t.typname), 0)))` +
	knownTypes + " AND t.typcategory <> 'A'"

// learnedTypes are those with the numbers in $1, and their numbers.
const learnedTypes = `SELECT pg_catalog.concat(pg_catalog.string_agg(pg_catalog.concat(t.oid, ' ', n.nspname, ' ', t.typname), ',' ORDER BY t.oid)),
	pg_catalog.concat('{', pg_catalog.string_agg(t.oid::pg_catalog.text, ','), '}')` + knownTypes + " AND t.oid = ANY ($1::pg_catalog.oid[])"

// knownTypes are those that drivers may know by their numbers. Types of tables' rows are left
// out: every table has one, and drivers do not use them. So are those of which the client gets no
// values: in schemas that its role may not use, such as another application's, and those that
// exist only in indexes, as pg_trgm and btree_gist make them.
const knownTypes = `
	FROM pg_catalog.pg_type t JOIN pg_catalog.pg_type e ON e.oid = CASE t.typcategory WHEN 'A' THEN t.typelem ELSE t.oid END
	JOIN pg_catalog.pg_namespace n ON n.oid = t.typnamespace LEFT JOIN pg_catalog.pg_class c ON c.oid = e.typrelid
	WHERE t.oid >= 16384 AND (e.typrelid = 0 OR c.relkind = 'c') AND n.nspname NOT IN ('quorate', 'quorate_fence')
	AND e.oid <> ALL (ARRAY(SELECT opckeytype FROM pg_catalog.pg_opclass EXCEPT SELECT opcintype FROM pg_catalog.pg_opclass))
	AND EXISTS (SELECT FROM pg_catalog.aclexplode(coalesce(n.nspacl, pg_catalog.acldefault('n', n.nspowner))) a WHERE a.grantee = 0 OR pg_catalog.pg_has_role(session_user, a.grantee, 'MEMBER'))`

// parameterTypes lists the parameters of the prepared statements that take types of the database. Of types whose
// binary form contains numbers of types it tells their own number too.
const parameterTypes = `SELECT pg_catalog.concat(pg_catalog.string_agg(pg_catalog.concat_ws(' ', s.name, p.at, p.type, CASE WHEN t.oid >= 16384 AND t.typcategory IN ('A', 'C', 'R') THEN pg_catalog.concat(t.oid, ' ', t.typelem) END), ',' ORDER BY s.name, p.at))
	FROM pg_catalog.pg_prepared_statements s, pg_catalog.unnest(s.parameter_types) WITH ORDINALITY p (type, at) JOIN pg_catalog.pg_type t ON t.oid = p.type
	WHERE s.name <> '` + ownStatement + `' AND 16384 <= ANY (s.parameter_types::pg_catalog.oid[])`

// declaredTypes is an array of the database's own types that prepared statements take, each with
// its number. sameTypes returns the numbers of those in $1 that a server has too.
const (
	numberedType  = `pg_catalog.concat(t.oid, ' ', (SELECT n.nspname FROM pg_catalog.pg_namespace n WHERE n.oid = t.typnamespace), ' ', t.typname)`
	declaredTypes = `SELECT pg_catalog.concat(pg_catalog.array_agg(` + numberedType + `)) FROM pg_catalog.pg_type t
	WHERE t.oid >= 16384 AND t.oid = ANY (ARRAY(SELECT pg_catalog.unnest(parameter_types::pg_catalog.oid[]) FROM pg_catalog.pg_prepared_statements))`
	sameTypes = `SELECT t.oid FROM pg_catalog.unnest($1::pg_catalog.text[]) d JOIN pg_catalog.pg_type t ON t.oid = pg_catalog.split_part(d, ' ', 1)::pg_catalog.oid
	WHERE d = ` + numberedType
)

// roleDefaults lists what the defaults of role and database gave a session when it logged in. They may have
// been changed since.
const roleDefaults = `SELECT pg_catalog.concat(pg_catalog.string_agg(pg_catalog.concat(name, '=', reset_val), ' ' ORDER BY name COLLATE "C")) FROM pg_catalog.pg_settings
	WHERE source IN ('global', 'database', 'user', 'database user') AND pg_catalog.strpos(name, '.') = 0`

// lastStep gives a session its statement_timeout, $1. It returns its defaults, and whether it has one of the
// custom settings in $2.
const lastStep = `SELECT pg_catalog.set_config('statement_timeout', $1, false), (` + roleDefaults + `),
	EXISTS (SELECT FROM pg_catalog.unnest($2::pg_catalog.text[]) n WHERE pg_catalog.current_setting(n, true) <> '')`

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
SELECT 1, 'immovable', 'the role that it has set was renamed', '', '' WHERE pg_catalog.current_setting('role') NOT IN ('none', current_user::pg_catalog.text)
UNION ALL
SELECT CASE name WHEN 'client_encoding' THEN 2 ELSE 3 END, 'setting', name, pg_catalog.current_setting(name), ''
	FROM pg_catalog.pg_settings WHERE source = 'session' AND name NOT IN ('statement_timeout', 'jit', 'transaction_isolation', 'transaction_read_only', 'transaction_deferrable')
UNION ALL
SELECT 4, CASE WHEN value IS NULL THEN 'unset' ELSE 'setting' END, name, value, '' FROM (
	SELECT name, pg_catalog.current_setting(name, true) AS value FROM pg_catalog.unnest($1::pg_catalog.text[]) name
		WHERE pg_catalog.lower(name) NOT IN (SELECT pg_catalog.lower(s.name) FROM pg_catalog.pg_settings s)) s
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

// withoutJIT lasts to the end of the transaction. With a setting such as enable_seqscan = off, the server would
// take seconds to compile the gateway's questions.
const withoutJIT = `pg_catalog.set_config('jit', 'off', true)`

// withoutTimeout begins a script: the client's statement_timeout is not meant for what follows it.
const withoutTimeout = `SELECT pg_catalog.set_config('statement_timeout', '0', true), ` + withoutJIT

// ownTimeout returns the client's statement_timeout, and sets $1 milliseconds instead. It is as short as can be.
const ownTimeout = `SELECT pg_catalog.current_setting('statement_timeout'), pg_catalog.set_config('statement_timeout', $1, true)`

// ownJIT returns the value of jit if the client has set one, and turns it off.
const ownJIT = `SELECT pg_catalog.concat((SELECT setting FROM pg_catalog.pg_settings WHERE name = 'jit' AND source = 'session')), ` + withoutJIT

// question is what the gateway knows of a session before it asks the server.
type question struct {
	user     string
	names    []string // of the custom settings that the client has named
	types    tracker.KnownTypes
	unnamed  []byte        // see tracker.Unnamed
	within   time.Duration // bounds each statement; 0: nothing does
	canDefer func(statement string) bool
	survey   *survey // of the database; readState brings it up to date
}

// readState asks the server of a session that is idle. Of one that cannot move it returns
// the place too. It returns nil if the answer is not complete.
func readState(conn io.ReadWriter, q *question) (*state, error) {
	s := &state{}
	for range surveysMax {
		names := customNames(q.names, q.survey.names)
		rows, texts, err := s.ask(conn, q, names)
		if err == nil && texts[0][1] != q.survey.digest {
			var now *survey
			var reported []byte
			if now, reported, err = newSurvey(conn, texts[0][1], texts[1:]); err == nil {
				q.survey = now
			}
			s.reported = append(s.reported, reported...)
		}
		if refused, ok := errors.AsType[script.SQLState](err); ok {
			return s, &immovableError{"its server did not say what it has: " + refused.Error()}
		}
		if err != nil {
			return nil, err
		}
		if len(customNames(names, q.survey.names)) == len(names) { // else there are more to ask for
			if err := s.take(rows); err != nil {
				return s, err
			}
			return s.revalidate(conn, q)
		}
	}
	return s, &immovableError{"the routines of its database keep changing"}
}

// surveysMax is how often readState asks, if each survey finds further names.
const surveysMax = 3

// rollBack ends the gateway's transaction after its ROLLBACK was hit by a request to cancel, or by the
// client's statement_timeout.
func rollBack(conn io.ReadWriter) (reported []byte, err error) {
	for range askTries {
		var request script.Script
		request.Sync()
		request.Run("ROLLBACK")
		_, more, err := request.Send(conn)
		reported = append(reported, more...)
		if err != nil && !script.IsSQLState(err) {
			return reported, err
		}
		if request.Status == tracker.Idle {
			return reported, nil
		}
	}
	return reported, errors.New("the server has not ended the gateway's transaction")
}

// ask returns the rows of askState, and, if the question has a survey, those of surveyTexts with the digest first.
func (s *state) ask(conn io.ReadWriter, q *question, names []string) (rows, texts [][]string, err error) {
	var request script.Script
	request.Run("BEGIN ISOLATION LEVEL READ COMMITTED") // the session's default may wait for a safe snapshot
	request.Run(ownTimeout, strconv.FormatInt(q.within.Milliseconds(), 10))
	request.Run(ownJIT)
	request.Run(learnedTypes, array(q.types.Numbers))
	// No name has a character that needs more than the quotes.
	request.Run(askState, array(names), q.user, strconv.FormatBool(q.types.Told || q.types.All))
	if q.survey != nil {
		request.Run(surveyTexts, q.survey.digest)
	}
	request.Sync()
	request.Run("ROLLBACK")
	all, reported, err := request.Send(conn)
	if script.IsSQLState(err) && request.Status != tracker.Idle {
		more, failed := rollBack(conn)
		reported, err = append(reported, more...), cmp.Or(failed, err)
	}
	if s.reported = append(s.reported, reported...); err != nil {
		return nil, nil, err
	}
	if len(all) < 3 || slices.ContainsFunc(all[:3], func(row []string) bool { return len(row) != 2 }) {
		return nil, nil, pgwire.ErrMalformed
	}
	s.timeout, s.jit, s.learned, s.numbers = all[0][0], all[1][0], all[2][0], all[2][1]
	for _, row := range all[3:] {
		switch {
		case len(row) == 5:
			rows = append(rows, row)
		case len(row) != 4:
			return nil, nil, pgwire.ErrMalformed
		case row[0] == "digest":
			texts = slices.Insert(texts, 0, row)
		default:
			texts = append(texts, row)
		}
	}
	if len(texts) == 0 && q.survey != nil {
		return nil, nil, pgwire.ErrMalformed
	}
	return rows, texts, nil
}

// array returns an array as SQL has it.
func array[T string | uint32](elements []T) string {
	quoted := make([]string, len(elements))
	for i, e := range elements {
		quoted[i] = fmt.Sprintf(`"%v"`, e)
	}
	return "{" + strings.Join(quoted, ",") + "}"
}

// take reads all rows of askState, and returns the first reason why the session cannot move.
func (s *state) take(rows [][]string) (obstacle error) {
	for _, row := range rows {
		switch kind, name, value := row[1], row[2], row[3]; kind {
		case "place":
			s.place = routing.Place{Shard: name, Schema: value}
		case "immovable":
			obstacle = cmp.Or(obstacle, error(&immovableError{name}))
		case "setting":
			s.settings = append(s.settings, [2]string{name, value})
		case "unset":
			s.unset = append(s.unset, name)
		case "defaults":
			s.defaults = name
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
			return p, &immovableError{"it has a prepared statement that cannot be found in the query string that made it"}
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

// sharedTypes returns the numbers of the declared types that mean the same to another server,
// and whether any type had another number there, or was missing because replay is behind.
func (s *state) sharedTypes(conn io.ReadWriter) (shared []uint32, differed bool, reported []byte, err error) {
	if s.declared == "" {
		return nil, false, nil, nil
	}
	var request script.Script
	request.Run("SET statement_timeout = 0")
	request.Run(digestOfTypes)
	request.Run(sameTypes, s.declared)
	rows, reported, err := request.Send(conn)
	if err != nil {
		return nil, false, nil, err
	}
	if len(rows) == 0 {
		return nil, false, nil, pgwire.ErrMalformed
	}
	for _, row := range rows[1:] {
		oid, err := strconv.ParseUint(strings.Join(row, ""), 10, 32)
		if err != nil {
			return nil, false, nil, pgwire.ErrMalformed
		}
		shared = append(shared, uint32(oid))
	}
	return shared, !slices.Equal(rows[0], []string{s.types}), reported, nil
}

// inferred returns the types of parameters without those of the database that are not shared: the
// server infers these, as it mostly did before.
func inferred(types, shared []uint32) []uint32 {
	types = slices.Clone(types)
	for i, oid := range types {
		if oid >= tracker.FirstOwnOID && !slices.Contains(shared, oid) {
			types[i] = 0
		}
	}
	return types
}

// customNames lists the custom settings that the session has.
func (s *state) customNames() []string {
	names := make([]string, len(s.settings))
	for i, setting := range s.settings {
		names[i] = setting[0]
	}
	return customNames(names)
}

// restore gives a new session the state of another. It returns what the server reported
// of its settings meanwhile, and whether types that the client was told of have other
// numbers there. If it has looked such a type up, it may use the old number.
func (s *state) restore(conn io.ReadWriter, knows tracker.KnownTypes) (reported []byte, renumbered bool, err error) {
	for _, p := range s.prepared {
		knows.Told = knows.Told || slices.ContainsFunc(p.types, func(oid uint32) bool { return oid >= tracker.FirstOwnOID })
	}
	shared, differed, earlier, err := s.sharedTypes(conn)
	if err != nil {
		return nil, false, err
	}
	request := script.Script{}
	request.Run("SET statement_timeout = 0")
	request.Run("DEALLOCATE ALL") // what an attempt that failed has prepared, which no rollback removes
	learned := 0                  // rows about them
	if s.learned != "" {
		request.Run(learnedTypes, s.numbers)
		learned = 1
	}
	if knows.Told || knows.All {
		request.Run(digestOfTypes)
	}
	for _, setting := range s.settings {
		request.Run("SELECT pg_catalog.set_config($1, $2, false)", setting[0], setting[1])
	}
	if s.jit != "" {
		request.Run("SELECT pg_catalog.set_config('jit', $1, false)", s.jit)
	}
	request.Run("SELECT " + withoutJIT)
	for _, channel := range s.channels {
		request.Run("LISTEN " + pgx.Identifier{channel}.Sanitize())
	}
	for _, p := range s.prepared {
		if p.sql {
			request.Run(p.statement)
		} else {
			request.Add(&pgproto3.Parse{Name: p.name, Query: p.statement, ParameterOIDs: inferred(p.types, shared)})
		}
	}
	if knows.Told || knows.All {
		request.Run(parameterTypes)
	}
	if s.unnamed != nil {
		request.Add(&pgproto3.Parse{Query: s.unnamed.Query, ParameterOIDs: inferred(s.unnamed.ParameterOIDs, shared)})
	}
	request.Run(lastStep, s.timeout, array(s.unset))
	rows, reported, err := request.Send(conn)
	const why = "types have other numbers in the other region, and its driver may remember them"
	misled := learned > 0 && len(rows) > 0 && rows[0][0] != s.learned
	renumbered = (knows.Told || knows.All) && (len(rows) <= learned || !slices.Equal(rows[learned], []string{s.types}))
	switch {
	case err != nil && (misled || renumbered && len(rows) > learned): // or replay is behind
		return nil, false, fmt.Errorf("%s (%w)", why, err)
	case err != nil:
		return nil, false, err
	case misled || renumbered && knows.All || (renumbered || differed) && !slices.Equal(rows[len(rows)-2], []string{s.takes}):
		return nil, false, &immovableError{why}
	case len(rows) == 0 || !slices.Equal(rows[len(rows)-1][1:], []string{s.defaults, "f"}):
		return nil, false, &immovableError{"the defaults of its role or database have changed since it began"}
	}
	return append(earlier, reported...), renumbered, nil
}
