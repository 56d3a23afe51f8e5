package decoding

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	"quorate/test/cluster"
	"quorate/test/eventually"
)

var (
	reuses      = flag.Int("decoding.reuses", 6, "try at least so many transactions that use the places of catalog rows again")
	reusePeriod = flag.Duration("decoding.reuses-for", 0, "begin such transactions for so long")
)

const (
	countReuses    = "transactions that changed the schema after a rollback and a VACUUM of the catalogs"
	countFailovers = "transactions that were not acknowledged"
	countStopped   = "transactions that were acknowledged, and stopped a follower"
)

// TestReusedCatalogRows makes the shape of docs/decisions/schema-changes.md#a-fault-of-the-decoder-after-rollback-to,
// in which the decoder may see a catalog's row too early.
// Such a transaction may fail, and regions may be copied again, but none may keep a row that the transaction has not
// written. A second decoding would err as the first does, so the transaction's own view of the tables decides.
func TestReusedCatalogRows(t *testing.T) {
	cluster.Binaries(t)
	searchReuses(t, *reuses, *reusePeriod, (*session).reuseCatalogRows)
}

// TestLabelsSwappedAgain is the form of that fault in which the wrong row fits its table, so that nothing stops.
func TestLabelsSwappedAgain(t *testing.T) {
	cluster.Binaries(t)
	searchReuses(t, 3, 0, func(s *session) {
		rename := swap("ALTER TYPE mood RENAME VALUE '%s' TO '%s'", "sad", "calm")
		s.savepoint()
		s.define(rename, table{})
		s.rollBackTo(1)
		s.must("COMMENT ON TABLE t_a IS 'migrating'")
		s.migration.try(vacuumCatalogs)
		s.must("INSERT INTO t_a (id, c_c) VALUES (1, 'calm')")
		s.savepoint() // After a refusal the row commits without the renaming.
		s.run(rename)
	})
}

const vacuumCatalogs = "VACUUM (INDEX_CLEANUP ON) pg_class, pg_attribute, pg_type, pg_enum, pg_index, pg_constraint, pg_attrdef"

func searchReuses(t *testing.T, count int, period time.Duration, work func(*session)) {
	totals := search(t, count, period, true, func(w *world, seed uint64) error { return w.judgeReuse(seed, work) })
	if totals.counts[countReuses] == 0 {
		t.Error("the run has had no " + countReuses)
	}
}

// judgeReuse runs some work in one transaction, and compares all regions with what that transaction saw.
func (w *world) judgeReuse(seed uint64, work func(*session)) error {
	stopsBefore, err := w.stops()
	if err != nil {
		return err
	}
	r := w.newRound(seed)
	defer r.close()
	// The server gives a new row the first free place of its page, and the decoder finds the first of two rows.
	// These rows leave free places before those of the schema.
	writer := r.writers[0]
	writer.begin()
	writer.must("CREATE TYPE public.spare AS ENUM ('a', 'b', 'c', 'd'); CREATE TABLE public.spare_table (a int, b int)")
	if err := r.createSchema(); err != nil {
		return err
	}
	writer.lastKey = r.rand.IntN(3) // The key chooses a row's label.
	writer.rollBack()
	if r.chance(8) { // Otherwise the decoder has nothing in its caches, and must read the catalogs.
		writer.begin()
		writer.fillAll()
		writer.commit()
	}
	r.decoder.catchUp()
	before := writer.content()
	writer.begin()
	r.migration.try(vacuumCatalogs)
	work(writer)
	want := writer.content()
	writer.must("SET LOCAL synchronous_commit = on")
	if r.err != nil {
		return r.explained(r.err)
	}
	_, failure := writer.conn.Exec(r.ctx, "COMMIT")
	r.transcript = append(r.transcript, line{writer.name, fmt.Sprintf("COMMIT -- error: %v", failure), writer.tx})
	r.tally.counts[countReuses]++
	if err := w.settle(); err != nil {
		return r.explained(err)
	}
	if failure != nil {
		r.tally.counts[countFailovers]++
		if r.requireRows(before, []string{w.leader}) == nil {
			want = before
		}
	}
	stops, err := w.stops()
	if err != nil {
		return err
	}
	if failure == nil && stops > stopsBefore {
		r.tally.counts[countStopped]++
	}
	objection := r.explained(r.requireRows(want, w.Names))
	r.close()
	r = w.newRound(seed) // The leader may be another one.
	defer r.close()
	return errors.Join(objection, r.dropSchema())
}

