package pgserver

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/snapshot"
)

// TestTrySchema: the object that cannot be restored is named, and nothing stays behind.
func TestTrySchema(t *testing.T) {
	open, _, admin := doorOf(t, "tried", "-1")
	db := open()
	db.cfg.SeedDir = filepath.Join(t.TempDir(), "seeding")
	conn := postgrestest.Connect(t, servers.Server(t), "tried")
	for _, tc := range []struct{ sql, want string }{
		{"CREATE FUNCTION key_of(a int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN a; END'; CREATE TABLE t (a int); CREATE INDEX by_key ON t (key_of(a))", ""},
		{"ALTER FUNCTION key_of VOLATILE", "INDEX by_key"},
	} {
		postgrestest.Exec(t, conn, tc.sql)
		err := db.TrySchema(t.Context())
		object, named := errors.AsType[*snapshot.ObjectError](err)
		if tc.want == "" && err != nil || tc.want != "" && !(named && strings.HasPrefix(object.Object, tc.want) && strings.Contains(object.Reason, "IMMUTABLE")) {
			t.Errorf("after %s: %v, want %q", tc.sql, err, tc.want)
		}
		var databases int
		if err := admin.QueryRow(t.Context(), "SELECT count(*) FROM pg_database WHERE datname LIKE 'tried%'").Scan(&databases); err != nil || databases != 1 {
			t.Errorf("%d databases, %v; want the one that stays", databases, err)
		}
		if _, err := os.Stat(db.scratchDir()); !os.IsNotExist(err) {
			t.Errorf("the archive: %v, want it gone", err)
		}
	}
}
