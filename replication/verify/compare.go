package verify

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
	"quorate/replication/sqltext"
)

// Compare processes a part at its place in the log, within the open transaction of
// conn. It returns an error only if the connection is lost.
func Compare(ctx context.Context, conn *pgx.Conn, content []byte) (Outcome, error) {
	p, err := decodePart(content)
	if err != nil {
		return Outcome{Problem: err.Error()}, nil
	}
	out := Outcome{Run: p.Run, Number: p.Number}
	if _, err := conn.Exec(ctx, "SAVEPOINT verify"); err != nil {
		return out, err
	}
	end := "RELEASE SAVEPOINT verify"
	if err := p.compare(ctx, conn, &out); err != nil {
		out.Equal, out.Repaired, out.Problem = false, 0, err.Error()
		end = "ROLLBACK TO SAVEPOINT verify; " + end
	}
	_, err = conn.PgConn().Exec(ctx, end).ReadAll()
	return out, err
}

func (p *Part) compare(ctx context.Context, conn *pgx.Conn, out *Outcome) error {
	if _, err := conn.PgConn().Exec(ctx, settings).ReadAll(); err != nil {
		return err
	}
	if p.Kind == Rows {
		count, sum, err := digest(ctx, conn, p)
		out.Equal = count == p.Count && sum == p.Digest
		return err
	}
	read := each
	if p.Kind == Objects {
		read = objectsAgainst
	}
	here, err := read(ctx, conn, p)
	if err != nil {
		return err
	}
	var all []Difference
	if p.Kind == Objects {
		there := p.Each
		if p.Server != 0 && p.Server != major(conn) {
			there, here = portable(there), portable(here)
		}
		all = differences("schema", there, here)
	} else {
		all = differences(p.Table.String(), p.Each, here)
	}
	out.Equal = OnlyRespelled(all, func(d Difference) string { return d.What })
	out.Differences = all[:min(len(all), DifferencesMax)]
	if p.Kind != Repair {
		return nil
	}
	if p.Table.String() == largeObjectList.String() && !out.Equal {
		return errLargeObjectList
	}
	return p.repair(ctx, conn, all, out)
}

// repair makes the rows of the range equal to the leader's. It first deletes the rows
// that differ, so that none conflicts with the unique values of another.
func (p *Part) repair(ctx context.Context, conn *pgx.Conn, all []Difference, out *Outcome) error {
	values := make(map[string]map[string]*string, len(p.Each))
	for _, r := range p.Each {
		values[strings.Join(r.Key, "\x00")] = r.Values
	}
	for _, d := range all {
		if d.What == Missing {
			continue
		}
		conditions := make([]string, len(d.Key))
		for i, v := range d.Key {
			conditions[i] = fmt.Sprintf("t.%s = %s::%s", pgx.Identifier{p.Table.Key[i]}.Sanitize(), sqltext.Literal(v), p.Table.Types[i])
		}
		if err := write(ctx, conn, p.Table, "DELETE FROM "+p.Table.from()+" t WHERE "+strings.Join(conditions, " AND ")); err != nil {
			return fmt.Errorf("delete a row of %s: %w", p.Table, pgsession.RedactError(err))
		}
		out.Repaired++
	}
	types, err := columnTypes(ctx, conn, p.Table)
	if err != nil {
		return err
	}
	for _, d := range all {
		if d.What == Extra {
			continue
		}
		var names, places []string
		for name, v := range values[strings.Join(d.Key, "\x00")] {
			value := "NULL"
			if v != nil {
				value = sqltext.Literal(*v) + "::" + types[name]
			}
			names, places = append(names, pgx.Identifier{name}.Sanitize()), append(places, value)
		}
		sql := fmt.Sprintf("INSERT INTO %s (%s) OVERRIDING SYSTEM VALUE VALUES (%s)", p.Table.quoted(), strings.Join(names, ", "), strings.Join(places, ", "))
		if err := write(ctx, conn, p.Table, sql); err != nil {
			return fmt.Errorf("insert a row of %s: %w", p.Table, pgsession.RedactError(err))
		}
		if d.What == Missing {
			out.Repaired++
		}
	}
	return nil
}

// columnTypes returns the types of the columns to write, by name.
func columnTypes(ctx context.Context, conn *pgx.Conn, t *Table) (map[string]string, error) {
	rows, err := conn.Query(ctx, `SELECT attname::text, format_type(atttypid, -1) FROM pg_attribute
		WHERE attrelid = $1::text::regclass AND attnum > 0 AND NOT attisdropped AND attgenerated = ''`, t.quoted())
	if err != nil {
		return nil, err
	}
	types := map[string]string{}
	var name, typ string
	_, err = pgx.ForEachRow(rows, []any{&name, &typ}, func() error { types[name] = typ; return nil })
	return types, err
}

// OnlyRespelled reports whether no difference makes a region unequal. what returns the field What of one.
func OnlyRespelled[D any](differences []D, what func(D) string) bool {
	return !slices.ContainsFunc(differences, func(d D) bool { return what(d) != Respelled })
}
