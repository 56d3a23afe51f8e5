package catalog_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/capture"
	"quorate/replication/catalog"
	"quorate/replication/entry"
)

// tagged returns a session as gateways have them, with a tag.
func tagged(t *testing.T, s *postgres.Server, tag entry.Tag) *pgx.Conn {
	t.Helper()
	cfg, err := pgx.ParseConfig(s.DSN("postgres"))
	if err != nil {
		t.Fatal(err)
	}
	cfg.RuntimeParams["quorate.announced"], cfg.RuntimeParams[entry.TagSetting] = "0", tag.String()
	conn, err := pgx.ConnectConfig(ctx(t), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close(ctx(t)) })
	return conn
}

// commits is a capture.Handler that keeps the entries which complete transactions, by their ids.
type commits map[uint64]entry.Payload

func (commits) Begin(capture.Begin) capture.Disposition    { return capture.Propose }
func (commits) Digest(context.Context, entry.Header) error { return nil }
func (commits) Position(context.Context, entry.LSN) error  { return nil }
func (commits) Drained(context.Context) error              { return nil }

func (c commits) Entry(_ context.Context, p entry.Payload) (err error) {
	if bytes.Contains(p.Body, []byte(entry.TagPrefix)) || bytes.Contains(p.Body, []byte(entry.SignedTagPrefix)) {
		return errors.New("the tag's message is in a body")
	}
	if p.Type != entry.TypeFragment {
		c[p.Header.Xid], err = entry.Decode(p.Append(nil))
	}
	return err
}

// withTags returns a server that leads, with some tables. With shards, those of
// schema eu have a log of their own.
func withTags(t *testing.T, shards bool) (*postgres.Server, *pgx.Conn) {
	t.Helper()
	s, own := installed(t)
	open(t, own, 1)
	postgrestest.Exec(t, postgrestest.Connect(t, s, "postgres"), "CREATE SCHEMA eu", "CREATE TABLE t (v text)", "CREATE TABLE eu.t (v text)",
		"CREATE TABLE p (id int) PARTITION BY RANGE (id)", "CREATE TABLE p1 PARTITION OF p DEFAULT", "CREATE MATERIALIZED VIEW m AS SELECT random()",
		"CREATE FUNCTION writes() RETURNS void LANGUAGE sql SECURITY DEFINER SET work_mem = '1MB' AS 'INSERT INTO t VALUES (1)'", "CREATE ROLE app", "GRANT ALL ON t, eu.t TO app")
	if shards {
		place(t, own, apart(eu))
		openGate(t, own, apart(eu), 1, 0)
		if err := catalog.PublishApplied(ctx(t), own, eu.Name, 1); err != nil { // as a sidecar does; the short cut needs it
			t.Fatal(err)
		}
	}
	postgrestest.Exec(t, own, "SELECT pg_create_logical_replication_slot('tags', 'pgoutput')")
	return s, own
}

func committedSince(t *testing.T, own *pgx.Conn) commits {
	t.Helper()
	keys, err := catalog.ReadKeys(ctx(t), own)
	if err != nil {
		t.Fatal(err)
	}
	all := commits{}
	cfg := capture.Config{ReplicationSlot: "tags", Publication: catalog.DefaultPublication, Handler: all, Authentic: keys.Authentic, FragmentBytesMax: 16 << 10}
	if err := capture.Peek(ctx(t), own, cfg, nil); err != nil {
		t.Fatal(err)
	}
	return all
}

