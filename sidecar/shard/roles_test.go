package shard

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/replay"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// inService returns a session of main with a database of its own, which is installed, and the
// connection string of a client.
func inService(t *testing.T, name string) (se *Session, client string) {
	t.Helper()
	open, client := ownDatabase(t, name)
	conn, err := open().Connect(t.Context(), purpose.Control)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close(context.Background()) })
	if err := catalog.Install(t.Context(), conn, catalog.Options{ClusterID: "1", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	s := newMain(&config.Config{})
	return s.NewSession(SessionConfig{Connection: testConnection{}, Control: conn}), client
}

// A term that is lost just before its fence opens was never opened: neither the
// database nor the session records it, and the session continues.
func TestTermLostBeforeItsFenceOpens(t *testing.T) {
	se, _ := inService(t, "term_lost")
	s, conn := se.shard, se.ctl
	enter := func(ctx context.Context, o opening) error {
		s.view.term.ballot = o.term
		return se.openTerm(ctx, o)
	}
	first := opening{term: paxosgroup.Ballot{Counter: 1, Replica: 1}, horizon: 1000}
	if err := enter(t.Context(), first); err != nil {
		t.Fatal(err)
	}
	s.FenceClosed() // as before every promotion
	lost, lose := context.WithCancel(t.Context())
	lose()
	for i := range uint64(30) { // some end before anything is done
		if err := enter(lost, opening{term: paxosgroup.Ballot{Counter: 2 + i, Replica: 1}, horizon: 2000}); err == nil {
			t.Fatal("the fence opened in a term that was lost")
		}
	}
	recorded, err := catalog.ReadOpening(t.Context(), conn, "main")
	if err != nil {
		t.Fatalf("the session does not continue: %v", err)
	}
	if s.role.opened != first || recorded.Counter != 1 || recorded.Horizon != first.horizon || !s.role.proposing.IsZero() {
		t.Errorf("opened last: %+v, recorded %+v, proposing in %v; want %+v and none", s.role.opened, recorded, s.role.proposing, first)
	}
}

// A leader that gives up a transfer may have opened its fence in an earlier term. Transactions
// that have passed it go on.
func TestFenceThatWasNotClosedStaysOpen(t *testing.T) {
	se, client := inService(t, "not_closed")
	conn := se.ctl
	if err := se.openFence(t.Context(), paxosgroup.Ballot{Counter: 3, Replica: 1}, 0); err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, conn, "CREATE TABLE public.t ()", "GRANT INSERT ON public.t TO PUBLIC")
	writer, err := pgx.Connect(t.Context(), client)
	if err != nil {
		t.Fatal(err)
	}
	defer writer.Close(context.Background())
	postgrestest.Exec(t, writer, "BEGIN", "INSERT INTO t DEFAULT VALUES")

	later := paxosgroup.Ballot{Counter: 4, Replica: 1}
	if err := se.reopenFence(t.Context(), later); err != nil {
		t.Error(err)
	}
	if _, err := writer.Exec(t.Context(), "COMMIT"); err != nil {
		t.Errorf("a transaction that had passed the fence: %v", err)
	}

	if err := catalog.CloseFence(t.Context(), conn, "main", 4, 1, 0); err != nil {
		t.Fatal(err)
	}
	if err := se.reopenFence(t.Context(), later); err != nil {
		t.Error(err)
	}
	if _, err := writer.Exec(t.Context(), "INSERT INTO t DEFAULT VALUES"); err != nil {
		t.Errorf("a write after the fence was closed and opened again: %v", err)
	}
}

// Sequences are not moved while a batch is being applied, because the batch may set
// them to marks, and the later change would undo the earlier one.
func TestSequencesAreMovedBetweenBatches(t *testing.T) {
	open, _ := ownDatabase(t, "sequences_moved")
	conn, err := open().Connect(t.Context(), purpose.Control)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(context.Background())
	if err := catalog.Prepare(t.Context(), conn); err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, conn, "CREATE TABLE public.t (id serial PRIMARY KEY)", "SELECT quorate.note_marks(ARRAY['public.t_id_seq'::regclass::oid], '{30000}')")
	se := newMain(&config.Config{}).NewSession(SessionConfig{Connection: testConnection{}, Control: conn})
	se.replay = &replay.Session{}
	se.replays.Begin(se.replay)
	if err := se.shard.LockApplying(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, want := range []int{1, 30000} {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		if want == 1 {
			time.AfterFunc(100*time.Millisecond, cancel)
		}
		err := se.moveSequences(ctx)
		cancel()
		var at int
		if err := conn.QueryRow(t.Context(), "SELECT last_value FROM public.t_id_seq").Scan(&at); err != nil {
			t.Fatal(err)
		}
		if at != want || (err == nil) != (want != 1) {
			t.Errorf("the sequence is at %d, want %d: %v", at, want, err)
		}
		if want == 1 {
			se.shard.UnlockApplying()
		}
	}
}
