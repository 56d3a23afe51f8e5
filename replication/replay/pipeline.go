package replay

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// pipeline sends statements without waiting for each answer. It reads answers when many
// are outstanding, and all of them before anything that depends on them. After an error
// from any method the connection cannot be used any more. It is free for other use after
// drain.
type pipeline struct {
	ctx      context.Context
	conn     *pgconn.PgConn
	plans    *planCache
	p        *pgconn.Pipeline // nil when the connection is free for other use
	pending  []expectation    // in the order of sending
	read     int              // number of pending already answered
	sent     int              // statements since the last flush
	buffered int              // bytes of their parameters

	copying  chan error // the result of a COPY that runs; nil: none does
	confined bool       // a statement ran with the rights of a table's owner: see putBack
	unsorted bool       // enable_sort is off, until the next drain

	ordinary map[string]ordinary // by the names of tables, until putBack
}

// expectation is what an outstanding answer must say.
type expectation struct {
	prepare bool
	anyRows bool // the number of rows does not matter
	rows    int64
	slot    uint64
	plan    *plan
	want    string
	key     string

	confined bool // the statement checks the number of rows itself
}

const (
	flushEvery     = 64      // in statements: the server works while more are prepared
	flushBytes     = 1 << 20 // bytes of parameters, which the driver buffers until the flush
	flushRows      = 512     // rows of one statement
	outstandingMax = 512     // in statements
)

func (pl *pipeline) start() error {
	if err := pl.copied(); err != nil {
		return err
	}
	if pl.p == nil {
		pl.p = pl.conn.StartPipeline(pl.ctx)
	}
	return nil
}

// exec sends a prepared statement with parameters in text format, unless it is given their formats.
// A confined statement takes only text.
func (pl *pipeline) exec(st *statement, params [][]byte, want expectation, formats ...int16) error {
	if st.inOrder && !pl.unsorted {
		pl.unsorted = true
		if err := pl.query("SET LOCAL "+sortOff, nil, expectation{anyRows: true}); err != nil {
			return err
		}
	}
	if err := pl.makeOrdinary(want.plan); err != nil {
		return err
	}
	if want.plan.target.owner != 0 {
		return pl.confine(st, params, want)
	}
	if err := pl.usePath(want.plan.target.path); err != nil {
		return err
	}
	return pl.send(st, params, want, formats...)
}

// send sends a statement, and first prepares it if that was not done yet.
func (pl *pipeline) send(st *statement, params [][]byte, want expectation, formats ...int16) error {
	if st.once {
		return pl.query(withNumbers(st.sql), params, want, formats...)
	}
	if err := pl.start(); err != nil {
		return err
	}
	if st.name == "" {
		*pl.plans.statements++
		st.name = derivedPrefix + strconv.Itoa(*pl.plans.statements)
		want.plan.target.prepared = append(want.plan.target.prepared, st.name)
		pl.p.SendPrepare(st.name, withNumbers(st.sql), nil)
		prepare := want
		prepare.prepare = true
		pl.pending = append(pl.pending, prepare)
	}
	pl.reserve(params)
	pl.p.SendQueryPrepared(st.name, params, formats, nil)
	return pl.sentOne(want)
}

// query sends a statement that is used too rarely to prepare it.
func (pl *pipeline) query(sql string, params [][]byte, want expectation, formats ...int16) error {
	if err := pl.start(); err != nil {
		return err
	}
	pl.reserve(params)
	pl.p.SendQueryParams(sql, params, nil, formats, nil)
	return pl.sentOne(want)
}

// usePath lets the functions of a table find names, until the next drain. An empty path restores narrowPath.
func (pl *pipeline) usePath(path string) error {
	if pl.plans.path == path {
		return nil
	}
	pl.plans.path = path
	return pl.query("SET search_path = "+cmp.Or(path, narrowPath), nil, expectation{anyRows: true})
}

func (pl *pipeline) sentOne(want expectation) error {
	pl.pending = append(pl.pending, want)
	pl.sent++
	if pl.sent >= flushEvery || pl.buffered >= flushBytes || want.rows >= flushRows {
		pl.sent, pl.buffered = 0, 0
		pl.p.SendFlushRequest()
		if err := pl.p.Flush(); err != nil {
			return fmt.Errorf("send: %w", err)
		}
		// By now the oldest half is answered, or nearly.
		if outstanding := len(pl.pending) - pl.read; outstanding > outstandingMax {
			return pl.receive(outstanding / 2)
		}
	}
	return nil
}

