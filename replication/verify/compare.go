package verify

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"
)

// Compare processes a part at its place in the log, within the open transaction of
// conn. It returns an error only if the connection is lost.
func Compare(ctx context.Context, conn *pgx.Conn, content []byte) (Outcome, error) {
	p, err := decodePart(content)
	if err != nil {
		return Outcome{Problem: err.Error()}, nil
	}
	out := Outcome{Run: p.Run, Number: p.Number}
	problem, err := attempt(ctx, conn, func() error {
		if _, err := conn.PgConn().Exec(ctx, settings).ReadAll(); err != nil {
			return err
		}
		planning, err := presentPlanning(ctx, conn)
		if err != nil {
			return err
		}
		if err := p.compare(ctx, conn, &out); err != nil {
			return err
		}
		_, err = conn.PgConn().Exec(ctx, planning).ReadAll() // replay goes on in this transaction
		return err
	})
	if problem != "" {
		out.Equal, out.Repaired, out.Problem = false, 0, problem
	}
	return out, err
}

// attempt runs work within a savepoint. If work fails, it rolls back, and returns the error's text as problem.
func attempt(ctx context.Context, conn *pgx.Conn, work func() error) (problem string, err error) {
	if _, err := conn.Exec(ctx, "SAVEPOINT verify"); err != nil {
		return "", err
	}
	end := "RELEASE SAVEPOINT verify"
	if err := work(); err != nil {
		problem, end = err.Error(), "ROLLBACK TO SAVEPOINT verify; "+end
	}
	_, err = conn.PgConn().Exec(ctx, end).ReadAll()
	return problem, err
}

func (p *Part) compare(ctx context.Context, conn *pgx.Conn, out *Outcome) error {
	switch p.Kind {
	case Objects:
		return p.compareObjects(ctx, conn, out)
	case Repair:
		return p.repair(ctx, conn, out)
	}
	r, err := openRows(ctx, conn, p.Table)
	if err != nil {
		return err
	}
	if p.Kind == Rows {
		count, sum, err := r.digest(ctx, p)
		out.Equal = count == p.Count && sum == p.Digest
		return err
	}
	here, err := r.list(ctx, p, unlimited)
	if err == nil {
		out.report(differences(p.Table.String(), p.Each, here))
	}
	return err
}

func (p *Part) compareObjects(ctx context.Context, conn *pgx.Conn, out *Outcome) error {
	here, err := objectsAgainst(ctx, conn, p)
	if err != nil {
		return err
	}
	open, err := unsettled(ctx, conn)
	if err != nil {
		return err
	}
	there := p.Each
	if p.Server != 0 && p.Server != major(conn) {
		there, here = portable(there), portable(here)
	}
	// What is settled in the leader must be so here too: an index that is invalid in this region alone is a difference.
	isOpen := setOf(slices.Concat(open, p.Unsettled))
	out.report(slices.DeleteFunc(differences("schema", there, here), func(d Difference) bool { return d.What == Extra && isOpen[id(d.Key)] }))
	return nil
}

// report takes in all differences of a part.
func (o *Outcome) report(all []Difference) {
	o.Equal = OnlyRespelled(all, func(d Difference) string { return d.What })
	o.Differences = all[:min(len(all), DifferencesMax)]
}

// OnlyRespelled reports whether no difference makes a region unequal. what returns the field What of one.
func OnlyRespelled[D any](differences []D, what func(D) string) bool {
	return !slices.ContainsFunc(differences, func(d D) bool { return what(d) != Respelled })
}
