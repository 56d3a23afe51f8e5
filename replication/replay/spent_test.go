package replay

import (
	"fmt"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

func TestSpent(t *testing.T) {
	var s spent
	at := time.Now()
	for range 300 {
		at = at.Add(100 * time.Millisecond)
		s.add("slow", 70*time.Millisecond, at)
		s.add("other", 20*time.Millisecond, at)
	}
	if table, part := s.most(at); table != "slow" || part < 0.6 || part > 0.75 {
		t.Errorf("%s %.2f", table, part)
	}
	if _, part := s.most(at.Add(time.Minute)); part > 0.01 {
		t.Errorf("a minute later %.2f", part)
	}
	for i := range 10 * spentOnTables {
		s.add(fmt.Sprint(i), time.Millisecond, at)
	}
	if len(s.tables) > spentOnTables {
		t.Errorf("%d tables are remembered", len(s.tables))
	}
}

func TestDiskPart(t *testing.T) {
	var s spent
	at := time.Now()
	if s.look(true, watchElse, at); s.diskPart(at) >= 0.5 {
		t.Errorf("after one look %.2f", s.diskPart(at))
	}
	for i := range 40 {
		at = at.Add(watchElse)
		s.look(i%4 != 0, watchElse, at)
	}
	if part, later := s.diskPart(at), s.diskPart(at.Add(time.Minute)); part < 0.7 || part > 0.8 || later > 0.05 {
		t.Errorf("%.2f, and a minute later %.2f", part, later)
	}
}

func TestSlowest(t *testing.T) {
	t.Run("a superuser's table", func(t *testing.T) { wantSlowest(t) })
	t.Run("a table that is written with its owner's rights", func(t *testing.T) {
		wantSlowest(t, `CREATE ROLE slow_owner`, `ALTER TABLE slow OWNER TO slow_owner`,
			`CREATE SCHEMA quorate; CREATE FUNCTION quorate.end_confinement() RETURNS void LANGUAGE sql AS ''`,
			`CREATE FUNCTION quorate.confine(oid, text, text, int8) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE $3; END'`)
	})
}

// wantSlowest replays a slow table and a quick one, after further statements in the replica.
func wantSlowest(t *testing.T, inReplica ...string) {
	p := newPair(t)
	p.both(`CREATE FUNCTION idle(id int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN PERFORM pg_sleep(0.3); RETURN id; END'`,
		`CREATE TABLE slow (id int, note text)`, `ALTER TABLE slow REPLICA IDENTITY FULL`, `CREATE INDEX ON slow (idle(id))`, `CREATE TABLE quick (id int PRIMARY KEY)`)
	p.do(`INSERT INTO quick VALUES (1)`, `INSERT INTO slow VALUES (1), (2)`, `UPDATE slow SET id = 3 WHERE id = 2`)
	postgrestest.Exec(t, p.target, inReplica...)
	s := p.connect()
	p.apply(s, p.transactions())
	if table, part := s.Slowest(); table != "public.slow" || part <= 0 {
		t.Errorf("%q %.3f", table, part)
	}
}
