package replay

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// sameServer returns installed databases at the level of that name.
func sameServer(t *testing.T) (*pair, *Session) {
	t.Helper()
	p, s := installed(t)
	return p, s
}

func (p *pair) sameLargeObjects(s *Session) {
	p.t.Helper()
	if batch := p.transactions(); len(batch) > 0 {
		p.apply(s, batch)
	}
	p.same("quorate.large_objects", "(SELECT loid, pageno, md5(data) FROM pg_largeobject)", `(SELECT objid, refobjid, deptype FROM pg_shdepend
		WHERE classid = 'pg_largeobject'::regclass AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database()))`)
}

// Random transactions on large objects, with savepoints, leave the same pages, owners, privileges
// and comments in both databases.
func TestLargeObjects(t *testing.T) {
	p, s := sameServer(t)
	owner, reader := `"Owner of `+p.sourceDB+`"`, "reader_"+p.sourceDB
	p.do("CREATE ROLE "+owner, "CREATE ROLE "+reader, "GRANT "+reader+" TO "+owner, "SET ROLE "+owner)
	rng := rand.New(rand.NewPCG(1, 2))
	size := func() int { return []int{0, 1, 2047, 2048, 2049, 4096, rng.IntN(9000), rng.IntN(70000)}[rng.IntN(8)] }
	data := func() string {
		return fmt.Sprintf("substr(convert_to(repeat(md5('%d'), 2500), 'UTF8'), 1, %d)", rng.Int(), size())
	}
	for round := range 60 {
		p.do("BEGIN", "SAVEPOINT s")
		for range 1 + rng.IntN(8) {
			o := one[uint32](t, p.source, "SELECT coalesce((SELECT oid FROM pg_largeobject_metadata ORDER BY hashoid(oid) # $1 LIMIT 1), lo_creat(-1))", rng.Int32())
			open := fmt.Sprintf("FROM lo_open(%d, 393216) d", o)
			choices := []string{
				"SELECT lo_create(0)", "SELECT lo_from_bytea(0, " + data() + ")", fmt.Sprintf("SELECT lo_put(%d, %d, %s)", o, size(), data()),
				fmt.Sprintf("SELECT lo_lseek(d, %d, 0), lowrite(d, %s), lowrite(d, %s) %s", size(), data(), data(), open),
				fmt.Sprintf("SELECT lo_lseek64(d, 0, 2), lowrite(d, %s), lo_close(d) %s", data(), open),
				fmt.Sprintf("SELECT lo_truncate(d, %d) %s", size(), open), fmt.Sprintf("SELECT lo_truncate64(d, 5000000000), lo_close(d) %s", open),
				fmt.Sprintf("SELECT lo_unlink(%d)", o), fmt.Sprintf("SELECT lo_unlink(%d), lo_from_bytea(%[1]d, 'again')", o),
				fmt.Sprintf("GRANT SELECT ON LARGE OBJECT %d TO %s", o, reader), fmt.Sprintf("ALTER LARGE OBJECT %d OWNER TO %s", o, reader),
				fmt.Sprintf("COMMENT ON LARGE OBJECT %d IS 'round %d'", o, round), "SAVEPOINT s", "ROLLBACK TO s",
			}
			p.do(choices[rng.IntN(len(choices))])
		}
		p.do("COMMIT")
		if round%10 == 9 {
			p.do("RESET ROLE")
			p.sameLargeObjects(s)
			p.do("SET ROLE " + owner)
		}
	}
	p.do("RESET ROLE", "SELECT lo_import('PG_VERSION'), lo_from_bytea(7, convert_to(repeat('large', 300000), 'UTF8'))")
	p.sameLargeObjects(s)
	if one[bool](t, p.source, "SELECT quorate.gave_away()") {
		t.Error("an object that was unlinked is still recorded for its owner")
	}

	t.Run("the extension lo unlinks them", func(t *testing.T) {
		p.do("CREATE EXTENSION lo", "CREATE TABLE image (id int PRIMARY KEY, raster lo)",
			"CREATE TRIGGER manage BEFORE UPDATE OR DELETE ON image FOR EACH ROW EXECUTE FUNCTION lo_manage(raster)",
			"INSERT INTO image SELECT n, lo_from_bytea(n, 'old') FROM generate_series(11, 14) n",
			"DELETE FROM image WHERE id = 11", "UPDATE image SET raster = NULL WHERE id = 12", "UPDATE image SET raster = lo_create(15) WHERE id = 13", "UPDATE image SET id = -id")
		p.sameLargeObjects(s)
		if left := one[string](t, p.target, "SELECT array_agg(oid ORDER BY oid)::text FROM pg_largeobject_metadata WHERE oid BETWEEN 11 AND 15"); left != "{14,15}" {
			t.Errorf("%s are left", left)
		}
	})
	t.Run("a truncation that missed a concurrent write is refused", func(t *testing.T) {
		other := postgrestest.Connect(t, p.server, p.sourceDB)
		p.do("SELECT lo_from_bytea(20, 'short')")
		postgrestest.Exec(t, other, "BEGIN", "SELECT lo_put(20, 10000, 'far')")
		truncated := make(chan error)
		go func() {
			_, err := p.source.Exec(t.Context(), "SELECT lo_truncate(lo_open(20, 131072), 2)")
			truncated <- err
		}()
		postgrestest.Exec(t, other, "DO $$ BEGIN WHILE NOT EXISTS (SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))) AND clock_timestamp() < now() + '30 s' LOOP PERFORM pg_sleep(0.01); END LOOP; END $$", "COMMIT")
		if err := <-truncated; !isCode(err, "40001") {
			t.Errorf("the truncation: %v", err)
		}
		p.sameLargeObjects(s)
	})
	t.Run("a write over a page that is newer than the snapshot is sent whole or refused", func(t *testing.T) {
		other := postgrestest.Connect(t, p.server, p.sourceDB)
		for _, newer := range []int{0, 2048} {
			o := one[uint32](t, p.source, "SELECT lo_from_bytea(0, repeat('a', 4096)::bytea)")
			p.do("BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT 1")
			postgrestest.Exec(t, other, fmt.Sprintf("SELECT lo_put(%d, %d, 'b')", o, newer))
			if _, err := p.source.Exec(t.Context(), "SELECT lo_put($1, 0, repeat('c', 4096)::bytea)", o); err != nil && !isCode(err, "40001") {
				t.Errorf("the write: %v", err)
			}
			p.do("COMMIT")
			p.sameLargeObjects(s)
		}
	})
	t.Run("a role cannot send changes that it has not made", func(t *testing.T) {
		p.do("SET ROLE " + reader)
		for _, call := range []string{"unlinked(20)", "created(20)", "truncated(20, 0)", "written(20, 0, 5)"} {
			if _, err := p.source.Exec(t.Context(), "SELECT quorate.large_object_"+call); err == nil {
				t.Errorf("%s was sent", call)
			}
		}
		p.do("RESET ROLE")
	})
	for _, sql := range []string{"lo_creat(-1)", "lo_put(20, 0, 'x')", "lo_unlink(20)", "lowrite(lo_open(20, 131072), 'x')", "lo_truncate(lo_open(20, 131072), 0)"} {
		if _, err := p.target.Exec(t.Context(), "SELECT "+sql); !isCode(err, "25006") {
			t.Errorf("%s on the follower: %v", sql, err)
		}
	}
}

