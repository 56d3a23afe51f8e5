package decoding

import (
	"context"
	"fmt"
	"strings"

	"quorate/test/eventually"
)

const savepointsMax = 4

// writerSteps are the steps of a session within its transaction.
var writerSteps = []kind{
	{"savepoint", 10, false, thenInserts(func(s *session) bool { return when(len(s.levels) <= savepointsMax, s.savepoint) })},
	{"release", 3, false, func(s *session) bool { return when(len(s.levels) > 1, func() { s.release(s.anySavepoint()) }) }},
	{"rollback to", 3, false, thenInserts(func(s *session) bool { return when(len(s.levels) > 1, func() { s.rollBackTo(s.anySavepoint()) }) })},
	{"commit", 7, false, func(s *session) bool { return when(true, s.commit) }},
	{"rollback", 1, true, func(s *session) bool { return when(true, s.rollBack) }},
	{"insert", 4, false, runs(func(s *session) string { return s.insert(few) })},
	{"batch", 2, false, runs(func(s *session) string { return s.insert(s.batch()) })},
	{"batch that fails", 8, false, thenInserts((*session).failBatch)},
	{"message", 3, false, func(s *session) bool { return s.announces && s.run("SELECT "+s.message()) }},
	{"block", 5, false, runs(func(s *session) string { return "DO $$ BEGIN " + s.block(0) + " END $$" })},
	{"update", 2, false, runs((*session).update)},
	{"delete", 1, false, runs((*session).delete)},
	{"copy", 2, true, (*session).copyIn},
	{"toast", 4, true, runs(func(s *session) string { return s.insert(rows{1 + s.rand.IntN(25), toasted}) })},
	{"upsert", 4, true, runs((*session).upsert)},
	{"upsert that loses a race", 1, true, (*session).loseRace},
}

func when(possible bool, step func()) bool {
	if possible {
		step()
	}
	return possible
}

// thenInserts mostly follows a step with an insert. A savepoint without a write leaves no trace in the WAL, and only
// a later write shows what a rollback has done to the decoder.
func thenInserts(step func(*session) bool) func(*session) bool {
	return func(s *session) bool {
		done := step(s)
		if done && s.tx != nil && !s.chance(4) {
			if sql := s.insert(few); sql != "" {
				s.run(sql)
			}
		}
		return done
	}
}

// runs makes a step of a function that returns a statement, or "" if it has found no table.
func runs(statement func(*session) string) func(*session) bool {
	return func(s *session) bool {
		sql := statement(s)
		return sql != "" && s.run(sql)
	}
}

func (s *session) anySavepoint() int {
	return max(1+s.rand.IntN(len(s.levels)-1), 1+s.rand.IntN(len(s.levels)-1))
}

// rows says how many rows a statement writes, and what their column body holds.
type rows struct {
	count int
	body  string
}

// A wide value stays in its row. A toasted one cannot be compressed, and takes two rows of the TOAST table.
const (
	narrow  = "'b' || i"
	wide    = "rpad(i::text, 1500, '.')"
	toasted = "(SELECT string_agg(md5(i || '.' || j), '') FROM generate_series(1, 90) j)"
)

var few = rows{2, narrow}

// batch draws a little less or more than the decoder holds.
func (s *session) batch() rows {
	if s.chance(10) {
		return rows{200 + s.rand.IntN(300), narrow}
	}
	return rows{30 + s.rand.IntN(40), wide}
}

// value returns an expression of a type, which depends on the number i and is never null.
func value(typ string) string {
	switch typ {
	case "mood":
		return "(enum_range(NULL::mood))[1 + i % 3]"
	case "pair":
		return "jsonb_populate_record(NULL::pair, jsonb_build_object('x', i, 'y', i + 1))"
	case "integer[]":
		return "ARRAY[i, 1]"
	}
	return "(i % 9973 + 1)::" + typ
}

// nextKey returns the first key that the session has not used. Each writer has a million.
func (s *session) nextKey() int { return s.number*1_000_000 + s.lastKey + 1 }

