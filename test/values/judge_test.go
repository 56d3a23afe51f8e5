package values

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/test/eventually"
)

// judgeSchema has what the checks need in each region. judge.facts lists all that must be equal in a schema, in a form
// on which major versions agree. So a view counts by its rows, a NOT NULL is no constraint, a partition has no identity,
// and no name has quotes.
const judgeSchema = `
CREATE SCHEMA judge;
CREATE EXTENSION amcheck SCHEMA judge;
CREATE TABLE judge.marker AS SELECT 0 AS n;
CREATE TABLE judge.gate (n int);
CREATE FUNCTION judge.facts(schema text) RETURNS TABLE (subject text, fact text) LANGUAGE plpgsql SET search_path = pg_catalog SET TimeZone = UTC AS $$
DECLARE
    c record;
BEGIN
    FOR c IN SELECT oid, relname, relkind, relpartbound FROM pg_class WHERE relnamespace = schema::regnamespace AND relkind IN ('r', 'p', 'v', 'm') LOOP
        RETURN QUERY
        SELECT 'the definition of ' || c.relname, replace(d.line, '"', '') FROM (
            SELECT concat_ws(' ', a.attname, format_type(a.atttypid, a.atttypmod), a.attnotnull, CASE WHEN c.relpartbound IS NULL THEN a.attidentity END,
                             a.attgenerated, pg_get_expr(e.adbin, e.adrelid))
              FROM pg_attribute a LEFT JOIN pg_attrdef e ON e.adrelid = a.attrelid AND e.adnum = a.attnum WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
            UNION ALL SELECT pg_get_constraintdef(k.oid) FROM pg_constraint k WHERE k.conrelid = c.oid AND k.contype IN ('c', 'p', 'u', 'f')
            UNION ALL SELECT pg_get_indexdef(i.indexrelid) || ' ' || i.indisvalid FROM pg_index i WHERE i.indrelid = c.oid
            UNION ALL SELECT pg_get_expr(c.relpartbound, c.oid) WHERE c.relpartbound IS NOT NULL) d (line);
        IF c.relkind <> 'p' THEN
            RETURN QUERY EXECUTE format('SELECT $1, t::text FROM ONLY %s t', c.oid::regclass) USING 'the rows of ' || c.relname;
        END IF;
    END LOOP;
END $$`

const digestsSQL = `SELECT subject, count(*) || ' ' || md5(string_agg(md5(fact), '' ORDER BY md5(fact) COLLATE "C")) FROM judge.facts($1) GROUP BY subject`

const amcheckSQL = `
	SELECT count(judge.bt_index_check(c.oid, heapallindexed => true)::text) FROM pg_class c
	 WHERE c.relnamespace = $1::text::regnamespace AND c.relkind = 'i' AND c.relam = (SELECT oid FROM pg_am WHERE amname = 'btree')`

// judge returns what is wrong with a schema in some followers, once they have replayed all that the leader has committed.
func (w *world) judge(schema string, followers []string) error {
	w.marker++
	if _, err := w.observer(w.leader).Exec(w.t.Context(), "UPDATE judge.marker SET n = $1", w.marker); err != nil {
		return errors.Join(w.incident(), fmt.Errorf("write to the leader: %w", err))
	}
	copies := map[string]*pgx.Conn{}
	for _, region := range followers {
		copies[region] = w.observer(region)
		if err := w.awaitMarker(region, copies[region]); err != nil {
			return err
		}
	}
	return w.compare(schema, copies)
}

// awaitMarker gives up when a region has stopped.
func (w *world) awaitMarker(region string, conn *pgx.Conn) (incident error) {
	looks := 0
	eventually.NoError(w.t, hangsAfter, "the marker in "+region, func(ctx context.Context) error {
		err := conn.QueryRow(ctx, "SELECT FROM judge.marker WHERE n = $1", w.marker).Scan()
		if looks++; err != nil && looks%10 == 0 {
			if incident = w.incident(); incident != nil {
				return nil
			}
		}
		return err
	})
	return incident
}

// replayError finds PostgreSQL's or replay's own message in a sidecar's log line.
var replayError = regexp.MustCompile(`"err(?:or)?":"((?:[^"\\]|\\.)*)"`)

// incident returns an error if a region has stopped or has needed a new copy. The cause is in the error's first line.
func (w *world) incident() error {
	err := w.Objections()
	if err == nil {
		return nil
	}
	cause := ""
	if found := replayError.FindStringSubmatch(err.Error()); found != nil {
		cause = found[1]
	}
	return fmt.Errorf("a follower has stopped or needs a copy: %s\n%w", cause, err)
}

// compare returns how a schema differs between the leader and some copies of its database.
func (w *world) compare(schema string, copies map[string]*pgx.Conn) error {
	ctx, leader := w.t.Context(), w.observer(w.leader)
	want, err := digests(ctx, leader, schema)
	if err != nil {
		return fmt.Errorf("read the leader: %w", err)
	}
	for _, name := range slices.Sorted(maps.Keys(copies)) {
		got, err := digests(ctx, copies[name], schema)
		if err != nil {
			return fmt.Errorf("read %s: %w", name, err)
		}
		w.tally.comparisons++
		for _, subject := range slices.Concat(slices.Sorted(maps.Keys(want)), slices.Sorted(maps.Keys(got))) {
			if got[subject] != want[subject] {
				return fmt.Errorf("%s differs in %s\n%s", name, subject, firstDifference(ctx, leader, copies[name], schema, subject))
			}
		}
		var indexes int
		if err := copies[name].QueryRow(ctx, amcheckSQL, schema).Scan(&indexes); err != nil {
			return fmt.Errorf("%s has a corrupt index: %w", name, err)
		}
		w.tally.indexes += indexes
	}
	return nil
}

func digests(ctx context.Context, conn *pgx.Conn, schema string) (map[string]string, error) {
	all := map[string]string{}
	var subject, digest string
	rows, _ := conn.Query(ctx, digestsSQL, schema) // ForEachRow returns the error.
	_, err := pgx.ForEachRow(rows, []any{&subject, &digest}, func() error {
		all[subject] = digest
		return nil
	})
	return all, err
}

// firstDifference shows the first fact about a subject in which a copy differs from the leader.
func firstDifference(ctx context.Context, leader, other *pgx.Conn, schema, subject string) string {
	var facts [2][]string
	for i, conn := range []*pgx.Conn{leader, other} {
		rows, _ := conn.Query(ctx, `SELECT fact FROM judge.facts($1) WHERE subject = $2 ORDER BY fact COLLATE "C"`, schema, subject)
		list, err := pgx.CollectRows(rows, pgx.RowTo[string])
		if err != nil {
			return err.Error()
		}
		facts[i] = append(list, "nothing more")
	}
	at := 0
	for at < min(len(facts[0]), len(facts[1]))-1 && facts[0][at] == facts[1][at] {
		at++
	}
	return fmt.Sprintf("the leader has %.700s\nthe other has  %.700s", facts[0][at], facts[1][at])
}
