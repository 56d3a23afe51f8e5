package earlycommit

import (
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// A transaction that has its permit waits all the same if it changes what only the vetting of waiting commits sees.
func TestChangeOfRolesWaits(t *testing.T) {
	l := newLeader(t)
	// This trigger fires after the one that decides.
	postgrestest.Exec(t, l.admin, "CREATE TABLE last_word (setting text)", "GRANT ALL ON last_word TO app",
		"CREATE FUNCTION last_word() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN UPDATE last_word SET setting = current_setting('synchronous_commit'); RETURN NULL; END $$",
		"CREATE CONSTRAINT TRIGGER last_word AFTER INSERT ON last_word INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION last_word()",
		"CREATE FUNCTION check_in_sql() RETURNS void LANGUAGE sql AS 'SET CONSTRAINTS ALL IMMEDIATE; SET CONSTRAINTS ALL DEFERRED'")
	t.Cleanup(func() {
		postgrestest.Exec(t, l.admin, "DROP TABLE last_word", "DROP FUNCTION last_word, check_in_sql", "ALTER ROLE app RESET ALL")
	})
	for sql, want := range map[string]string{
		"SELECT 1":                    "off",
		"ALTER ROLE app PASSWORD 'x'": "on",
		"SAVEPOINT s; ALTER ROLE app SET work_mem = '5MB'; RELEASE s":                              "on",
		"SET CONSTRAINTS ALL IMMEDIATE; SET CONSTRAINTS ALL DEFERRED; ALTER ROLE app PASSWORD 'y'": "on",
		"SET /* now */ CONSTRAINTS ALL IMMEDIATE; SET/**/CONSTRAINTS ALL DEFERRED":                 "on",
		"DO 'BEGIN SET CONSTRAINTS ALL IMMEDIATE; SET CONSTRAINTS ALL DEFERRED; END'":              "on",
		"SELECT check_in_sql(); ALTER ROLE app PASSWORD 'z'":                                       "on",
	} {
		c := l.beginEarly()
		c.must(sql)
		c.must("INSERT INTO last_word DEFAULT VALUES")
		c.must("COMMIT -- and no SET CONSTRAINTS")
		if got := c.must("SELECT setting FROM last_word"); got != want {
			t.Errorf("after %s, the commit had synchronous_commit = %s", sql, got)
		}
	}
}
