package catalog_test

import (
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

// A subscriber of all tables from before the adoption is sent the application's tables and no others.
func TestSubscriberOfAllTables(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	own, client := sidecar(t, s), postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, client, "CREATE TABLE orders (id int PRIMARY KEY)", "CREATE PUBLICATION everything FOR ALL TABLES",
		"SELECT pg_create_logical_replication_slot('warehouse', 'pgoutput')")
	if _, err := catalog.Approach(t.Context(), own); err != nil {
		t.Fatal(err)
	}
	if err := catalog.Install(t.Context(), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	open(t, own, 1)
	if err := catalog.SetPosition(t.Context(), own, "eu", 7); err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, client, "INSERT INTO orders VALUES (1)", "CREATE TABLE later AS SELECT 1 AS id")
	// A message about a relation has its kind and its OID, and then its schema and its name.
	got := query[string](t, client, `SELECT string_agg(DISTINCT substring(encode(substr(data, 6), 'escape') FROM '^\w+\\000\w+'), ' ')
		FROM pg_logical_slot_peek_binary_changes('warehouse', NULL, NULL, 'proto_version', '1', 'publication_names', 'everything') WHERE get_byte(data, 0) = ascii('R')`)
	if want := `public\000later public\000orders`; got != want {
		t.Errorf("the subscriber is sent %s, want %s", got, want)
	}
}
