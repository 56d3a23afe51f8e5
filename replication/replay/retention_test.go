package replay

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// A job deletes the oldest rows of a table without a key. Replay takes the short way for them, and that deletes no more
// rows than the leader has: neither a duplicate, nor the other zero, nor one in place of a missing row.
func TestRetentionWithoutKey(t *testing.T) {
	for _, index := range []string{"", "CREATE INDEX ON log (at)"} {
		p := newPair(t)
		p.both("CREATE TABLE log (at timestamptz, device int, value float8, note text); ALTER TABLE log REPLICA IDENTITY FULL; "+index,
			`INSERT INTO log SELECT to_timestamp(i / 2), i / 2, v, nullif(i / 2 % 3, 0) FROM generate_series(0, 1999) i,
				LATERAL (SELECT CASE WHEN i / 2 = 150 THEN (ARRAY[0, '-0']::float8[])[i % 2 + 1] WHEN i / 2 = 7 THEN 'NaN' ELSE i / 2 + 0.1 END) x (v)`)
		s := p.connect()
		const firstOfTwo = "DELETE FROM log WHERE ctid IN (SELECT min(ctid) FROM log GROUP BY device) AND device "
		for _, sql := range []string{firstOfTwo + "< 100", "DELETE FROM log WHERE device < 100", "DELETE FROM log WHERE ctid IN (SELECT max(ctid) FROM log GROUP BY device) AND device < 200"} {
			p.do(sql)
			p.apply(s, p.transactions())
			p.same("log")
		}
		prepared := one[[]string](t, s.conn, "SELECT array_agg(statement) FROM pg_prepared_statements WHERE statement LIKE 'WITH u%'")
		if s.Stats().Retries != 0 || slices.ContainsFunc(prepared, func(sql string) bool { return !strings.Contains(sql, "DISTINCT ON") }) || len(prepared) == 0 {
			t.Errorf("%q: %d batches were repeated, and the statements are %q", index, s.Stats().Retries, prepared)
		}

		postgrestest.Exec(t, p.target, "DELETE FROM log WHERE device = 250")
		p.do(firstOfTwo + "BETWEEN 200 AND 299")
		if conflict, ok := errors.AsType[*ConflictError](s.Apply(t.Context(), p.transactions())); !ok || !strings.Contains(conflict.Key, ", 250, ") {
			t.Errorf("%q: a row is missing, and the conflict is %+v", index, conflict)
		}
	}
}
