package restore

import (
	"context"
	"encoding/binary"
	"fmt"
	"sync"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/replication/replay"
	"quorate/test/eventually"
)

// deletion returns a transaction that deletes a row of a table whose only column is its key.
func deletion(t *testing.T, table string, key int) replay.Transaction {
	const id, int4 = "\x00\x00\x00\x07", "\x00\x00\x00\x17"
	text, b := fmt.Sprint(key), entry.NewBuilder()
	b.Begin()
	err := b.Define([]byte("R" + id + "public\x00" + table + "\x00d\x00\x01\x01the key\x00" + int4 + "\xff\xff\xff\xff"))
	if err == nil {
		err = b.Add(append(binary.BigEndian.AppendUint32([]byte("D"+id+"K\x00\x01t"), uint32(len(text))), text...))
	}
	if err != nil {
		t.Fatal(err)
	}
	return replay.Transaction{Payload: entry.Payload{Type: entry.TypeTransaction, Body: b.Body()}}
}

// Its errors go unnoticed, so only the server's statistics show that it works.
func TestPrefetchReadsTheRowsOfABatch(t *testing.T) {
	l := &Loaded{cfg: Config{Server: postgrestest.Start(t, nil).DSN("postgres"), Database: "postgres"}}
	conn, err := l.Connect(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer pgsession.Close(conn)
	const table = `public."a ""table"""`
	if _, err := conn.PgConn().Exec(t.Context(), `CREATE TABLE `+table+` ("the key" int PRIMARY KEY); INSERT INTO `+table+` SELECT generate_series(1, 1000)`).ReadAll(); err != nil {
		t.Fatal(err)
	}
	batches := make(chan batch, 2)
	for _, name := range []string{"not created yet", `a "table"`} {
		var b batch
		for key := range 100 {
			b.work = append(b.work, deletion(t, name, 1+3*key))
		}
		batches <- b
	}
	close(batches)
	l.prefetch(t.Context(), batches, new(sync.Mutex))
	eventually.NoError(t, time.Minute, "the session reports 100 rows as it ends", func(context.Context) error {
		var fetched int
		err := conn.QueryRow(t.Context(), "SELECT idx_tup_fetch FROM pg_stat_user_tables WHERE relid = $1::text::regclass", table).Scan(&fetched)
		if err != nil {
			t.Fatal(err)
		}
		if fetched != 100 {
			return fmt.Errorf("%d rows were fetched", fetched)
		}
		return nil
	})
}

// Replay gives the functions of a table's owner only that role's rights.
func TestPrefetchCallsNoFunction(t *testing.T) {
	l := &Loaded{cfg: Config{Server: postgrestest.Start(t, nil).DSN("postgres"), Database: "postgres"}}
	conn, err := l.Connect(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer pgsession.Close(conn)
	postgrestest.Exec(t, conn, "SET search_path = public",
		"CREATE FUNCTION noted() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN length(set_config(''test.called'', ''yes'', false)); END'",
		`CREATE TABLE indexed ("the key" int PRIMARY KEY)`, `CREATE INDEX ON indexed (("the key" + noted()))`,
		`CREATE TABLE counted ("the key" int PRIMARY KEY)`, `CREATE STATISTICS sums ON ("the key" + noted()) FROM counted`, "INSERT INTO counted VALUES (1)", "ANALYZE counted",
		`CREATE VIEW viewed AS SELECT noted() AS "the key", 1 AS tableoid`)
	for _, name := range []string{"indexed", "counted", "viewed"} {
		fresh, err := l.Connect(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		defer pgsession.Close(fresh)
		readRows(t.Context(), fresh, &entry.Relation{Schema: "public", Name: name, Columns: []entry.Column{{Name: "the key", TypeOID: 23, Key: true}}}, []string{"1"})
		var called bool
		if err := fresh.QueryRow(t.Context(), "SELECT current_setting('test.called', true) IS NOT NULL").Scan(&called); err != nil || called {
			t.Errorf("%s: called is %v, %v", name, called, err)
		}
	}
}

func TestKeyColumn(t *testing.T) {
	key, other, citext := entry.Column{TypeOID: 23, Key: true}, entry.Column{TypeOID: 23}, entry.Column{TypeOID: 16390, Key: true}
	for _, tc := range []struct {
		identity byte
		columns  []entry.Column
		want     int
	}{
		{'d', []entry.Column{other, key}, 1},
		{'i', []entry.Column{key, other}, 0},
		{'d', []entry.Column{key, other, key}, -1},
		{'d', []entry.Column{citext}, -1},
		{'f', []entry.Column{key}, -1},
		{'n', []entry.Column{other}, -1},
	} {
		if got := keyColumn(&entry.Relation{Identity: tc.identity, Columns: tc.columns}); got != tc.want {
			t.Errorf("%+v: %d", tc, got)
		}
	}
}
