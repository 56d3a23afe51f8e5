package verify

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
)

// A range alone does not show that the leader lacks a row: a region that sorts the key differently has other rows in
// it. So the regions report the keys that only they have in a range, the leader looks each one up in its index, and
// the next part names those that it has not found. A region deletes no other row, except to put the leader's row in
// its place.

// Reported waits until the regions have compared a part, and returns their differences by region.
type Reported func(ctx context.Context, number int) (map[string][]Difference, error)

// Repair makes the rows that a part of kind Keys has listed equal in all regions. Each part that it sends supersedes
// the one before, and the outcome of the last says what is left.
func (l *Leader) Repair(ctx context.Context, listed *Part, reported Reported) error {
	asked := map[[2]string]bool{} // by region and key. Each round adds some, so that the rounds end.
	for last := listed; ; {
		byRegion, err := reported(ctx, last.Number)
		if err != nil {
			return err
		}
		var extra [][]string
		differs := false
		for region, all := range byRegion {
			for _, d := range all {
				differs = true
				if at := [2]string{region, id(d.Key)}; d.What == Extra && !asked[at] {
					asked[at], extra = true, append(extra, d.Key)
				}
			}
		}
		if !differs || last != listed && len(extra) == 0 {
			return nil
		}
		slices.SortFunc(extra, slices.Compare)
		extra = slices.CompactFunc(extra, slices.Equal)
		last = &Part{Kind: Repair, Table: listed.Table, After: listed.After, Vouched: true}
		if err := l.send(ctx, last, func() error { return l.readRepair(ctx, last, listed.Through, extra) }); err != nil {
			return err
		}
	}
}

// readRepair fills in a part of kind Repair, while its table is locked.
func (l *Leader) readRepair(ctx context.Context, p *Part, end []string, extra [][]string) error {
	t, err := described(ctx, l.conn, "", p.Table)
	if err != nil {
		return err
	}
	if t == nil {
		return skipped("the primary key of %s was changed meanwhile: run the command again", p.Table)
	}
	r, err := nextRange(ctx, l.conn, p, 2*EachMax, end)
	if err != nil {
		return err
	}
	if !slices.Equal(p.Through, end) {
		return skipped("many rows were inserted into %s meanwhile: run the command again", p.Table)
	}
	found, err := r.lookUp(ctx, extra)
	if err != nil {
		return err
	}
	inRange := byKey(p.Each)
	p.Absent = nil
	for i, key := range found {
		if key == nil {
			p.Absent = append(p.Absent, extra[i])
		} else if _, listed := inRange[id(key)]; !listed {
			return skipped("%v", errOtherOrder)
		}
	}
	return r.addValues(ctx, p)
}

var (
	errOtherOrder = errors.New("the regions sort the primary key differently, so its rows cannot be repaired by range: " +
		"give all servers the same collations, and seed the region again")
	errRowsLeft   = errors.New("some rows still differ after the repair: run the command again, or else seed the region again")
	errNotVouched = errors.New("the repair was begun before the upgrade, and was left out: run the command again")
)

// repair makes the rows of the range equal to the leader's. If it returns nil, what it has done stays, even with a Problem.
func (p *Part) repair(ctx context.Context, conn *pgx.Conn, out *Outcome) error {
	if !p.Vouched { // A backlog may still have such a part, whose sender could overlook rows.
		return errNotVouched
	}
	absent, limit := setOf(p.Absent), len(p.Each)+len(p.Absent)+DifferencesMax
	r, err := openRows(ctx, conn, p.Table)
	if err != nil {
		return err
	}
	here, err := r.list(ctx, p, limit)
	if err != nil {
		return err
	}
	var doubtful, surplus, wrong []Difference
	for _, d := range differences(p.Table.String(), p.Each, here) {
		switch {
		case d.What == Extra && absent[id(d.Key)]:
			surplus = append(surplus, d)
		case d.What == Extra:
			doubtful = append(doubtful, d)
		case len(here) != limit: // else the list is incomplete, and a later round finds what is missing
			wrong = append(wrong, d)
		}
	}
	if out.report(slices.Concat(doubtful, surplus, wrong)); out.Equal {
		return nil
	}
	if p.Table.Equal(&largeObjectList) {
		return errLargeObjectList
	}
	return r.withoutObjections(ctx, func() error {
		for _, d := range surplus {
			if err := r.remove(ctx, d.Key); err != nil {
				return fmt.Errorf("delete a row of %s: %w", p.Table, pgsession.RedactError(err))
			}
		}
		out.Repaired = int64(len(surplus))
		if len(here) == limit {
			out.Problem = errRowsLeft.Error()
			return nil
		}
		// The deletions that the leader has vouched for stay if this fails, because
		// a row that a later round deletes may be in the way.
		var complete bool
		problem, err := attempt(ctx, conn, func() (err error) {
			complete, err = p.replace(ctx, r, wrong)
			return err
		})
		if out.Problem = problem; problem == "" {
			out.Repaired += int64(len(wrong))
			if !complete {
				out.Problem = errRowsLeft.Error()
			}
		}
		return err
	})
}

