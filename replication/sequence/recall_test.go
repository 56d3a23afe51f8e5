package sequence

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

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
	d.exec("SET application_name = '" + catalog.ApplicationName + " test'")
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
		d.exec("COMMIT", "CREATE SEQUENCE young")
		moved(t, s, true)
		// The Sampler looks while replay's transaction is open, and must look again.
		d.exec("BEGIN", "ALTER SEQUENCE young RENAME TO "+fmt.Sprint("young", round))
		s.refreshed = time.Time{}
		moved(t, s, false)
		d.exec("COMMIT")
		const moves = 8
		last := ""
		for i := range moves {
			last = marks[min(i, 1)*(2+random.IntN(many-2))].Name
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
		d.exec("SELECT setval('s1', 1, false)", "SELECT pg_switch_wal()") // by a client of the new leader; the switch flushes it
		recalled, err := s.Recall(t.Context())
		check(err)
		if want := many + int(round) + 1; !recalled.Whole || len(recalled.States) != want {
			t.Fatalf("round %d: %d sequences are recalled, want %d", round, len(recalled.States), want)
		}
		tracker := NewTracker()
		if first := tracker.Need(recalled); len(first) > moves+2 || !slices.Contains(first, entry.Mark{Schema: "public", Name: "s1", Value: 1}) {
			t.Errorf("round %d: the first commit waits for the marks %v; want that of s1, and none of a sequence that rests", round, first)
		}
		for _, state := range recalled.States {
			read := d.reached("public." + state.Name)
			if state.Rest == AtMark && read.reach() != mark {
				t.Errorf("round %d: %s is at %+v, and said to rest at %d", round, state.Name, read, mark)
			}
			if state.reach() != read.reach() || state.Called != read.Called || state.Name[0] == 's' && state.Name != "s1" && read.LastValue < mark {
				t.Errorf("round %d: %s is at %+v, recalled as %+v, with the mark %d", round, state.Name, read, state, mark)
			}
		}
	}
}

// No commit waits for sequences that rest at their marks. They get their margins in batches, and one that
// moves before its turn needs a mark at once.
func TestRestingSequencesGetTheirMarginsLater(t *testing.T) {
	const many, mark = 2*restingBatch + 1, 5000
	recalled := Sample{At: start, Whole: true}
	for i := range many {
		s := ascending(mark, 0, true)
		s.OID, s.Name, s.Rest = uint32(i+1), fmt.Sprint("s", i), AtMark
		recalled.States = append(recalled.States, s)
	}
	tr := NewTracker()
	if marks := tr.Need(recalled); len(marks) != 0 || !tr.Covered(recalled) {
		t.Fatalf("the first sample needs %d marks", len(marks))
	}
	drawn, setBack := recalled.States[many-1], recalled.States[many-2]
	drawn.LastValue, drawn.Rest = mark+33, NoRest
	setBack.LastValue, setBack.Called, setBack.Rest = 1, false, NoRest
	moves := Sample{At: start, States: []State{drawn, setBack}}
	marks := tr.Need(moves)
	if len(marks) != 2 || tr.Covered(moves) {
		t.Fatalf("two sequences have moved: marks %v, covered %t", marks, tr.Covered(moves))
	}
	tr.Chosen(marks)
	for batch := range time.Duration(3) {
		idle := Sample{At: start.Add((batch + 1) * restingEvery)}
		marks := tr.Need(idle)
		if len(marks) > restingBatch || !tr.Covered(idle) {
			t.Fatalf("batch %d: %d marks, covered %t", batch, len(marks), tr.Covered(idle))
		}
		tr.Chosen(marks)
	}
	for _, m := range tr.Marks() {
		if m.Name != setBack.Name && m.Value < mark+marginMin {
			t.Fatalf("%+v has no margin", m)
		}
	}
}
