package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// Whenever a backend calls one of these functions of the server, callgrind writes the instructions since the last call to a
// file. So one backend serves for many figures.
const (
	markFunction  = "pg_conf_load_time"                // which no counted statement calls
	batchFunction = "pg_replication_origin_xact_setup" // which replay calls once in each batch, just before COMMIT
)

// callgrindCommand returns the command for countedServer.
func callgrindCommand(valgrind string, options ...string) []string {
	command := []string{valgrind, "--tool=callgrind", "--dump-line=no", "--dump-before=" + markFunction, "--dump-before=" + batchFunction}
	return append(append(command, options...), "--callgrind-out-file=")
}

// step does the counted thing once. n is different at each call.
type step func(ctx context.Context, conn *pgconn.PgConn, n int) error

// markedSession is a session whose work is counted in a backend under callgrind: its own, or the one that replays its commits.
type markedSession struct {
	conn  *pgconn.PgConn
	steps int                         // how many it has taken
	files string                      // the name of the counted backend's files, without their number
	end   func(context.Context) error // ends a span, and returns when its files are written
	empty float64                     // the instructions of a span without steps
}

// countItself has the following spans counted in the session's own backend.
func (m *markedSession) countItself(ctx context.Context, files string) (err error) {
	mark := prepared("SELECT " + markFunction + "()")
	m.files, m.empty = files, 0
	m.end = func(ctx context.Context) error { return mark(ctx, m.conn, 0) }
	m.empty, err = m.least(ctx, nil, 0, 4, 0)
	return err
}

// span takes some steps, and returns their instructions.
func (m *markedSession) span(ctx context.Context, do step, steps int) (float64, error) {
	for range steps {
		m.steps++
		if err := do(ctx, m.conn, m.steps); err != nil {
			return 0, err
		}
	}
	if err := m.end(ctx); err != nil {
		return 0, err
	}
	return takeCounts(m.files)
}

// takeCounts adds up the files of a backend, and removes them. It leaves one that is still being written to the next span.
func takeCounts(name string) (sum float64, err error) {
	files, err := filepath.Glob(name + ".*")
	if err != nil {
		return 0, err
	}
	for _, file := range files {
		counts, err := os.ReadFile(file)
		if err != nil {
			return 0, err
		}
		_, total, _ := strings.Cut(string(counts), "\ntotals:")
		if !strings.Contains(total, "\n") {
			continue
		}
		var instructions float64
		_, summary, _ := strings.Cut(string(counts), "\nsummary:")
		_, err = fmt.Sscan(summary, &instructions)
		if err = errors.Join(err, os.Remove(file)); err != nil {
			return 0, fmt.Errorf("read the summary of %s: %w", file, err)
		}
		sum += instructions
	}
	if sum == 0 {
		return 0, fmt.Errorf("callgrind has counted nothing in %s: has another backend taken over?", name)
	}
	return sum, nil
}

// least takes some steps to warm up, and returns the instructions of one step in the cheapest of several spans. That leaves out
// what happens only now and then: the split of a page, the flush of statistics, which goes by the clock, and a follower's
// batch with the marks of a sequence.
func (m *markedSession) least(ctx context.Context, do step, warmUp, spans, stepsInSpan int) (float64, error) {
	if _, err := m.span(ctx, do, warmUp); err != nil {
		return 0, err
	}
	cheapest := math.Inf(1)
	for range spans {
		n, err := m.span(ctx, do, stepsInSpan)
		if err != nil {
			return 0, err
		}
		cheapest = min(cheapest, n)
	}
	return (cheapest - m.empty) / float64(max(stepsInSpan, 1)), nil
}

// counts are the instructions of cells, by their names.
type counts map[string]float64

func (m *markedSession) countCells(ctx context.Context, cells []cell) (_ counts, err error) {
	counted := counts{}
	for _, c := range cells {
		// Otherwise the clock would decide for how long the sequences of the last cell are suspects: see quorate.draws_only_from.
		if err := m.conn.Exec(ctx, "SELECT pg_stat_force_next_flush()").Close(); err != nil {
			return nil, err
		}
		if counted[c.name], err = c.count(ctx, m); err != nil {
			return nil, fmt.Errorf("%s: %w", c.name, err)
		}
	}
	return counted, nil
}