// The follower's replication slots have the messages of applications, each at its place among the rows.
func TestMessagesAreEmitted(t *testing.T) {
	p, s := sameServer(t)
	p.carried(s, "CREATE TABLE t (id int PRIMARY KEY)")
	postgrestest.Exec(t, p.target, "SELECT pg_create_logical_replication_slot(current_database(), 'test_decoding', true)")
	p.carried(s, `INSERT INTO t VALUES (1); SELECT pg_logical_emit_message(true, 'outbox', 'it''s \ here'); INSERT INTO t VALUES (2)`, `SELECT pg_logical_emit_message(true, '', ''::bytea)`)
	postgrestest.Exec(t, p.target, "SELECT pg_logical_emit_message(true, 'quorate.local', '')") // flushes the WAL
	got := one[[]string](t, p.target, `SELECT array_agg(data) FROM pg_logical_slot_get_changes(current_database(), NULL, NULL) WHERE data ~ '^(table public|message)' AND data !~ 'quorate'`)
	want := `table public.t: INSERT: id[integer]:1
message: transactional: 1 prefix: outbox, sz: 11 content:it's \ here
table public.t: INSERT: id[integer]:2
message: transactional: 1 prefix: , sz: 0 content:`
	if strings.Join(got, "\n") != want {
		t.Errorf("the slot has\n%s\nwant\n%s", strings.Join(got, "\n"), want)
	}
}
