package catalog_test

import (
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/globals"
)

// A region that is being seeded has its fence closed.
func TestKeepGlobalsBehindTheFence(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	conn := postgrestest.Connect(t, s, "postgres")
	if err := catalog.Install(t.Context(), conn, catalog.Options{ClusterID: "c", Region: "r", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	if _, err := catalog.KeepGlobals(t.Context(), conn, globals.State{Roles: []globals.Role{{Name: "postgres"}}}, nil); err != nil {
		t.Fatal(err)
	}
}

// A role that the leader has dropped while the region was being seeded is dropped with the
// next state.
func TestKeepGlobalsOfTheOldDatabase(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	conn := postgrestest.Connect(t, s, "postgres")
	if err := catalog.Install(t.Context(), conn, catalog.Options{ClusterID: "c", Region: "r", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	want, err := globals.Read(t.Context(), conn)
	if err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, conn, "CREATE ROLE dropped", "CREATE ROLE local")
	if _, err := catalog.KeepGlobals(t.Context(), conn, want, []string{"dropped"}); err != nil {
		t.Fatal(err)
	}
	if roles, err := catalog.ReplicatedRoles(t.Context(), conn); err != nil || !slices.Equal(roles, []string{"dropped"}) {
		t.Errorf("recorded: %v, %v", roles, err)
	}
	err = pgx.BeginFunc(t.Context(), conn, func(tx pgx.Tx) error {
		_, outcome, err := catalog.ApplyGlobals(t.Context(), tx, want, nil, false)
		if len(outcome.Problems) > 0 {
			t.Error(outcome.Problems)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if left := query[string](t, conn, "SELECT string_agg(rolname, ' ') FROM pg_roles WHERE rolname IN ('dropped', 'local')"); left != "local" {
		t.Errorf("roles left: %q, want local", left)
	}
}
