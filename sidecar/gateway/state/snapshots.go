package state

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/tracker"
)

// viewPrefix tells the number of a view from that of a routine.
const viewPrefix = "v"

// userViews are the rules w of the views c that belong neither to PostgreSQL nor to Quorate.
const userViews = `pg_catalog.pg_rewrite w JOIN pg_catalog.pg_class c ON c.oid = w.ev_class AND w.oid >= 16384 AND c.relkind = 'v'
	AND c.relnamespace <> ALL (ARRAY(SELECT oid FROM pg_catalog.pg_namespace WHERE nspname IN ('quorate', 'quorate_fence')))`

// viewsDigest changes with the name or the definition of any view.
const viewsDigest = `(SELECT pg_catalog.sum(pg_catalog.hashtextextended(pg_catalog.concat(w.oid, ' ', w.xmin, ' ', w.ev_class::pg_catalog.regclass), 0))
	FROM pg_catalog.pg_rewrite w WHERE w.oid >= 16384)`

// snapshotRows lists the views and routines whose parsed definitions call one of tracker.SnapshotFunctions. These have no detail.
// If anything may call one, it also lists all that the definitions of views and routines refer to. Its texts are not
// deparsed, so it locks no table.
var snapshotRows = func() string {
	var oids []string
	for _, oid := range slices.Sorted(maps.Values(tracker.SnapshotFunctions)) {
		oids = append(oids, fmt.Sprint(oid))
	}
	calls := `::pg_catalog.text OPERATOR(pg_catalog.~) ':funcid (` + strings.Join(oids, "|") + `) '`
	const view = `pg_catalog.concat('` + viewPrefix + `', c.oid), c.relname::pg_catalog.text`
	const mentions = `pg_catalog.strpos(pg_catalog.lower(p.prosrc COLLATE pg_catalog."C"), '` + tracker.SnapshotMark + `') > 0`
	const refers = ` d.refclassid IN ('pg_catalog.pg_proc'::pg_catalog.regclass, 'pg_catalog.pg_class'::pg_catalog.regclass) AND (TABLE needed)`
	const referred = `pg_catalog.concat(CASE WHEN d.refclassid = 'pg_catalog.pg_class'::pg_catalog.regclass THEN '` + viewPrefix + `' END, d.refobjid)`
	return `
	UNION ALL SELECT 'refers', r.number, r.name, '', r.referred FROM (
		WITH direct AS MATERIALIZED (
			SELECT ` + view + `, '' FROM ` + userViews + ` WHERE w.ev_action` + calls + `
			UNION ALL SELECT ` + routine + `, '' FROM pg_catalog.pg_proc p WHERE ` + notOwn + ` AND p.prosqlbody` + calls + `),
		needed AS MATERIALIZED (SELECT EXISTS (TABLE direct) OR EXISTS (SELECT FROM pg_catalog.pg_proc p WHERE ` + notOwn + ` AND ` + mentions + `))
		TABLE direct
		UNION SELECT ` + view + `, ` + referred + ` FROM ` + userViews + `
			JOIN pg_catalog.pg_depend d ON d.classid = 'pg_catalog.pg_rewrite'::pg_catalog.regclass AND d.objid = w.oid WHERE` + refers + `
		UNION SELECT ` + routine + `, ` + referred + ` FROM pg_catalog.pg_proc p
			JOIN pg_catalog.pg_depend d ON d.classid = 'pg_catalog.pg_proc'::pg_catalog.regclass AND d.objid = p.oid WHERE ` + notOwn + ` AND` + refers + `
	) r (number, name, referred)`
}()

// snapshotUses has what a survey finds of the routines and views that may read the current snapshot.
type snapshotUses struct {
	referrers map[string][]string // by the number of what they refer to; under the empty one those that read it themselves
	bodies    []routineBody
	mentioned bool // a body has tracker.SnapshotMark
}

type routineBody struct{ oid, language, text string }

func (u *snapshotUses) takeReference(from, to string) {
	if u.referrers == nil {
		u.referrers = map[string][]string{}
	}
	u.referrers[to] = append(u.referrers[to], from)
}

func (u *snapshotUses) takeBody(oid, language, text string) {
	u.bodies = append(u.bodies, routineBody{oid, language, text})
	u.mentioned = u.mentioned || sqltext.Mentions([]byte(text), tracker.SnapshotMark)
}

// readers returns the names of all routines and views that lead to the snapshot. names has them by their numbers.
func (u *snapshotUses) readers(names map[string]string) tracker.SnapshotReaders {
	if !u.mentioned && len(u.referrers) == 0 {
		return nil
	}
	users := map[sqltext.Name][]string{}
	for _, body := range u.bodies {
		sqltext.EachUseInRoutine(body.language, body.text, func(name sqltext.Name) { users[name] = append(users[name], body.oid) })
	}
	queue := slices.Clone(u.referrers[""])
	for name := range tracker.SnapshotFunctions {
		queue = append(queue, users[sqltext.NameOf(name)]...)
	}
	readers, seen := tracker.SnapshotReaders{}, map[string]bool{}
	for ; len(queue) > 0; queue = queue[1:] {
		number, name := queue[0], names[queue[0]]
		if seen[number] {
			continue
		}
		seen[number], queue = true, append(queue, u.referrers[number]...)
		keys := []sqltext.Name{sqltext.NameOf(name)}
		if strings.HasPrefix(number, viewPrefix) {
			keys = append(keys, sqltext.RelationOf(name))
		}
		if !sqltext.IsASCII(name) { // a client may spell it in another encoding
			keys = append(keys, sqltext.NonASCII)
		}
		for _, key := range keys {
			if !readers[key] {
				readers[key], queue = true, append(queue, users[key]...)
			}
		}
	}
	return readers
}

// SnapshotReaders returns the routines and views that may read the current snapshot. Only SurveyRoutines looks for views.
func (s *Survey) SnapshotReaders() tracker.SnapshotReaders { return s.snapshotReaders }