// receive reads n answers.
func (pl *pipeline) receive(n int) error {
	for range n {
		want := &pl.pending[pl.read]
		pl.read++
		result, err := pl.p.GetResults()
		if err != nil {
			return pl.refused(want, err)
		}
		rr, ok := result.(*pgconn.ResultReader)
		if !ok {
			if _, ok := result.(*pgconn.StatementDescription); ok && want.prepare {
				continue
			}
			return fmt.Errorf("answer of type %T from the server", result)
		}
		tag, err := rr.Close()
		if err != nil {
			return pl.refused(want, err)
		}
		if !want.anyRows && !want.confined && tag.RowsAffected() != want.rows {
			return &ConflictError{Slot: want.slot, Table: want.plan.target.shown, Key: want.key, plan: want.plan,
				Want: fmt.Sprintf("%s %d row(s)", want.want, want.rows), Found: strconv.FormatInt(tag.RowsAffected(), 10)}
		}
	}
	pl.pending, pl.read = slices.Delete(pl.pending, 0, pl.read), 0
	return nil
}

func (pl *pipeline) refused(want *expectation, err error) error {
	if !(isConflict(err) || want.confined && isCode(err, "42501")) || want.plan == nil {
		return err
	}
	conflict := &ConflictError{Slot: want.slot, Table: want.plan.target.shown, Key: want.key, plan: want.plan,
		Want: fmt.Sprintf("%s %d row(s)", want.want, want.rows)}
	if found, ok := countOf(err); ok && want.confined {
		conflict.Found = found
	} else {
		conflict.Err = err
	}
	return conflict
}

// drain waits for all answers, after which the connection can be used for something
// else.
func (pl *pipeline) drain() error {
	if err := pl.usePath(""); err != nil {
		return err
	}
	if pl.unsorted {
		pl.unsorted = false
		if err := pl.query("SET LOCAL enable_sort = on", nil, expectation{anyRows: true}); err != nil {
			return err
		}
	}
	return pl.sync()
}

func (pl *pipeline) sync() error {
	if err := pl.copied(); err != nil {
		return err
	}
	if pl.p == nil {
		return nil
	}
	if err := pl.p.Sync(); err != nil {
		return fmt.Errorf("send: %w", err)
	}
	if err := pl.receive(len(pl.pending) - pl.read); err != nil {
		return err
	}
	result, err := pl.p.GetResults()
	if err != nil {
		return err
	}
	if _, ok := result.(*pgconn.PipelineSync); !ok {
		return errors.New("the server's answers are out of step")
	}
	err = pl.p.Close()
	pl.p, pl.sent, pl.buffered = nil, 0, 0
	return err
}

// discard skips the answers that follow the refusal which drain has returned, so that the
// transaction can be rolled back to a savepoint.
func (pl *pipeline) discard() {
	if pl.p != nil {
		_ = pl.p.Close() // it returns the refusal again; the next statement finds a broken connection
	}
	pl.p, pl.pending, pl.read, pl.sent, pl.buffered = nil, pl.pending[:0], 0, 0, 0
	pl.unsorted, pl.plans.path = false, "" // the rollback restores the settings
}

// copyIn sends rows in COPY's text format, and does not wait for the server to take them.
// data must stay as it is until the next call of any method has returned.
func (pl *pipeline) copyIn(sql string, data []byte, want expectation) error {
	if err := pl.makeOrdinary(want.plan); err != nil {
		return err
	}
	if err := pl.beforeCopy(want.plan.target); err != nil {
		return err
	}
	copying := make(chan error, 1)
	go func() {
		tag, err := pl.conn.CopyFrom(pl.ctx, bytes.NewReader(data), sql)
		switch {
		case err != nil:
			err = pl.refused(&want, err)
		case tag.RowsAffected() != want.rows:
			err = &ConflictError{Slot: want.slot, Table: want.plan.target.shown, Want: fmt.Sprintf("%s %d row(s)", want.want, want.rows),
				Found: strconv.FormatInt(tag.RowsAffected(), 10)}
		}
		copying <- err
	}()
	pl.copying = copying
	return nil
}

