package gateway

import (
	"context"
	"io"
	"slices"
	"strings"
	"sync"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/script"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/pgwire"
)

// changers are the objects of a database that may change a session without its statements showing it.
type changers struct {
	routines []string // with all that call them
	unasked  string   // one that runs without being named, as a trigger does; empty: none
}

// statelessExtensions have volatile functions in C, none of which leaves anything in a session that a later
// statement relies on.
const statelessExtensions = `'pgcrypto', 'uuid-ossp', 'pg_stat_statements', 'pgstattuple', 'pg_buffercache', 'pg_prewarm', 'pg_visibility',
	'pg_freespacemap', 'amcheck', 'pageinspect', 'hstore', 'intarray', 'citext', 'ltree', 'vector'`

// changesInExpression is true of a stored expression that calls set_config or takes an advisory lock for the session.
const changesInExpression = `::pg_catalog.text OPERATOR(pg_catalog.~) ':funcid (2078|288[0-36-9]) '`

// askChangers lists candidates: routines with their source and language, routines in C, and expressions.
const askChangers = `SELECT 'routine', p.oid::pg_catalog.text, pg_catalog.concat(coalesce(pg_catalog.pg_get_function_sqlbody(p.oid), p.prosrc), '; SELECT ',
		CASE WHEN p.proargdefaults IS NOT NULL THEN pg_catalog.pg_get_function_arguments(p.oid) END, ' ', p.proconfig), l.lanname::pg_catalog.text FROM ` + userRoutines + `
	UNION ALL SELECT 'C', p.oid::pg_catalog.text, '', '' FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_language l ON l.oid = p.prolang AND l.lanname IN ('c', 'internal')
		WHERE p.oid >= 16384 AND p.provolatile = 'v' AND p.prokind <> 'a' AND p.pronamespace <> ALL (ARRAY(SELECT oid FROM pg_catalog.pg_namespace WHERE nspname IN ('quorate', 'quorate_fence')))
		AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend d JOIN pg_catalog.pg_extension e ON e.oid = d.refobjid
			WHERE d.classid = 'pg_catalog.pg_proc'::pg_catalog.regclass AND d.objid = p.oid AND d.deptype = 'e' AND e.extname IN (` + statelessExtensions + `))
	UNION ALL SELECT 'expression', 'a view or rule of ' || ev_class::pg_catalog.regclass::pg_catalog.text, '', '' FROM pg_catalog.pg_rewrite
		WHERE CASE WHEN oid >= 16384 THEN pg_catalog.concat(ev_qual, ev_action)` + changesInExpression + ` END
	UNION ALL SELECT 'expression', 'policy ' || polname, '', '' FROM pg_catalog.pg_policy WHERE pg_catalog.concat(polqual, polwithcheck)` + changesInExpression + `
	UNION ALL SELECT 'expression', 'a default in ' || adrelid::pg_catalog.regclass::pg_catalog.text, '', '' FROM pg_catalog.pg_attrdef WHERE adbin` + changesInExpression + `
	UNION ALL SELECT 'expression', 'the default of domain ' || typname, '', '' FROM pg_catalog.pg_type WHERE typdefaultbin` + changesInExpression + `
	UNION ALL SELECT 'expression', 'constraint ' || conname, '', '' FROM pg_catalog.pg_constraint WHERE conbin` + changesInExpression + `
	UNION ALL SELECT 'expression', 'trigger ' || tgname, '', '' FROM pg_catalog.pg_trigger WHERE tgqual` + changesInExpression

// findChangers asks a server.
func findChangers(conn io.ReadWriter) (*changers, error) {
	var request script.Script
	request.Run(withoutTimeout)
	request.Run(askChangers)
	rows, _, err := request.Send(conn)
	if err != nil {
		return nil, err
	}
	found := &changers{}
	var written, compiled []string
	for _, row := range rows[min(1, len(rows)):] {
		switch {
		case len(row) != 4:
			return nil, pgwire.ErrMalformed
		case row[0] == "expression":
			found.unasked = row[1]
		case row[0] == "C":
			compiled = append(compiled, row[1])
		case sqltext.RoutineMayChangeSession(row[3], row[2]) || namesWeakening(row[2]):
			written = append(written, row[1])
		}
	}
	if rows, _, err = callersOf(conn, written); err != nil {
		return nil, err
	}
	for _, row := range rows {
		if found.routines = append(found.routines, row[0]); row[1] == "t" {
			found.unasked = "routine " + row[0]
		}
	}
	// Most functions in C that other objects depend on belong to types and indexes, so only a name counts.
	rows, _, err = callersOf(conn, compiled)
	for _, row := range rows {
		found.routines = append(found.routines, row[0])
	}
	return found, err
}

func namesWeakening(text string) bool {
	text = sqltext.Lower(text)
	return slices.ContainsFunc(tracker.Weakening, func(name string) bool { return strings.Contains(text, name) })
}

// changerSurveys has the next leader asked once for all sessions that come to it.
type changerSurveys struct {
	mu    sync.Mutex
	shard map[string]*changerSurvey
}

type changerSurvey struct {
	leader context.Context // of a leadership
	turn   chan struct{}   // holds a token while a session asks or reads found
	found  *changers
}

// of returns the changers as they were after a region began to lead. It may ask on conn.
func (s *changerSurveys) of(ctx context.Context, leader routing.Leadership, conn io.ReadWriter) (_ *changers, err error) {
	s.mu.Lock()
	one := s.shard[leader.Shard]
	if one == nil || one.leader != leader.Ctx {
		if one = (&changerSurvey{leader: leader.Ctx, turn: make(chan struct{}, 1)}); s.shard == nil {
			s.shard = map[string]*changerSurvey{}
		}
		s.shard[leader.Shard] = one
	}
	s.mu.Unlock()
	select {
	case one.turn <- struct{}{}:
		defer func() { <-one.turn }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if one.found == nil {
		found, err := findChangers(conn)
		if err != nil {
			return nil, err
		}
		one.found = found
	}
	return one.found, nil
}
