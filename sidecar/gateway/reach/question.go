package reach

import (
	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/graph"
)

// Question asks the server of a session for what Session.Learn takes. Names are the server's bytes, as in a survey.
const Question = `SELECT 'isolation', pg_catalog.current_setting('default_transaction_isolation'), 0
	UNION ALL SELECT r.kind, pg_catalog.encode(pg_catalog.convert_to(r.name::pg_catalog.text, pg_catalog.current_setting('server_encoding')), 'hex'), r.n FROM (
		SELECT 'schema', s.name, s.n FROM pg_catalog.unnest(pg_catalog.current_schemas(false)) WITH ORDINALITY s (name, n)
		UNION ALL SELECT CASE WHEN c.relkind OPERATOR(pg_catalog.=) 'v' OR c.relhassubclass OR c.relhastriggers THEN 'view' ELSE 'table' END, c.relname, 0
			FROM pg_catalog.pg_depend d JOIN pg_catalog.pg_class c ON c.oid OPERATOR(pg_catalog.=) d.objid AND c.tableoid OPERATOR(pg_catalog.=) d.classid
			WHERE pg_catalog.pg_my_temp_schema() OPERATOR(pg_catalog.<>) 0 AND d.refclassid OPERATOR(pg_catalog.=) 'pg_catalog.pg_namespace'::pg_catalog.regclass
				AND d.refobjid OPERATOR(pg_catalog.=) pg_catalog.pg_my_temp_schema()) r (kind, name, n)
	ORDER BY 3`

// Paths takes the statements that the server gets next, and changes nothing. It returns the search path with which each of them runs.
// A path is nil if it is not known, or if the statement itself may change it.
func (s *Session) Paths(world World, works []sqltext.Work) []*graph.Path {
	p, paths := pass{Session: s, world: world, at: new(s.standing), assuming: true}, make([]*graph.Path, len(works))
	for i := range works {
		w, _ := p.follow(&works[i])
		paths[i] = w.session
		p.run(works[i : i+1])
	}
	return paths
}
