package gateway

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/sqltext"
	"quorate/test/eventually"
)

// A trigger ends the sessions that may have fired it, and no others.
func TestTriggersCountForTheirWriters(t *testing.T) {
	t.Parallel()
	s := startKept(t)
	postgrestest.Exec(t, s.admin, `ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO client;
		CREATE FUNCTION remember(key text) RETURNS void LANGUAGE plpgsql AS $$BEGIN PERFORM set_config(key, 'yes', false); END$$;
		CREATE FUNCTION leased() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN PERFORM remember('dhcp.checked'); RETURN NULL; END$$;
		CREATE TABLE pool (id int PRIMARY KEY); CREATE TABLE owner (id int PRIMARY KEY); CREATE TABLE request (n int); CREATE TABLE ruled (n int); CREATE TABLE other (n int);
		CREATE TABLE leases (pool int REFERENCES pool ON DELETE CASCADE, owner int REFERENCES owner) PARTITION BY LIST (pool);
		CREATE TABLE lease PARTITION OF leases DEFAULT;
		CREATE TRIGGER leased AFTER INSERT OR DELETE ON lease FOR EACH ROW EXECUTE FUNCTION leased();
		CREATE VIEW shown AS TABLE leases;
		CREATE RULE also AS ON INSERT TO ruled DO ALSO DELETE FROM lease;
		CREATE FUNCTION grant_lease() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN INSERT INTO lease DEFAULT VALUES; RETURN NULL; END$$;
		CREATE TRIGGER granted AFTER INSERT ON request EXECUTE FUNCTION grant_lease();
		CREATE FUNCTION expire() RETURNS void LANGUAGE sql BEGIN ATOMIC DELETE FROM lease; END;
		CREATE FUNCTION empty(t regclass) RETURNS void LANGUAGE plpgsql AS $$BEGIN EXECUTE format('DELETE FROM %s', t); END$$;
		CREATE FUNCTION harmless() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN PERFORM FROM lease; RETURN NULL; END$$;
		CREATE TRIGGER harmless AFTER INSERT ON other EXECUTE FUNCTION harmless();
		CREATE TABLE renamed (n int); CREATE TRIGGER leased AFTER INSERT ON renamed EXECUTE FUNCTION leased()`)
	surveyed := func(table string) {
		var calls sqltext.Calls
		calls.Add(sqltext.TargetOf(table, true))
		for _, g := range s.gateways {
			eventually.True(t, time.Minute, "the trigger is surveyed", func() bool { r := g.first.routines.Load(); return r != nil && r.Setter(&calls) != "" })
		}
	}
	direct := map[string]bool{
		"INSERT INTO lease DEFAULT VALUES": true, "INSERT INTO renamed VALUES (1)": true, "SELECT expire()": true,
		"SELECT 1": false, "SELECT count(*) FROM public.lease": false, "INSERT INTO other SELECT pool FROM lease": false,
	}
	indirect := map[string]bool{
		"INSERT INTO leases DEFAULT VALUES": true, "DELETE FROM shown": true, "DELETE FROM pool": true, "INSERT INTO ruled VALUES (1)": true,
		"INSERT INTO request VALUES (1)": true, "SELECT empty('lease')": true, "DELETE FROM owner": false,
	}
	for _, round := range []struct {
		change string
		ends   map[string]bool
	}{{"failover", direct}, {"failover", indirect}, {"transfer", direct}} {
		change, ends := round.change, round.ends
		surveyed("renamed")
		conns := map[string]*pgx.Conn{}
		for sql := range ends {
			conns[sql] = s.client(sql)
		}
		postgrestest.Exec(t, s.admin, "ALTER TABLE renamed RENAME TO away")
		if change == "failover" {
			s.awaitRead()
			s.failOver(false)
		} else {
			surveyed("away")
			s.transfer(t, s.leads, s.follower(), false)
		}
		for sql, conn := range conns {
			if hasEnded(t, conn) != ends[sql] {
				t.Errorf("at a %s after %s: want the session to end: %v", change, sql, ends[sql])
			}
			conn.Close(t.Context())
		}
		surveyed("away") // Otherwise the next round could take an older survey for a new one.
		postgrestest.Exec(t, s.admin, "ALTER TABLE away RENAME TO renamed")
	}
}