// Every entry has the tag of the session that wrote it, and a tag alone makes none.
func TestEveryEntryHasItsTag(t *testing.T) {
	t.Parallel()
	inMain := []string{"INSERT INTO t VALUES (#)", "INSERT INTO t SELECT repeat('x', 100) FROM generate_series(1, 500)", "TRUNCATE t", "INSERT INTO p VALUES (#)",
		"SELECT writes()", "CREATE TABLE made_# (id int)", "CREATE TABLE copied_# AS SELECT 1 AS id", "COMMENT ON TABLE t IS '#'", "REFRESH MATERIALIZED VIEW m",
		"SELECT lo_from_bytea(0, 'x')", "SELECT pg_logical_emit_message(true, 'app', '#')", "COPY t FROM PROGRAM 'echo #'",
		"SET LOCAL ROLE app; INSERT INTO t VALUES (#); RESET ROLE", "SET LOCAL session_replication_role = replica; INSERT INTO t VALUES (#)"}
	inEU := []string{"INSERT INTO eu.t VALUES (#)", "TRUNCATE eu.t", "INSERT INTO eu.t SELECT repeat('x', 100) FROM generate_series(1, 500)"}
	idle := []string{"SELECT 1", "RESET ALL", "DELETE FROM %s WHERE false", "SAVEPOINT a; INSERT INTO %s VALUES (1); ROLLBACK TO a",
		"DO $$ BEGIN INSERT INTO %s VALUES (1); RAISE division_by_zero; EXCEPTION WHEN division_by_zero THEN END $$",
		`SELECT pg_logical_emit_message(true, 'quorate.tag', '{"mac": "` + strings.Repeat("0", 64) + `", "session": "00000000ff"}')`}
	for _, shards := range []bool{false, true} {
		t.Run(fmt.Sprint("shards ", shards), func(t *testing.T) {
			t.Parallel()
			s, own := withTags(t, shards)
			tags := []entry.Tag{0, 1, 1<<40 - 1, entry.NewTag()}
			sessions := []*pgx.Conn{listening(t, s, new([]string))}
			for _, tag := range tags[1:] {
				sessions = append(sessions, tagged(t, s, tag))
			}
			type written struct {
				steps   []string
				tag     entry.Tag
				changes bool
			}
			want := map[uint64]written{}
			r := rand.New(rand.NewPCG(1, 2))
			for n := range 400 {
				who, writes, table := r.IntN(len(tags)), inMain, "t"
				if r.IntN(4) == 0 {
					writes, table = inEU, "eu.t"
				}
				w := written{tag: tags[who], steps: []string{"BEGIN ISOLATION LEVEL " + []string{"READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"}[r.IntN(3)]}}
				for i := range 1 + r.IntN(3) {
					write := strings.ReplaceAll(writes[r.IntN(len(writes))], "#", fmt.Sprint(10*n+i))
					switch r.IntN(4) {
					case 0:
						w.steps = append(w.steps, strings.ReplaceAll(idle[r.IntN(len(idle))], "%s", table))
					case 1:
						w.steps = append(w.steps, "SAVEPOINT s", write, "ROLLBACK TO s")
					case 2:
						w.steps, w.changes = append(w.steps, "SAVEPOINT s", write, "RELEASE s"), true
					default:
						w.steps, w.changes = append(w.steps, write), true
					}
				}
				postgrestest.Exec(t, sessions[who], w.steps...)
				want[query[uint64](t, sessions[who], "SELECT pg_current_xact_id()::text::bigint")] = w
				postgrestest.Exec(t, sessions[who], "COMMIT")
			}
			got, large := committedSince(t, own), 0
			for xid, w := range want {
				p, logged := got[xid]
				if logged != w.changes || logged && p.Header.Tag != w.tag {
					t.Errorf("%q of session %s: has an entry (%t), with tag %s", w.steps, w.tag, logged, p.Header.Tag)
				}
				if p.Type == entry.TypeCommit {
					large++
				}
			}
			if large == 0 {
				t.Error("no transaction came in fragments")
			}
		})
	}
}

// A command may commit several transactions, and not all of them are announced.
func TestCommandsThatCommitHaveTags(t *testing.T) {
	t.Parallel()
	s, own := withTags(t, false)
	postgrestest.Exec(t, tagged(t, s, 7), "CREATE ROLE other", "CREATE INDEX CONCURRENTLY i ON t (v)", "CREATE ROLE third", "DROP INDEX CONCURRENTLY i", "DISCARD ALL",
		"DO $$ BEGIN INSERT INTO t VALUES (1); COMMIT; INSERT INTO t VALUES (2); END $$", "SELECT quorate.send('quorate.ddl.builds', '{\"builds\": []}')")
	got := committedSince(t, own)
	if len(got) < 5 {
		t.Errorf("%d entries, want 5 or more", len(got))
	}
	for _, p := range got {
		if p.Header.Tag != 7 {
			t.Errorf("tag %s in the entry %q", p.Header.Tag, p.Body)
		}
	}
}

func wantState(t *testing.T, what string, err error, code string) {
	t.Helper()
	if refused, _ := errors.AsType[*pgconn.PgError](err); refused == nil || refused.Code != code {
		t.Errorf("%s: %v, want %s", what, err, code)
	}
}

