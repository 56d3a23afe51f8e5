package sequence

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	serverwal "quorate/replication/wal"
)

// A follower's Sampler knows from the WAL where each sequence stands. A promotion uses that, because to
// open thousands of sequences takes seconds. A few are read, which needs no flush of the WAL.

// recalls reports whether the Sampler's memory is worth using. The caller holds mu.
func (s *Sampler) recalls() bool { return s.follow && len(s.files) > chunk }

// Recall is Sample for the beginning of a term. Like Moved, it includes all that was handed out with a record in
// the WAL that is on disk. It reads only the sequences of which the WAL says nothing, and its states say which
// sequences are still where ForgetUnmoved has found them.
func (s *Sampler) Recall(ctx context.Context) (Sample, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.recalls() {
		return s.sample(ctx)
	}
	moved, err := s.moved(ctx, serverwal.Need{}, true)
	if err != nil || moved.Whole {
		return moved, err
	}
	if s.stale { // the catalogs are locked
		return s.sample(ctx)
	}
	all := Sample{At: moved.At, Whole: true, States: make([]State, 0, len(s.files))}
	for _, d := range s.files {
		state, known := s.remembered(d)
		if !known {
			if state, known, err = s.readOne(ctx, d); err != nil {
				s.follow = false
				return Sample{}, fmt.Errorf("sample sequences: %w", err)
			}
		}
		if known {
			s.last[d.OID], s.bounded = state, s.bounded || state.Locked
			if !state.Locked {
				state.Rest = s.rests[d.OID]
			}
			all.States = append(all.States, state)
		}
	}
	clear(s.rests)
	s.wal.touched.lose() // marks under a wrong name would reach no sequence, so each term lists them once, a moment later
	s.refreshed = time.Now()
	return all, nil
}

// remembered returns where a sequence stands, if the WAL shows all its moves.
func (s *Sampler) remembered(d *definition) (State, bool) {
	last, ok := s.last[d.OID]
	state := d.state()
	state.LastValue, state.LogCount, state.Called = last.LastValue, last.LogCount, last.Called
	return state, ok && !last.Locked && !d.Unlogged && last.File == d.File.node
}

// standingWithin bounds the look at the WAL in ForgetUnmoved.
const standingWithin = 5 * time.Second

// ForgetUnmoved precedes Restore, and leaves to it only the sequences that are not at their last marks. It takes
// nothing away from the next sample. conn is another connection than the Sampler's.
func (s *Sampler) ForgetUnmoved(ctx context.Context, conn *pgx.Conn, in Schemas) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.recalls() {
		return nil
	}
	if _, err := serverwal.Flush(ctx, conn.PgConn()); err != nil { // a setval that was rolled back may not be on disk
		return fmt.Errorf("flush the WAL: %w", err)
	}
	// The end of ctx must not close the Sampler's connection.
	own, cancel := context.WithTimeout(context.WithoutCancel(ctx), standingWithin)
	defer cancel()
	moved, err := s.moved(own, serverwal.Need{}, true)
	if err != nil || moved.Whole {
		s.follow = false // Restore and the next sample read all sequences, and report what is wrong
		return nil
	}
	if s.unreported = moved; s.stale {
		return nil
	}
	var sequences, files []uint32
	var values []int64
	for _, d := range s.files {
		selected := (len(in.Only) == 0 || slices.Contains(in.Only, d.Schema)) && !slices.Contains(in.Except, d.Schema)
		if state, known := s.remembered(d); known && state.Called && selected {
			sequences, files, values = append(sequences, d.OID), append(files, state.File), append(values, state.LastValue)
		}
	}
	var unmoved []uint32
	err = conn.QueryRow(ctx, `WITH forgotten AS (
		DELETE FROM quorate.last_mark m USING ROWS FROM (pg_catalog.unnest($1::oid[]), pg_catalog.unnest($2::oid[]), pg_catalog.unnest($3::int8[])) s (sequence, file, value)
		WHERE (m.sequence, m.file, m.value) = (s.sequence, s.file, s.value) RETURNING m.sequence)
		SELECT ARRAY(SELECT sequence FROM forgotten)`, pgx.QueryExecModeDescribeExec, sequences, files, values).Scan(&unmoved)
	if err != nil {
		return fmt.Errorf("forget the marks of sequences that have not moved: %w", err)
	}
	for _, oid := range unmoved {
		s.rests[oid] = AtMark
	}
	return nil
}
