package gateway

import (
	"io"
	"slices"
	"strings"
	"sync"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/script"
	"quorate/sidecar/pgwire"
)

// survey is what the objects of a database do with custom settings, which PostgreSQL cannot list.
type survey struct {
	digest string   // of the catalogs that were read
	names  []string // of the settings that routines, policies, views and defaults set or read

	// setters are the routines that may make a setting whose name is computed, and those that call them.
	setters []string
	// unasked names one of these that runs without being named, as in a trigger or a view; empty: none.
	unasked string
	// localSetters are like setters, but their settings end with the transaction.
	localSetters []string
}

// userRoutines are those of which the source may be SQL, or contain some.
const userRoutines = `pg_catalog.pg_proc p JOIN pg_catalog.pg_language l ON l.oid = p.prolang AND l.lanname NOT IN ('c', 'internal')
	AND p.oid >= 16384 AND p.pronamespace <> ALL (ARRAY(SELECT oid FROM pg_catalog.pg_namespace WHERE nspname IN ('quorate', 'quorate_fence')))`

// surveyDigest changes with any row of the catalogs that a survey reads.
const surveyDigest = `SELECT pg_catalog.concat(pg_catalog.current_database(), ' ', pg_catalog.current_setting('client_encoding'), ' ', pg_catalog.count(*), ' ',
		pg_catalog.sum(pg_catalog.hashtextextended(pg_catalog.concat(o.oid, ' ', o.version), 0)))
	FROM (SELECT oid, xmin FROM pg_catalog.pg_proc WHERE oid >= 16384
		UNION ALL SELECT oid, xmin FROM pg_catalog.pg_rewrite WHERE oid >= 16384
		UNION ALL SELECT oid, xmin FROM pg_catalog.pg_policy
		UNION ALL SELECT oid, xmin FROM pg_catalog.pg_attrdef
		UNION ALL SELECT oid, xmin FROM pg_catalog.pg_type WHERE typdefaultbin IS NOT NULL
		UNION ALL SELECT oid, xmin FROM pg_catalog.pg_constraint WHERE contype = 'c'
		UNION ALL SELECT oid, xmin FROM pg_catalog.pg_trigger WHERE NOT tgisinternal
		UNION ALL SELECT oid, xmin FROM pg_catalog.pg_event_trigger
		UNION ALL SELECT setrole, xmin FROM pg_catalog.pg_db_role_setting) o (oid, version)`

// usesSetting is true of a stored expression that calls current_setting or set_config.
const usesSetting = `::pg_catalog.text OPERATOR(pg_catalog.~) ':funcid (2077|2078|3294) '`

// surveyTexts lists the texts that may name a setting, unless the digest is $1: a routine with its
// language and number, an expression with what it belongs to, or the name in a SET clause or a default of a role.
const surveyTexts = `SELECT 'digest', (` + surveyDigest + `), '', ''
UNION ALL SELECT * FROM (
	SELECT 'routine', coalesce(pg_catalog.pg_get_function_sqlbody(p.oid), p.prosrc), l.lanname::pg_catalog.text, p.oid::pg_catalog.text FROM ` + userRoutines + `
		WHERE p.prosrc OPERATOR(pg_catalog.~*) 'set|execute|show|query_to_xml|ts_stat|ts_rewrite|load' OR p.prosqlbody` + usesSetting + `
	UNION ALL SELECT 'routine', pg_catalog.pg_get_function_arguments(oid), 'sql', oid::pg_catalog.text FROM pg_catalog.pg_proc WHERE oid >= 16384 AND proargdefaults` + usesSetting + `
	UNION ALL SELECT 'routine', 'SELECT set_config($1, $2, $3)', 'sql', oid::pg_catalog.text FROM pg_catalog.pg_proc WHERE oid >= 16384 AND prosrc = 'set_config_by_name'
	UNION ALL SELECT 'routine', 'SELECT set_config($1, $2, $3)', 'sql', aggfnoid::pg_catalog.oid::pg_catalog.text FROM pg_catalog.pg_aggregate
		WHERE 2078 IN (aggtransfn::pg_catalog.oid, aggfinalfn::pg_catalog.oid)
	UNION ALL SELECT 'expression', pg_catalog.pg_get_ruledef(oid), 'view or rule of ' || ev_class::pg_catalog.regclass::pg_catalog.text, '' FROM pg_catalog.pg_rewrite
		WHERE CASE WHEN oid >= 16384 THEN pg_catalog.concat(ev_qual, ev_action)` + usesSetting + ` END
	UNION ALL SELECT 'expression', pg_catalog.concat(pg_catalog.pg_get_expr(polqual, polrelid), ' ', pg_catalog.pg_get_expr(polwithcheck, polrelid)), 'policy ' || polname, '' FROM pg_catalog.pg_policy
		WHERE pg_catalog.concat(polqual, polwithcheck)` + usesSetting + `
	UNION ALL SELECT 'expression', pg_catalog.pg_get_expr(adbin, adrelid), 'default in ' || adrelid::pg_catalog.regclass::pg_catalog.text, '' FROM pg_catalog.pg_attrdef WHERE adbin` + usesSetting + `
	UNION ALL SELECT 'expression', pg_catalog.pg_get_expr(typdefaultbin, 0), 'default of domain ' || typname, '' FROM pg_catalog.pg_type WHERE typdefaultbin` + usesSetting + `
	UNION ALL SELECT 'expression', pg_catalog.pg_get_constraintdef(oid), 'constraint ' || conname, '' FROM pg_catalog.pg_constraint WHERE conbin` + usesSetting + `
	UNION ALL SELECT 'expression', pg_catalog.pg_get_triggerdef(oid), 'trigger ' || tgname, '' FROM pg_catalog.pg_trigger WHERE tgqual` + usesSetting + `
	UNION ALL SELECT DISTINCT 'name', pg_catalog.split_part(c, '=', 1), '', '' FROM ` + userRoutines + `, pg_catalog.unnest(p.proconfig) c
	UNION ALL SELECT 'name', pg_catalog.split_part(c, '=', 1), '', '' FROM pg_catalog.pg_db_role_setting, pg_catalog.unnest(setconfig) c) t
	WHERE (` + surveyDigest + `) <> $1::pg_catalog.text`