// reuseCatalogRows rolls back some schema changes, has their rows in the catalogs removed, writes, and makes the same
// changes or others.
func (s *session) reuseCatalogRows() {
	changes := []kind{oneOf(s.round, schemaChanges...), oneOf(s.round, schemaChanges...)}
	if s.chance(2) { // A wrong name is the likeliest error to pass unnoticed.
		name := oneOf(s.round, "swap columns", "swap tables", "swap labels", "swap labels")
		changes = slices.DeleteFunc(slices.Clone(schemaChanges), func(k kind) bool { return k.name != name })
	}
	s.savepoint()
	from := len(s.transcript)
	for range oneOf(s.round, 1, 1, 1, 2) {
		s.step(changes)
	}
	undone := slices.Clone(s.transcript[from:])
	s.rollBackTo(1)
	if !s.chance(8) { // The decoder counts only commands that change a catalog, and only those that stay.
		s.run(oneOf(s.round, "COMMENT ON TABLE t_h IS 'migrating'", "CREATE FUNCTION one() RETURNS int RETURN 1", "ALTER TABLE t_h ADD COLUMN c_z int"))
		s.version++
	}
	s.migration.try(vacuumCatalogs)
	s.fillAll()
	s.savepoint()
	if s.chance(4) {
		for range 3 {
			s.step(schemaChanges)
		}
	} else {
		for _, l := range undone {
			if !s.run(l.text) {
				break // The later commands may depend on the one that was refused.
			}
		}
		s.version++
	}
	s.fillAll()
}

// fillAll inserts into every table.
func (s *session) fillAll() {
	for _, t := range s.describe() {
		r := rows{oneOf(s.round, 1, 1, 1, 3), narrow} // One row that does not fit stops a follower, which hides the others.
		if s.chance(8) {
			r = s.batch()
		}
		from, to := s.keys(r.count)
		s.must(insertion(t, "i", r.body, from, to))
	}
}

func (s *session) content() []string {
	if s.err != nil {
		return nil
	}
	rows, err := content(s.ctx, s.conn, s.schema)
	s.fail(err)
	return rows
}

// stops counts the entries that regions could not apply.
func (w *world) stops() (int, error) {
	var list []json.RawMessage
	out, err := w.Paxosctl("replay", "list", "-o", "json")
	if err == nil {
		err = json.Unmarshal([]byte(out), &list)
	}
	if err != nil {
		return 0, fmt.Errorf("paxosctl replay list: %w: %s", err, out)
	}
	return len(list), nil
}

// settle waits until some region leads, and the others follow it and have all its commits.
func (w *world) settle() error {
	err := eventually.Poll(w.t.Context(), 2*patience, eventually.Pause{Min: 100 * time.Millisecond, Max: time.Second}, func(ctx context.Context) error {
		leader := ""
		for _, r := range w.Status(ctx).Regions {
			if r.Writable {
				leader = r.Region
			} else if r.State != "following" {
				return fmt.Errorf("%s is %s: %s", r.Region, r.State, r.Health)
			}
		}
		if leader == "" {
			return errors.New("no region takes writes")
		}
		w.leader = leader
		return w.followersApply()
	})
	if err != nil {
		return fmt.Errorf("wait for the regions: %w", err)
	}
	return nil
}