// The tag needs no query.
func TestShortCutOfTag(t *testing.T) {
	t.Parallel()
	s, own := withTags(t, false)
	client := tagged(t, s, 7)
	postgrestest.Exec(t, client, "BEGIN", "INSERT INTO t VALUES (1)")
	if query[bool](t, client, "SELECT count(*) > 0 FROM pg_locks WHERE pid = pg_backend_pid() AND relation = 'quorate.opening_time'::regclass") {
		t.Error("the tag has run a query")
	}
	postgrestest.Exec(t, client, "COMMIT")
	if sent := query[int](t, own, `SELECT count(*)::int FROM pg_logical_slot_peek_binary_changes('tags', NULL, NULL, 'proto_version', '1',
		'publication_names', 'quorate', 'messages', 'true') WHERE position('`+entry.TagPrefix+`'::bytea IN data) > 0`); sent != 1 {
		t.Errorf("%d messages have the tag, want 1", sent)
	}

	// A session that holds only the short cut's lock does not keep the fence open.
	postgrestest.Exec(t, client, "BEGIN", "SELECT FROM quorate.tags_from")
	closed(t, own, 2)
	if query[bool](t, own, "SELECT pg_sequence_last_value('quorate.tags_from') IS NOT NULL") {
		t.Error("the short cut has outlasted the term")
	}
}

// A request that runs while another region leads may be sent there too. It writes nothing when this region
// leads again. Sessions that were idle meanwhile, or that only read, go on.
func TestNoSecondLife(t *testing.T) {
	t.Parallel()
	const wait = "pg_advisory_xact_lock_shared(1)"
	for _, c := range []struct {
		shards bool
		table  string
	}{{false, "t"}, {true, "t"}, {true, "eu.t"}} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			t.Parallel()
			s, own := withTags(t, c.shards)
			holder, insert := postgrestest.Connect(t, s, "postgres"), "INSERT INTO "+c.table+" VALUES (1)"
			postgrestest.Exec(t, holder, "SELECT pg_advisory_lock(1)")
			simple := func(sql string) func(*pgconn.PgConn) error {
				return func(conn *pgconn.PgConn) error { return conn.Exec(ctx(t), sql).Close() }
			}
			requests := map[string]func(*pgconn.PgConn) error{
				"two statements":   simple("SELECT " + wait + "; " + insert),
				"two transactions": simple("BEGIN; SELECT " + wait + "; COMMIT; " + insert),
				"procedure":        simple("DO $$ BEGIN PERFORM " + wait + "; COMMIT; " + insert + "; END $$"),
				"batch": func(conn *pgconn.PgConn) error {
					var b pgconn.Batch
					b.ExecParams("SELECT "+wait, nil, nil, nil, nil)
					b.ExecParams(insert, nil, nil, nil, nil)
					return conn.ExecBatch(ctx(t), &b).Close()
				},
				"reader": simple("SELECT " + wait + "; SELECT FROM " + c.table),
			}
			ended := map[string]chan error{}
			for name, request := range requests {
				// A session that has written before has plans with the former term's answer of quorate.may_tag.
				for _, before := range []string{"SELECT", "BEGIN; " + insert + "; ROLLBACK"} {
					conn, done := tagged(t, s, entry.NewTag()), make(chan error, 1)
					postgrestest.Exec(t, conn, before)
					ended[name+" after "+before] = done
					go func() { done <- request(conn.PgConn()) }()
				}
			}
			for waiting := ctx(t); query[int](t, own, "SELECT count(*)::int FROM pg_locks WHERE locktype = 'advisory' AND NOT granted") < len(ended); time.Sleep(10 * time.Millisecond) {
				if waiting.Err() != nil {
					t.Fatal("the requests do not wait")
				}
			}
			ahead := tagged(t, s, entry.NewTag())

			horizon, err := catalog.Horizon(ctx(t), own)
			if err == nil && c.table == "t" {
				closed(t, own, 2)
				err = catalog.OpenTerm(ctx(t), own, "main", catalog.Opening{Counter: 3, Replica: 1, Horizon: horizon})
			} else if err == nil {
				err = gate(apart(eu)).Close(ctx(t), own, 2, 1, 0)
				openGate(t, own, apart(eu), 3, horizon)
			}
			if err != nil {
				t.Fatal(err)
			}

			postgrestest.Exec(t, holder, "SELECT pg_advisory_unlock(1)")
			for name, done := range ended {
				if err := <-done; !strings.HasPrefix(name, "reader") {
					wantState(t, name, err, "25006")
				} else if err != nil {
					t.Errorf("the reader: %v", err)
				}
			}
			postgrestest.Exec(t, ahead, insert)
			if rows := query[int](t, holder, "SELECT count(*)::int FROM "+c.table); rows != 1 {
				t.Errorf("%d rows, want that of the session which was opened ahead", rows)
			}
		})
	}
}
