package main

import (
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/catalog/catalogtest"
)

// The REVOKE that check prints also closes the renamed originals.
func TestAdvisedRevokeClosesLargeObjects(t *testing.T) {
	server := postgrestest.Start(t, nil)
	own := catalogtest.Sidecar(t, server, "postgres")
	var before, after strings.Builder
	if err := adviseHardening(t.Context(), own, &before); err != nil {
		t.Fatal(err)
	}
	_, revoke, _ := strings.Cut(before.String(), "fix: ")
	if !strings.HasPrefix(revoke, "REVOKE") {
		t.Fatalf("the advice is %q", &before)
	}
	postgrestest.Exec(t, own, revoke)
	if err := catalog.Install(t.Context(), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	var closed int
	err := own.QueryRow(t.Context(), `SELECT count(*) FROM pg_proc
		WHERE proname ~ '^quorate_lo_(creat|create|from_bytea|import)$' AND NOT has_function_privilege('public', oid, 'EXECUTE')`).Scan(&closed)
	if err != nil || closed != 5 {
		t.Errorf("%d of the 5 originals that create a large object are closed: %v", closed, err)
	}
	if err := adviseHardening(t.Context(), own, &after); err != nil || after.Len() > 0 {
		t.Errorf("after the REVOKE the advice is %q: %v", &after, err)
	}
}
