package gateway

import (
	"fmt"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// A foreign server commits by itself. So a request that may have written there is neither sent again nor called failed.
func TestForeignWritesRunOnce(t *testing.T) {
	t.Parallel()
	s := startKept(t)
	port := s.servers["r2"].Port
	byProgram := fmt.Sprintf(`COPY (SELECT 1) TO PROGRAM 'psql -Xq -h 127.0.0.1 -p %d -U postgres -c "COPY payments FROM STDIN" app'`, port)
	bank := postgrestest.Connect(t, s.servers["r2"], "app")
	postgrestest.Exec(t, bank, "CREATE TABLE payments (n int)")
	postgrestest.Exec(t, s.admin, fmt.Sprintf(`ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO client;
		CREATE EXTENSION postgres_fdw; CREATE EXTENSION dblink;
		CREATE SERVER bank FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '127.0.0.1', port '%d', dbname 'app');
		CREATE USER MAPPING FOR PUBLIC SERVER bank OPTIONS (user 'postgres', password_required 'false');
		CREATE TABLE parted (n int) PARTITION BY LIST (n);
		CREATE FOREIGN TABLE payments PARTITION OF parted DEFAULT SERVER bank;
		CREATE TABLE orders (n int); CREATE TABLE linked (n int); CREATE TABLE plain (n int);
		CREATE FUNCTION pay() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN INSERT INTO payments VALUES (1); RETURN NULL; END$$;
		CREATE TRIGGER pay AFTER INSERT ON orders EXECUTE FUNCTION pay();
		CREATE FUNCTION link() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$BEGIN
			PERFORM dblink_exec('host=127.0.0.1 port=%[1]d dbname=app user=postgres', 'INSERT INTO payments VALUES (1)'); RETURN NULL; END$$;
		CREATE TRIGGER link AFTER INSERT ON linked EXECUTE FUNCTION link();
		GRANT pg_execute_server_program TO client;
		CREATE FUNCTION copy_out() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN %[2]s; RETURN NULL; END$$;
		CREATE TABLE copied (n int); CREATE TRIGGER copy_out AFTER INSERT ON copied EXECUTE FUNCTION copy_out();
		CREATE FUNCTION in_c(text, text) RETURNS text LANGUAGE c AS '$libdir/dblink', 'dblink_exec';
		CREATE FUNCTION call_c() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$BEGIN
			PERFORM in_c('host=127.0.0.1 port=%[1]d dbname=app user=postgres', 'INSERT INTO payments VALUES (1)'); RETURN NULL; END$$;
		CREATE TABLE compiled (n int); CREATE TRIGGER call_c AFTER INSERT ON compiled EXECUTE FUNCTION call_c()`, port, byProgram))
	for _, c := range []struct {
		before   []string
		request  string
		payments string
	}{
		{nil, "INSERT INTO payments VALUES (1)", "1"},
		{nil, "INSERT INTO parted VALUES (1)", "1"},
		{nil, "INSERT INTO orders VALUES (1)", "1"},
		{nil, "INSERT INTO linked VALUES (1)", "1"},
		{nil, "INSERT INTO copied VALUES (1)", "1"},
		{nil, "INSERT INTO compiled VALUES (1)", "1"},
		{nil, byProgram, "1"},
		{nil, "BEGIN; INSERT INTO orders VALUES (1); COMMIT", "1"},
		{[]string{"BEGIN", "INSERT INTO orders VALUES (1)"}, "COMMIT", "1"},
		{nil, "INSERT INTO plain SELECT count(*) FROM payments", "0"},
	} {
		postgrestest.Exec(t, bank, "DELETE FROM payments")
		idle, conn := s.client("INSERT INTO payments SELECT 1 WHERE false"), s.client(c.before...)
		err := s.loseDuring(conn, 0, c.request) // the log has only what was written to the table written
		if got := shown(t, bank, "count(*)::text FROM payments"); got != c.payments {
			t.Errorf("%s has made %s payments, want %s", c.request, got, c.payments)
		}
		told := fmt.Sprint(err, detail(err))
		if inDoubt := conn.IsClosed() && strings.Contains(told, "may have been committed"); inDoubt != (c.payments == "1") || !inDoubt && err != nil {
			t.Errorf("%s gets %s", c.request, told)
		}
		if hasEnded(t, idle) {
			t.Errorf("beside %s an idle session has ended", c.request)
		}
		idle.Close(t.Context())
		conn.Close(t.Context())
	}
}