// keys returns a range of keys that no session has used.
func (s *session) keys(count int) (from, to int) {
	from = s.nextKey()
	s.lastKey += count
	return from, from + count - 1
}

// insertion returns an INSERT that fills every column.
func insertion(t table, key, body string, from, to int) string {
	values := []string{key, body}
	for n, typ := range t.Types {
		values = append(values, strings.Replace(value(typ), "i % 9973 + 1", fmt.Sprint("i % 9973 + ", n+1), 1))
	}
	return fmt.Sprintf("INSERT INTO %s SELECT %s FROM generate_series(%d, %d) i", t.Name, strings.Join(values, ", "), from, to)
}

func (s *session) insert(r rows) string {
	t, ok := s.pick(lockWrite, nil)
	if !ok {
		return ""
	}
	from, to := s.keys(r.count)
	return insertion(t, "i", r.body, from, to)
}

// failing returns an INSERT whose last row fails.
func (s *session) failing(r rows) string {
	t, ok := s.pick(lockWrite, nil)
	if !ok {
		return ""
	}
	from, to := s.keys(r.count)
	key := fmt.Sprintf("i + 0 / (%d - i)", to)
	if t.Keyed && s.chance(2) {
		key = fmt.Sprintf("CASE i WHEN %d THEN %d ELSE i END", to, from)
	}
	return insertion(t, key, r.body, from, to)
}

func (s *session) failBatch() bool {
	if len(s.levels) == 1 || len(s.levels) <= savepointsMax && s.chance(3) {
		s.savepoint()
	}
	sql := s.failing(s.batch())
	return sql != "" && !s.run(sql)
}

func (s *session) message() string {
	content := "'" + s.fresh("message ") + "'"
	if s.chance(10) {
		content = fmt.Sprintf("rpad(%s, %d)", content, 1+s.rand.IntN(80_000))
	}
	return "pg_logical_emit_message(true, 'outbox', " + content + ")"
}

// block returns statements of PL/pgSQL. Some have an exception block of their own, and some of those fail.
func (s *session) block(depth int) string {
	var statements []string
	for range 1 + s.rand.IntN(7-3*depth) {
		sql, fails := "", false
		switch choice := s.rand.IntN(10); {
		case choice < 4 && s.announces:
			sql = "PERFORM " + s.message()
		case choice < 6:
			sql = s.insert(few)
		default:
			sql, fails = s.failing(oneOf(s.round, few, s.batch(), s.batch(), s.batch())), true
		}
		if sql == "" {
			continue
		}
		if fails || s.chance(2) {
			if depth < 2 && s.chance(5) {
				sql = s.block(depth+1) + " " + sql
			}
			sql = "BEGIN " + sql + "; EXCEPTION WHEN unique_violation OR division_by_zero THEN END"
		}
		s.tx.rolledBack = s.tx.rolledBack || fails
		statements = append(statements, sql+";")
	}
	return strings.Join(statements, " ")
}

// some is a condition for rows that no other session has locked. The newest come first.
func (s *session) some(t table) string {
	return fmt.Sprintf("id IN (SELECT id FROM %s ORDER BY id %% 1000000 DESC, id LIMIT %d FOR UPDATE SKIP LOCKED)", t.Name, oneOf(s.round, 1, 5, 50))
}

// update mostly leaves the body unchanged, which the server does not send if it is toasted.
func (s *session) update() string {
	t, ok := s.pick(lockWrite, nil)
	if !ok {
		return ""
	}
	set := "body = left(body, -1) || '!'"
	switch {
	case s.chance(4): // A new key can move the row to another partition.
		set = "id = -id"
	case len(t.Columns) > 0 && !s.chance(4):
		n := s.rand.IntN(len(t.Columns))
		set = fmt.Sprintf("%s = (SELECT %s FROM (VALUES (%d)) v (i))", t.Columns[n], value(t.Types[n]), s.rand.IntN(1000))
	}
	return fmt.Sprintf("UPDATE %s SET %s WHERE %s", t.Name, set, s.some(t))
}

