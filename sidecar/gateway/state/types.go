package state

import (
	"io"
	"slices"
	"strconv"
	"strings"

	"quorate/sidecar/gateway/script"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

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

// sharedTypes returns the numbers of the declared types that mean the same to another server,
// and whether any type had another number there, or was missing because replay is behind.
func (s *State) sharedTypes(conn io.ReadWriter) (shared []uint32, differed bool, reported []byte, err error) {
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
