package snapshot

import (
	"errors"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/indexmemory"
)

func TestIndexesThatNeedMoreMemory(t *testing.T) {
	src, dst := servers(t)
	db := newDatabase(t, src, "s")
	client := postgrestest.Connect(t, src, db)
	postgrestest.Exec(t, client, postgrestest.CreateNeedy)
	for table, megabytes := range map[string]string{"modest": "20", "first": "300", "second": "300", "third": "100"} {
		postgrestest.Exec(t, client, "CREATE TABLE "+table+" AS SELECT generate_series(1, 5) id",
			"SET maintenance_work_mem = '"+megabytes+"MB'", "CREATE INDEX "+table+"_needy ON "+table+" (needy(id, "+megabytes+"))")
	}
	address := serve(t, &exporter{connString: src.DSN(db)}, 0)

	cfg := loadConfig(t, address, dst.DSN(newWritable(t, dst, "d")))
	cfg.IndexMemory = indexmemory.Bound{Bytes: 299 << 20, Name: "the_setting"}
	_, err := Load(t.Context(), cfg)
	if _, ok := errors.AsType[*indexmemory.BoundError](err); !ok || !strings.Contains(err.Error(), "raise the_setting") || !strings.Contains(err.Error(), "_needy") {
		t.Fatalf("with too low a bound: got %v, want an error that names the index and the setting", err)
	}

	dest := newWritable(t, dst, "d")
	if _, err := Load(t.Context(), loadConfig(t, address, dst.DSN(dest))); err != nil {
		t.Fatal(err)
	}
	got := postgrestest.Connect(t, dst, dest)
	postgrestest.Exec(t, got, "SET enable_seqscan = off", "SET enable_bitmapscan = off", "SET maintenance_work_mem = '300MB'")
	for _, where := range []string{"first WHERE needy(id, 300) > 1", "second WHERE needy(id, 300) > 1", "third WHERE needy(id, 100) > 1"} {
		if n := one[int](t, got, "SELECT count(*) FROM "+where); n != 4 {
			t.Errorf("%s: the index finds %d rows, want 4", where, n)
		}
	}
}

// The constant in this index is computed even while the table is empty, and so when the schema is restored.
func TestEmptyIndexThatNeedsMoreMemory(t *testing.T) {
	src, dst := servers(t)
	db := newDatabase(t, src, "s")
	postgrestest.Exec(t, postgrestest.Connect(t, src, db), postgrestest.CreateNeedy, "CREATE TABLE empty (id int)",
		"SET maintenance_work_mem = '600MB'", "CREATE INDEX ON empty ((id + needy(0, 600)))")
	address := serve(t, &exporter{connString: src.DSN(db)}, 0)
	cfg := loadConfig(t, address, dst.DSN(newWritable(t, dst, "d")))
	cfg.IndexMemory = indexmemory.Bound{Bytes: 599 << 20, Name: "the_setting"}
	if _, err := Load(t.Context(), cfg); err == nil || !strings.Contains(err.Error(), "raise the_setting") {
		t.Errorf("with too low a bound: got %v, want an error that names the setting", err)
	}
	if _, err := Load(t.Context(), loadConfig(t, address, dst.DSN(newWritable(t, dst, "d")))); err != nil {
		t.Error(err)
	}
}