// replace puts the leader's rows in place, and reports whether the range is equal then. It deletes all before it
// inserts any, so that none conflicts with the unique values of another. After an error, its work must be rolled back.
func (p *Part) replace(ctx context.Context, r *tableRows, wrong []Difference) (complete bool, err error) {
	types, err := r.columnTypes(ctx)
	if err != nil {
		return false, err
	}
	for _, d := range wrong { // a missing row may be here under another spelling of its key
		if err := r.remove(ctx, d.Key); err != nil {
			return false, fmt.Errorf("delete a row of %s: %w", p.Table, pgsession.RedactError(err))
		}
	}
	leaders := byKey(p.Each)
	var columns []string
	if len(wrong) > 0 {
		columns = slices.Collect(maps.Keys(leaders[id(wrong[0].Key)].Values))
	}
	err = r.withoutGeneration(ctx, columns, func() error {
		for _, d := range wrong {
			if err := r.insert(ctx, types, leaders[id(d.Key)].Values); err != nil {
				return fmt.Errorf("insert a row of %s: %w", p.Table, pgsession.RedactError(err))
			}
		}
		return nil
	})
	if err != nil {
		return false, err
	}
	here, err := r.list(ctx, p, unlimited)
	if err != nil {
		return false, err
	}
	left := differences("", p.Each, here)
	if slices.ContainsFunc(left, func(d Difference) bool { return d.What == Missing }) {
		return false, errOtherOrder
	}
	return len(left) == 0, nil
}

// withoutGeneration runs change with those of some columns made ordinary ones that are generated, so that they take the
// leader's values. After an error, its work must be rolled back.
func (r *tableRows) withoutGeneration(ctx context.Context, columns []string, change func() error) error {
	var restore string
	err := r.conn.QueryRow(ctx, `WITH taken AS (
			UPDATE pg_attribute SET attgenerated = '' WHERE attrelid = ANY (quorate.family($1::text::regclass)) AND attgenerated = 's' AND attname::text = ANY ($2)
			RETURNING format('UPDATE pg_attribute SET attgenerated = ''s'' WHERE attrelid = %s AND attnum = %s;', attrelid, attnum) AS back)
		SELECT coalesce(string_agg(back, ''), '') FROM taken`, r.quoted(), columns).Scan(&restore)
	if err != nil {
		return fmt.Errorf("turn off the generated columns of %s: %w", r.Table, err)
	}
	if err := change(); err != nil || restore == "" {
		return err
	}
	_, err = r.conn.PgConn().Exec(ctx, restore).ReadAll()
	return err
}

// objectionsSQL returns, for table $1 and its descendants, the statements that turn off what could object to one of the
// leader's rows, each with the statement that turns it on again. The locks keep VACUUM from writing the same row of pg_class.
const objectionsSQL = `
	WITH member AS (SELECT unnest(quorate.family($1::text::regclass)) AS oid)
	SELECT format('LOCK TABLE ONLY %s IN SHARE UPDATE EXCLUSIVE MODE;
	               UPDATE pg_class SET relhastriggers = false, relhasrules = false, relchecks = 0 WHERE oid = %s;', c.oid::regclass, c.oid),
	       format('UPDATE pg_class SET relhastriggers = %L, relhasrules = %L, relchecks = %s WHERE oid = %s;', c.relhastriggers, c.relhasrules, c.relchecks, c.oid)
	  FROM member m JOIN pg_class c ON c.oid = m.oid
	 WHERE EXISTS (SELECT FROM pg_trigger t WHERE t.tgrelid = c.oid AND t.tgenabled IN ('A', 'R') AND NOT t.tgisinternal)
	    OR EXISTS (SELECT FROM pg_rewrite w WHERE w.ev_class = c.oid AND w.ev_enabled IN ('A', 'R'))
	    OR EXISTS (SELECT FROM pg_constraint k WHERE k.conrelid = c.oid AND k.contype = 'c' AND NOT k.convalidated)
	UNION ALL
	SELECT format('UPDATE pg_attribute SET attnotnull = false WHERE attrelid = %s AND attnum = %s;', k.conrelid, k.conkey[1]),
	       format('UPDATE pg_attribute SET attnotnull = true WHERE attrelid = %s AND attnum = %s;', k.conrelid, k.conkey[1])
	  FROM member m JOIN pg_constraint k ON k.conrelid = m.oid WHERE k.contype = 'n' AND NOT k.convalidated
	UNION ALL
	SELECT format($$UPDATE pg_constraint SET contype = '-' WHERE oid = %s;$$, k.oid), format($$UPDATE pg_constraint SET contype = 'c' WHERE oid = %s;$$, k.oid)
	  FROM pg_constraint k WHERE k.conrelid = 0 AND k.contype = 'c' AND NOT k.convalidated`

// withoutObjections runs change with those triggers and rules of the application turned off that fire in replay too.
// They could suppress an insertion, or delete other rows. Constraints that are not valid are off too, because the leader
// may have older rows that violate them. After an error, its work must be rolled back.
func (r *tableRows) withoutObjections(ctx context.Context, change func() error) error {
	rows, _ := r.conn.Query(ctx, objectionsSQL, r.quoted())
	var off, on, allOff, allOn string
	if _, err := pgx.ForEachRow(rows, []any{&off, &on}, func() error { allOff, allOn = allOff+off, allOn+on; return nil }); err != nil {
		return fmt.Errorf("list the triggers and constraints of %s: %w", r.Table, err)
	}
	if allOff == "" {
		return change()
	}
	if _, err := r.conn.PgConn().Exec(ctx, allOff).ReadAll(); err != nil {
		return fmt.Errorf("turn off the triggers and constraints of %s: %w", r.Table, err)
	}
	if err := change(); err != nil {
		return err
	}
	_, err := r.conn.PgConn().Exec(ctx, allOn).ReadAll()
	return err
}