func (s *session) delete() string {
	t, ok := s.pick(lockWrite, nil)
	if !ok {
		return ""
	}
	return fmt.Sprintf("DELETE FROM %s WHERE %s", t.Name, s.some(t))
}

// upsert meets keys that a session has used before, which another one may still have locked. It may fail at its end.
func (s *session) upsert() string {
	t, ok := s.pick(lockWrite, func(t table) bool { return t.Keyed })
	if !ok {
		return ""
	}
	r, owner := oneOf(s.round, few, s.batch(), s.batch(), rows{10, toasted}), s
	if s.chance(4) {
		owner = oneOf(s.round, s.writers...)
	}
	from, to := owner.keys(r.count)
	from, key := max(from-s.rand.IntN(40), owner.number*1_000_000), "i"
	if len(s.levels) > 1 && s.chance(3) {
		key = fmt.Sprintf("i + 0 / (%d - i)", to)
	}
	return insertion(t, key, r.body, from, to) + " ON CONFLICT (id) DO " + oneOf(s.round, "NOTHING", "UPDATE SET body = excluded.body")
}

// copyIn writes many rows with each record of the WAL.
func (s *session) copyIn() bool {
	t, ok := s.pick(lockWrite, nil)
	if !ok || s.err != nil {
		return false
	}
	from, to := s.keys(s.batch().count)
	var data strings.Builder
	for key := from; key <= to; key++ {
		fmt.Fprintf(&data, "%d\t%0400d\n", key, key)
	}
	sql := "COPY " + t.Name + " (id, body) FROM STDIN"
	_, err := s.conn.PgConn().CopyFrom(s.ctx, strings.NewReader(data.String()), sql)
	return s.recovers(s.note(fmt.Sprintf("%s -- the keys %d to %d, with 400 bytes each", sql, from, to), err))
}

// turnstile is an advisory lock at which an insert into the table raced waits, after it has written its row
// and before it has entered its key.
const turnstile = 1

// createRaced makes that table. The server fills its older index first.
var createRaced = fmt.Sprintf("CREATE FUNCTION pass(id int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS "+
	"'BEGIN PERFORM pg_advisory_lock_shared(%d); PERFORM pg_advisory_unlock_shared(%[1]d); RETURN id; END'; "+
	"CREATE TABLE raced (id int NOT NULL, body text); CREATE INDEX ON raced (pass(id)); CREATE UNIQUE INDEX ON raced (id)", turnstile)

// loseRace lets another session commit a key that this one is inserting, so that the server takes the row back.
func (s *session) loseRace() bool {
	if s.err != nil {
		return false
	}
	key, _ := s.keys(1)
	rival := s.migration
	if s.beforeCommit(); !s.races {
		rival.must(createRaced)
		s.races = true
	}
	rival.must(fmt.Sprintf("SELECT pg_advisory_lock(%d)", turnstile))
	sql := "SET lock_timeout = 0; " + insertion(table{Name: "raced"}, "i", oneOf(s.round, narrow, toasted), key, key) +
		" ON CONFLICT (id) DO " + oneOf(s.round, "NOTHING", "UPDATE SET body = excluded.body") + "; SET lock_timeout = '50ms'"
	pid, results := s.conn.PgConn().PID(), s.conn.PgConn().Exec(s.ctx, sql)
	s.fail(eventually.Poll(s.ctx, patience, briefly, func(ctx context.Context) error {
		return rival.conn.QueryRow(ctx, "SELECT FROM pg_locks WHERE pid = $1 AND locktype = 'advisory' AND NOT granted", pid).Scan()
	}))
	s.beforeCommit()
	rival.must(fmt.Sprintf("INSERT INTO raced VALUES (%d, 'first')", key))
	rival.must(fmt.Sprintf("SELECT pg_advisory_unlock(%d)", turnstile))
	if s.err != nil {
		s.cancel()
	}
	return s.recovers(s.note(sql, results.Close()))
}
