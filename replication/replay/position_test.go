package replay

import (
	"context"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// A batch whose session ends between setting the position and the commit record must be applied again.
// From PostgreSQL 16 on the rollback moves the origin. Before that, the commit does with which the
// ending session drops its temporary tables.
func TestBatchEndsInItsCommit(t *testing.T) {
	p, s := installed(t)
	p.carried(s, "CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
	postgrestest.Exec(t, p.target, `SET LOCAL quorate.bookkeeping = on;
		CREATE FUNCTION public.die() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_terminate_backend(pg_backend_pid()); PERFORM pg_sleep(60); END $$;
		CREATE CONSTRAINT TRIGGER die AFTER INSERT ON public.t INITIALLY DEFERRED FOR EACH ROW WHEN (NEW.id = 2) EXECUTE FUNCTION public.die();
		ALTER TABLE public.t ENABLE REPLICA TRIGGER die`)
	postgrestest.Exec(t, s.conn, "SET LOCAL quorate.bookkeeping = on; CREATE TEMPORARY TABLE dropped_at_the_end ()")
	before, cfg, pid := s.Progress(), s.cfg, s.conn.PgConn().PID()

	p.do("INSERT INTO t VALUES (2)")
	batch := p.transactions()
	last := batch[len(batch)-1].Slot
	if err := s.Apply(t.Context(), batch); err == nil {
		t.Fatal("the batch was applied")
	}
	s.Close()
	one[bool](t, p.target, "SELECT pg_terminate_backend($1, 60000)", int32(pid)) // waits until the session is gone
	postgrestest.Exec(t, p.target, "SET quorate.sidecar = on")
	if moved, err := originProgress(t.Context(), p.target, p.origin, false); err != nil || moved != last {
		t.Fatalf("the origin is at slot %d, %v; want %d, or this test does not meet its hazard", moved, err, last)
	}
	if got := p.progressElsewhere(); got != before {
		t.Errorf("other sessions read slot %d, want %d", got, before)
	}

	postgrestest.Exec(t, p.target, "SET LOCAL quorate.bookkeeping = on; DROP FUNCTION public.die CASCADE")
	for _, want := range []uint64{before, last} {
		s, err := Connect(context.Background(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		if s.Progress() != want {
			t.Fatalf("a new session begins after slot %d, want %d", s.Progress(), want)
		}
		if want == before {
			p.apply(s, batch)
		}
		s.Close()
	}
	p.same("t")
}
