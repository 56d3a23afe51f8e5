package replay

import (
	"errors"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/indexmemory"
)

func TestIndexesThatNeedMoreMemory(t *testing.T) {
	p, s := installed(t)
	p.carried(s, postgrestest.CreateNeedy, "CREATE TABLE t (id int PRIMARY KEY, v int)", "INSERT INTO t VALUES (1, 1), (2, 2)",
		"CREATE TABLE modest AS TABLE t", "CREATE INDEX ON modest (needy(id, 20))")
	p.do("SET maintenance_work_mem = '300MB'")
	for _, sql := range []string{
		"CREATE INDEX t_needy ON t (needy(id, 300))",
		"ALTER TABLE t ALTER v TYPE bigint",
		"CREATE INDEX CONCURRENTLY ON t (needy(id, 100))",
	} {
		before := s.Stats().Retries
		p.do(sql)
		for _, tx := range p.transactions() {
			p.apply(s, []Transaction{tx})
		}
		if want, got := shape(t, p.source), shape(t, p.target); want != got {
			t.Fatalf("after %s:\n%s\nwant\n%s", sql, got, want)
		}
		if n := s.Stats().Retries - before; n != 1 {
			t.Errorf("%s was repeated %d times, want once", sql, n)
		}
	}
	p.do("RESET maintenance_work_mem", "CREATE INDEX ON modest (needy(v, 20))") // which fails if the memory has stayed
	p.apply(s, p.transactions())

	p.do("SET maintenance_work_mem = '300MB'", "CREATE INDEX last ON t (needy(id, 299))")
	batch, cfg := p.transactions(), s.cfg
	s.cfg.IndexMemory = indexmemory.Bound{Bytes: 200 << 20, Name: "the_setting"}
	err := s.Apply(t.Context(), batch)
	if _, conflict := errors.AsType[*ConflictError](err); err == nil || conflict || !strings.Contains(err.Error(), "raise the_setting") {
		t.Fatalf("with too low a bound: got %v, want an error that names the setting and is no conflict", err)
	}
	s.Close()
	if s, err = Connect(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	p.apply(s, batch)
	if want, got := shape(t, p.source), shape(t, p.target); want != got {
		t.Errorf("with a higher bound:\n%s\nwant\n%s", got, want)
	}
}

// Replay collects the rows of each table, so it sends the last place before the reference system that it names.
func TestValueWhoseInputReadsAnotherTable(t *testing.T) {
	p := newPair(t)
	postgrestest.SkipWithoutExtension(t, p.source, "postgis")
	p.both("CREATE EXTENSION postgis", "CREATE TABLE places (id int PRIMARY KEY, at geography)", "CREATE TABLE visits (at geography)")
	s := p.connect()
	for _, srid := range []string{"990001", "990002"} {
		p.do("INSERT INTO places VALUES (-"+srid+", 'POINT(1 2)'), (-1000000 - "+srid+", NULL)", "INSERT INTO visits VALUES ('POINT(1 2)')",
			"INSERT INTO spatial_ref_sys SELECT "+srid+", 'own', 1, srtext, proj4text FROM spatial_ref_sys WHERE srid = 4269",
			"INSERT INTO places VALUES ("+srid+", 'SRID="+srid+";POINT(1 2)')", "INSERT INTO visits VALUES ('SRID="+srid+";POINT(1 2)')")
		p.apply(s, p.transactions())
		p.same("places", "visits")
	}
}
