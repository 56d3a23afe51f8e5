package sqltext

import "testing"

func TestChangesRoles(t *testing.T) {
	for want, texts := range map[bool][]string{
		true: {
			"CREATE ROLE a", "create user mapping", "DROP GROUP a", "SELECT 1; /* c */ Alter  Role a SET x.y = 1", "ALTER DATABASE d OWNER TO a",
			"GRANT a TO b", "REVOKE ADMIN OPTION FOR a FROM b", "GRANT CREATE ON DATABASE d TO a", `REVOKE SET ON PARAMETER "work_mem" FROM a`,
			"COMMENT ON ROLE a IS 'b'", "SECURITY LABEL ON DATABASE d IS 'b'", "REASSIGN OWNED BY a TO b", "DROP EVENT TRIGGER e",
			`SELECT '\'; DROP ROLE a; --'`, `SELECT '\''; DROP ROLE a`,
		},
		false: {
			"", ";", "SET ROLE a", "SELECT 'CREATE ROLE a'", "-- CREATE ROLE a", "SELECT user GROUP BY role", "CREATE TABLE role (id int)",
			"CREATE USER MAPPING FOR a SERVER s", "DROP USER MAPPING IF EXISTS FOR a SERVER s", "GRANT SELECT ON role TO a", "REVOKE ALL ON database FROM a",
			"GRANT SELECT ON event, parameter TO a", "GRANT SELECT ON role.t TO a", "COMMENT ON TABLE t IS 'on role a'",
			"ALTER DEFAULT PRIVILEGES FOR ROLE a GRANT SELECT ON TABLES TO b", "CREATE DATABASE d",
		},
	} {
		for _, text := range texts {
			if ChangesRoles(text) != want {
				t.Errorf("%q: want %t", text, want)
			}
		}
	}
}
