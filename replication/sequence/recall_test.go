package sequence

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/entry"
)

// A follower has many sequences at their marks, and clients move some of them at random. After a promotion none is
// behind its mark, and the recalled sample is that of a reading, although only those that moved were looked at.
func TestPromotionWithManySequences(t *testing.T) {
	const many = 2 * chunk
	server := postgrestest.Start(t, map[string]string{"synchronous_commit": "local", "fsync": "off", "wal_level": "logical"})
	d := &database{t: t, server: server, name: "postgres", conn: postgrestest.Connect(t, server, "postgres")}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	check(catalog.Prepare(t.Context(), d.conn))
	d.exec(fmt.Sprintf("DO $$ BEGIN FOR i IN 0..%d LOOP EXECUTE 'CREATE SEQUENCE s' || i; END LOOP; END $$", many-1), "ALTER SEQUENCE s0 SET UNLOGGED")
	s, random := d.sampler(), rand.New(rand.NewPCG(*seed, 0))
	for round := range int64(5) {
		mark := 1000 * (round + 1)
		marks := make([]entry.Mark, many)
		for i := range marks {
			marks[i] = entry.Mark{Schema: "public", Name: fmt.Sprint("s", i), Value: mark}
		}
		d.exec("BEGIN")
		check(Apply(t.Context(), d.conn, marks))
		d.exec("COMMIT", "CREATE SEQUENCE young", "ALTER SEQUENCE young RENAME TO "+fmt.Sprint("young", round))
		moved(t, s, false)
		const moves = 8
		last := ""
		for i := range moves {
			last = marks[min(i, 1)*(1+random.IntN(many-1))].Name
			move := []string{"setval('%s', 5)", "nextval('%s')", "setval('%s', 5), nextval('%[1]s')"}[random.IntN(3)]
			d.exec("BEGIN", "SELECT "+fmt.Sprintf(move, last), []string{"COMMIT", "ROLLBACK"}[random.IntN(2)])
		}

		check(s.ForgetUnmoved(t.Context(), d.conn, Schemas{}))
		var left int
		check(d.conn.QueryRow(t.Context(), "SELECT count(*) FROM quorate.last_mark").Scan(&left))
		if left > moves {
			t.Errorf("round %d: Restore must look at %d sequences, of which %d have moved", round, left, moves)
		}
		reported := false
		for _, state := range moved(t, s, false).States {
			reported = reported || state.Name == last
		}
		if !reported {
			t.Errorf("round %d: the next sample lacks the move of %s", round, last)
		}
		check(Restore(t.Context(), d.conn, Schemas{}))
		recalled, err := s.Recall(t.Context())
		check(err)
		if want := many + int(round) + 1; !recalled.Whole || len(recalled.States) != want {
			t.Fatalf("round %d: %d sequences are recalled, want %d", round, len(recalled.States), want)
		}
		for _, state := range recalled.States {
			read := d.reached("public." + state.Name)
			if state.reach() != read.reach() || state.Called != read.Called || state.Name[0] == 's' && read.LastValue < mark {
				t.Errorf("round %d: %s is at %+v, recalled as %+v, with the mark %d", round, state.Name, read, state, mark)
			}
		}
	}
}