// copied waits for the end of the COPY that copyIn began, if there is one. Until then
// nothing else may use the connection.
func (pl *pipeline) copied() error {
	if pl.copying == nil {
		return nil
	}
	err := <-pl.copying
	pl.copying = nil
	return err
}

// copyFrom copies rows into a table whose functions can find names.
func (pl *pipeline) copyFrom(t *target, rows io.Reader, sql string) (pgconn.CommandTag, error) {
	if err := pl.beforeCopy(t); err != nil {
		return pgconn.CommandTag{}, err
	}
	return pl.conn.CopyFrom(pl.ctx, rows, sql)
}

func (pl *pipeline) beforeCopy(t *target) error {
	if err := pl.usePath(t.path); err != nil {
		return err
	}
	return pl.sync()
}

// A connection has two kinds of prepared statement. The statements for the rows of a table are derived from its
// definition, and end with a schema change that may have reached it. Standing statements name no table of the application,
// and outlast every schema change.
const (
	derivedPrefix = "replay_"
	standingKey   = "replay.standing"

	// listPrepared is never prepared itself, so nothing can replace it.
	listPrepared = "SELECT name, from_sql FROM pg_catalog.pg_prepared_statements"
)

// standingOf returns the names of a connection's standing statements.
func standingOf(conn *pgx.Conn) map[string]bool {
	data := conn.PgConn().CustomData()
	if data[standingKey] == nil {
		data[standingKey] = make(map[string]bool)
	}
	return data[standingKey].(map[string]bool)
}

// prepareStanding returns the name of a standing statement, and prepares it if the connection lacks it.
func prepareStanding(ctx context.Context, conn *pgx.Conn, sql string) (string, error) {
	described, err := conn.Prepare(ctx, sql, sql)
	if err != nil {
		return "", err
	}
	standingOf(conn)[described.Name] = true
	return described.Name, nil
}

// forgetPlans forgets the tables' definitions and all prepared statements.
func (s *Session) forgetPlans(ctx context.Context) error {
	if err := s.conn.DeallocateAll(ctx); err != nil {
		return err
	}
	clear(standingOf(s.conn))
	s.plans = newPlanCache(new(int)) // with a new count, other shards notice
	return nil
}

// forgetDerived is forgetPlans, but keeps the standing statements, and all that is known of the tables in kept. prepared
// has the rows of listPrepared. Code that a superuser's command calls may have removed a statement, or put one of its own
// in its place. Then nothing is kept.
func (s *Session) forgetDerived(ctx context.Context, prepared [][][]byte, kept map[*target]bool) error {
	next, due := s.plans.only(kept), maps.Clone(standingOf(s.conn))
	for t := range kept {
		for _, name := range t.prepared {
			due[name] = true
		}
	}
	var deallocate strings.Builder
	for _, row := range prepared {
		switch name, ours := string(row[0]), string(row[1]) == "f"; {
		case ours && due[name]:
			delete(due, name)
		case ours && strings.HasPrefix(name, derivedPrefix):
			deallocate.WriteString("DEALLOCATE " + name + ";")
		default:
			return s.forgetPlans(ctx)
		}
	}
	if len(due) > 0 {
		return s.forgetPlans(ctx)
	}
	if deallocate.Len() > 0 {
		if err := s.conn.PgConn().Exec(ctx, deallocate.String()).Close(); err != nil {
			return err
		}
	}
	s.plans = next
	return nil
}

// query runs a query about a table's definition. To plan such a query takes longer than to run it, and a session
// looks at many tables, so it is planned once.
func query(ctx context.Context, conn *pgx.Conn, sql string, args ...any) (pgx.Rows, error) {
	if _, err := prepareStanding(ctx, conn, sql); err != nil {
		return nil, err
	}
	return conn.Query(ctx, sql, args...)
}

// queryRow is query for at most one row.
func queryRow(ctx context.Context, conn *pgx.Conn, sql string, args ...any) pgx.Row {
	if _, err := prepareStanding(ctx, conn, sql); err != nil {
		return failedRow{err}
	}
	return conn.QueryRow(ctx, sql, args...)
}

type failedRow struct{ err error }

func (r failedRow) Scan(...any) error { return r.err }
