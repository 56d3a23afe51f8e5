package capture

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/catalog/catalogtest"
	"quorate/replication/entry"
)

func emit(content string) string {
	return fmt.Sprintf("SELECT pg_logical_emit_message(true, 'outbox', %s);", content)
}

// decodeAll returns each transaction of the replication slot as a line: the schema that names its
// log, and its rows and messages.
func decodeAll(t *testing.T, conn *pgx.Conn) (lines []string) {
	t.Helper()
	id, err := catalog.ReadIdentity(t.Context(), conn)
	if err != nil {
		t.Fatal(err)
	}
	const fragmentBytes = 1 << 16
	r := newRecorder(Propose)
	err = Peek(t.Context(), conn, Config{ReplicationSlot: "probe", Publication: catalog.DefaultPublication, Handler: r, FragmentBytesMax: fragmentBytes,
		Authentic: catalog.Keys{Current: id.DDLKey}.Authentic}, nil)
	if err != nil {
		t.Fatal(err)
	}
	close(r.events)
	reader := entry.NewReader(entry.NewRelationCache())
	var parts []string
	for e := range r.events {
		if e.kind != "entry" {
			continue
		}
		if len(e.payload.Body) > fragmentBytes {
			t.Errorf("an entry of %d bytes", len(e.payload.Body))
		}
		for reader.Feed(e.payload.Body); ; {
			c, ok, err := reader.Next()
			if err != nil {
				t.Fatal(err)
			}
			if !ok {
				break
			}
			if c.Op == entry.Insert {
				parts = append(parts, "row")
			} else {
				parts = append(parts, fmt.Sprintf("%s=%.8s", c.Prefix, c.Content))
			}
		}
		if e.payload.Type != entry.TypeFragment {
			lines, parts = append(lines, (<-r.begins).Schema+": "+strings.Join(parts, " ")), nil
			reader.Reset()
		}
	}
	return lines
}

// The WAL alone decides which messages of applications an entry has: those that were written at
// level 6 in a region that took the writes. So decoding it again later gives the same entries.
func TestMessagesOfApplications(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	own, client := catalogtest.Sidecar(t, s, "postgres"), postgrestest.Connect(t, s, "postgres")
	ctx := t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	postgrestest.Exec(t, own, "CREATE ROLE plain", "CREATE SCHEMA eu", "CREATE TABLE t (id int)", "CREATE TABLE eu.t (id int)",
		"GRANT USAGE ON SCHEMA eu TO plain", "GRANT ALL ON t, eu.t TO plain")
	must(catalog.Install(ctx, own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}))
	must(catalog.OpenFence(ctx, own, "main", 1, 1))
	postgrestest.Exec(t, own, "SELECT pg_create_logical_replication_slot('probe', 'pgoutput')")
	postgrestest.Exec(t, client, "SET ROLE plain")
	var want []string
	step := func(sql, gives string) {
		t.Helper()
		postgrestest.Exec(t, client, sql)
		if gives != "" {
			want = append(want, gives)
		}
		postgrestest.Exec(t, own, "SELECT pg_current_xact_id(), pg_logical_emit_message(true, 'quorate.local', '')") // flushes the WAL
		if got := decodeAll(t, own); !slices.Equal(got, want) {
			t.Fatalf("after %s:\n%s\nwant\n%s", sql, strings.Join(got, "\n"), strings.Join(want, "\n"))
		}
	}
	refused := func(sql, code string) {
		t.Helper()
		if _, err := client.Exec(ctx, sql); err == nil || !strings.Contains(err.Error(), code) {
			t.Errorf("%s: %v, want %s", sql, err, code)
		}
	}
	const row, euRow = "INSERT INTO t VALUES (1);", "INSERT INTO eu.t VALUES (1);"
	step(emit("'alone'"), ": outbox=alone")
	step(emit("'first'")+row+emit("'last'::bytea"), ": outbox=first row outbox=last")
	step("BEGIN; SAVEPOINT s;"+emit("'undone'")+"ROLLBACK TO s;"+emit("'kept'")+"COMMIT", ": outbox=kept")
	step("SELECT pg_logical_emit_message(false, 'outbox', 'outside')", "")
	// The built-in function behind the wrapper writes no mark.
	step("SET LOCAL ROLE NONE; SELECT pg_catalog.quorate_pg_logical_emit_message(true, 'outbox'::text, 'unmarked'::text);"+row, "public: row")
	step(`SELECT pg_logical_emit_message(true, p, '{"decided": true, "schema": "", "op": "unlink", "oid": 1}')
		FROM unnest('{outbox,quorate.ddl,quorate.ddl.large_object,quorate.ddl.level}'::text[]) p`, `: outbox={"decide`)
	refused("SELECT pg_logical_emit_message(true, 'quorate.other', '')", "42939")

	must(catalog.CloseFence(ctx, own, "main", 2, 1, waitMax))
	step(emit("'beat'"), "")
	step(`SELECT pg_logical_emit_message(true, 'quorate.ddl.messages', '{"decided": true, "schema": ""}');`+emit("'forged'"), "")
	refused("SET LOCAL quorate.awaits = on;"+emit("'lost'"), "25006")
	reader := postgrestest.Connect(t, s, "postgres") // as on listen.postgres_read
	if _, err := reader.Exec(ctx, "SET quorate.unmutes = on;"+emit("'lost'")); err == nil || !strings.Contains(err.Error(), "25006") {
		t.Errorf("a message of a gateway's session that reads: %v", err)
	}

	// This region leads eu, and not main.
	must(catalog.PlaceShards(ctx, own, []catalog.Placed{{Name: "eu", Number: 2, Schemas: []string{"eu"}, Leader: "r1", Apart: true, Decided: 10}}))
	must(catalog.Gate{Shard: "eu", Log: "eu", Number: 2}.Open(ctx, own, 1, 1, 0))
	step(emit("'beat'"), "")
	step(emit("'before'")+euRow, "eu: outbox=before row")
	step("SET LOCAL quorate.shard = eu;"+emit("repeat('x', 200000)"), "eu: outbox=xxxxxxxx")
	step("SET LOCAL quorate.awaits = on;"+emit("'placed'"), "eu: outbox=placed")
	must(catalog.OpenFence(ctx, own, "main", 3, 1))
	step(emit("'main'"), ": outbox=main")
	step(emit("'before'")+euRow+emit("'after'"), "eu: outbox=before row outbox=after")
	refused(emit("repeat('x', 17000000)")+euRow, "0A000") // too much to hold back
}