// surveyCallers lists the routines in $1 and all that may call them, and whether an object that is no
// routine does.
const surveyCallers = `WITH RECURSIVE callers (oid, name) AS (
		SELECT oid, proname FROM pg_catalog.pg_proc WHERE oid = ANY ($1::pg_catalog.oid[])
		UNION SELECT r.oid, r.proname FROM callers c, LATERAL (
			SELECT p.oid, p.proname FROM ` + userRoutines + ` WHERE pg_catalog.strpos(pg_catalog.lower(p.prosrc), pg_catalog.lower(c.name::pg_catalog.text COLLATE "default")) > 0
				AND p.prosrc OPERATOR(pg_catalog.~*) pg_catalog.concat('(^|[^[:alnum:]_])', pg_catalog.regexp_replace(c.name, '[^[:alnum:]_]', '.', 'g'), '($|[^[:alnum:]_])')
			UNION ALL SELECT p.oid, p.proname FROM pg_catalog.pg_depend d JOIN pg_catalog.pg_proc p ON p.oid = d.objid
				WHERE d.classid = 'pg_catalog.pg_proc'::pg_catalog.regclass AND d.refclassid = d.classid AND d.refobjid = c.oid) r)
	SELECT c.name::pg_catalog.text, EXISTS (SELECT FROM pg_catalog.pg_depend d
		WHERE d.refclassid = 'pg_catalog.pg_proc'::pg_catalog.regclass AND d.refobjid = c.oid AND d.classid <> d.refclassid) FROM callers c`

// newSurvey reads the rows of surveyTexts. It asks the server if routines make settings with computed
// names.
func newSurvey(conn io.ReadWriter, digest string, texts [][]string) (s *survey, reported []byte, err error) {
	s = &survey{digest: digest}
	var setters, localSetters []string
	for _, row := range texts {
		var e sqltext.Effects
		switch kind, text := row[0], row[1]; kind {
		case "name":
			e.Names = []string{text}
		case "routine":
			if e = sqltext.Routine(row[2], text); e.Lasting {
				setters = append(setters, row[3])
			} else if e.Computed {
				localSetters = append(localSetters, row[3])
			}
		default:
			if e = sqltext.Statement(text); e.Lasting {
				s.unasked = row[2]
			}
		}
		s.names = append(s.names, e.Names...)
	}
	s.names = customNames(s.names)
	rows, reported, err := callersOf(conn, setters)
	if err != nil {
		return nil, reported, err
	}
	for _, row := range rows {
		if s.setters = append(s.setters, row[0]); row[1] == "t" {
			s.unasked = "routine " + row[0]
		}
	}
	rows, more, err := callersOf(conn, localSetters)
	if reported = append(reported, more...); err != nil {
		return nil, reported, err
	}
	for _, row := range rows {
		s.localSetters = append(s.localSetters, row[0])
	}
	return s, reported, nil
}

// callersOf returns the rows of surveyCallers.
func callersOf(conn io.ReadWriter, routines []string) (rows [][]string, reported []byte, err error) {
	if len(routines) == 0 {
		return nil, nil, nil
	}
	var request script.Script
	request.Run(withoutTimeout)
	request.Run(surveyCallers, "{"+strings.Join(routines, ",")+"}")
	if rows, reported, err = request.Send(conn); err != nil {
		return nil, reported, err
	}
	if len(rows) == 0 || slices.ContainsFunc(rows, func(row []string) bool { return len(row) != 2 }) {
		return nil, reported, pgwire.ErrMalformed
	}
	return rows[1:], reported, nil
}

// commitSetting is the setting with which a transaction asks to commit early. The server obeys it.
const commitSetting = "quorate.commit"

// customNames returns those of custom settings that move with a session, sorted and each once. The
// others of Quorate belong to a transaction, a server or the start-up packet.
func customNames(lists ...[]string) []string {
	names := slices.DeleteFunc(slices.Concat(lists...), func(name string) bool {
		return !sqltext.IsCustom(name) || strings.HasPrefix(name, "quorate.") && name != routing.ShardSetting && name != routing.ReadSetting && name != commitSetting
	})
	slices.Sort(names)
	return slices.Compact(names)
}

// setter names what may have made a setting with a computed name in a session that has used some words;
// empty: nothing.
func (s *survey) setter(words *sqltext.Vocabulary) string {
	return firstUsed(s.setters, s.unasked, words)
}

// firstUsed names one of some routines that a session with these words may have called, or else returns unasked.
func firstUsed(routines []string, unasked string, words *sqltext.Vocabulary) string {
	if i := slices.IndexFunc(routines, words.MayHave); i >= 0 {
		return "routine " + routines[i]
	}
	return unasked
}

// surveys has the last survey of each region's server, so that few of the sessions that move make one.
type surveys struct {
	mu   sync.Mutex
	last map[string]*survey
}

// of returns a survey that may be out of date, or of another database.
func (s *surveys) of(region string) *survey {
	s.mu.Lock()
	defer s.mu.Unlock()
	if last := s.last[region]; last != nil {
		return last
	}
	return &survey{}
}

func (s *surveys) put(region string, one *survey) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.last == nil {
		s.last = map[string]*survey{}
	}
	s.last[region] = one
}
