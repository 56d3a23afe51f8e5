package main

import (
	"context"
	"fmt"
	"math"
	"os"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// markFunction is a function of the server that no counted statement calls. Whenever a session calls it, callgrind writes
// the instructions since the last call to a file. So one session serves for many figures.
const markFunction = "pg_conf_load_time"

// step does the counted thing once. n is different at each call.
type step func(ctx context.Context, conn *pgconn.PgConn, n int) error

// markedSession is a session of a server under callgrind.
type markedSession struct {
	conn  *pgconn.PgConn
	files string  // the name of its files, without their number
	marks int     // how many files it has written
	steps int     // how many it has taken
	empty float64 // the instructions of a span that has only the mark
}

func (s *countedServer) markedSession(ctx context.Context, dsn string) (*markedSession, error) {
	conn, err := connect(ctx, dsn)
	if err != nil {
		return nil, err
	}
	m := &markedSession{conn: conn, files: s.countsFile(fmt.Sprint(conn.PID()))}
	if _, err = conn.Prepare(ctx, "mark", "SELECT "+markFunction+"()", nil); err == nil {
		m.empty, err = m.least(ctx, nil, 0, 4, 0)
	}
	if err != nil {
		conn.Close(ctx)
		return nil, err
	}
	return m, nil
}

// mark ends a span, and returns its instructions.
func (m *markedSession) mark(ctx context.Context) (instructions float64, err error) {
	if _, err := m.conn.ExecPrepared(ctx, "mark", nil, nil, nil).Close(); err != nil {
		return 0, err
	}
	m.marks++
	file := fmt.Sprintf("%s.%d", m.files, m.marks)
	counts, err := os.ReadFile(file)
	if err != nil {
		return 0, err
	}
	_, summary, _ := strings.Cut(string(counts), "\nsummary:")
	if _, err := fmt.Sscan(summary, &instructions); err != nil {
		return 0, fmt.Errorf("read the summary of %s: %w", file, err)
	}
	return instructions, os.Remove(file)
}

// least takes some steps to warm up, and returns the instructions of one step in the cheapest of several spans. That leaves out
// what happens only now and then: the split of a page, and the flush of statistics, which goes by the clock.
func (m *markedSession) least(ctx context.Context, do step, warmUp, spans, stepsInSpan int) (float64, error) {
	span := func(steps int) (float64, error) {
		for range steps {
			m.steps++
			if err := do(ctx, m.conn, m.steps); err != nil {
				return 0, err
			}
		}
		return m.mark(ctx)
	}
	if _, err := span(warmUp); err != nil {
		return 0, err
	}
	cheapest := math.Inf(1)
	for range spans {
		n, err := span(stepsInSpan)
		if err != nil {
			return 0, err
		}
		cheapest = min(cheapest, n)
	}
	return (cheapest - m.empty) / float64(max(stepsInSpan, 1)), nil
}
