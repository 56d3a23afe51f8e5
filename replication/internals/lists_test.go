package internals_test

import (
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/pgversion"
)

func TestAllObjectTypesAreListed(t *testing.T) {
	conn := postgrestest.Connect(t, postgrestest.Start(t, nil), "postgres")
	var missing []string
	err := conn.QueryRow(t.Context(), pgversion.FillLists(`SELECT ARRAY(
		SELECT typname::text FROM pg_type WHERE typname LIKE 'reg%' EXCEPT SELECT n.type FROM /* pgversion.ObjectTypes */ n)`)).Scan(&missing)
	if err != nil || len(missing) > 0 {
		t.Errorf("pgversion.ObjectTypes lacks %q: %v", missing, err)
	}
}
