package replay

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
	"quorate/replication/verify"
)

// command runs something that may change anything, including the session's settings.
func (a *applier) command(name string, run func(context.Context, *pgx.Conn, []byte) error, content []byte) error {
	return a.taggedCommand(name, "", run, content)
}

// taggedCommand is command for a schema change whose tag is known, which may leave the plans of some tables.
func (a *applier) taggedCommand(name, tag string, run func(context.Context, *pgx.Conn, []byte) error, content []byte) error {
	if a.touched != nil {
		// In the log, the command may read rows that are missing here, or change their
		// structure.
		return errSchemaChanged
	}
	if a.admit == nil && name != verify.Command {
		a.changedSchema = true
		a.s.abandonSchemaChanges(nil) // or the command might wait for them
	}
	if err := a.beforeCommand(); err != nil {
		return err
	}
	a.stopPrefetch()
	defer a.s.beginStep()()
	if err := run(a.ctx, a.s.conn, content); err != nil {
		// Unless the connection broke or another session is in the way, the command
		// would fail again, for example because of a missing role.
		if isLockConflict(err) || a.s.conn.IsClosed() || a.ctx.Err() != nil || isRefusal(err) && !isConflict(err) {
			return fmt.Errorf("%s: %w", name, err)
		}
		return &ConflictError{Slot: a.slot, Want: "the " + name + " to apply", Err: err}
	}
	if status := a.s.conn.PgConn().TxStatus(); status != 'T' {
		return fmt.Errorf("%s left the transaction in state %q", name, status)
	}
	if err := a.s.afterCommand(a.ctx, a.mayKeepPlans(tag)); err != nil {
		return fmt.Errorf("restore the session after: %s: %w", name, err)
	}
	a.pl.plans = a.s.plans
	return a.restoreSession()
}

// sendHeld sends the rows and marks that were held back, and gives the tables back what replay has taken from them.
func (a *applier) sendHeld() error {
	if err := a.sendRuns(); err != nil {
		return err
	}
	if err := a.sendMarks(); err != nil {
		return err
	}
	return a.putBack()
}

// beforeCommand is settle, and gives the tables and the planner back what replay has taken from them. For a
// command that begins its transaction, that is one round trip.
func (a *applier) beforeCommand() error {
	if err := a.sendHeld(); err != nil {
		return err
	}
	if err := a.pl.query(planningDefault, nil, expectation{anyRows: true}); err != nil {
		return err
	}
	return a.pl.drain()
}

// afterCommand restores the settings, and forgets what was derived from the schema: with keep, only of the tables
// that the command may have changed.
func (s *Session) afterCommand(ctx context.Context, keep bool) error {
	if s.restoring == "" {
		s.restoring = s.cfg.restoreSettings() + "; " + listPrepared
	}
	sql := s.restoring
	if keep {
		sql += "; " + listLocked
	}
	results, err := s.conn.PgConn().Exec(ctx, sql).ReadAll()
	if err != nil {
		return err
	}
	last := len(results) - 1
	if keep {
		return s.forgetDerived(ctx, results[last-1].Rows, s.plans.untouched(results[last].Rows))
	}
	return s.forgetDerived(ctx, results[last].Rows, nil)
}

// state applies a message that describes a current state, such as a setting.
func (a *applier) state(name string, apply func(context.Context, *pgx.Conn, []byte) error, content []byte) error {
	if a.touched != nil && a.touched.collecting {
		return nil
	}
	if err := a.settle(); err != nil {
		return err
	}
	a.stopPrefetch()
	if err := apply(a.ctx, a.s.conn, content); err != nil {
		if isCode(err, "QR002") { // see quorate.remember_roles
			return &ConflictError{Slot: a.slot, Want: "the " + name + " to apply", Err: err}
		}
		return fmt.Errorf("%s: %w", name, err)
	}
	if status := a.s.conn.PgConn().TxStatus(); status != 'T' {
		return fmt.Errorf("%s left the transaction in state %q", name, status)
	}
	if a.touched != nil {
		return nil // a repair refers to tables by their plans, which are forgotten at its end
	}
	if err := a.s.forgetPlans(a.ctx); err != nil { // the command may have created an index
		return err
	}
	a.pl.plans = a.s.plans
	return nil
}

// place applies an entry about a shard. It changes the fences of tables.
func (a *applier) place(p *entry.Placement) error {
	if a.touched != nil || a.s.cfg.Place == nil {
		return unfit("shards were placed elsewhere")
	}
	if err := a.settle(); err != nil {
		return err
	}
	if err := a.putBack(); err != nil {
		return err
	}
	a.stopPrefetch()
	if err := a.s.cfg.Place(a.ctx, a.s.conn, p); err != nil {
		return a.at(err)
	}
	if err := a.s.forgetPlans(a.ctx); err != nil {
		return err
	}
	a.pl.plans = a.s.plans
	return a.restoreSession()
}

// settle brings the database to this point of the log, and waits for all answers.
func (a *applier) settle() error {
	if err := a.sendRuns(); err != nil {
		return err
	}
	if err := a.sendMarks(); err != nil {
		return err
	}
	return a.pl.drain()
}

// sendMarks sets sequences to their marks, and then moves them past the values that these do not cover.
func (a *applier) sendMarks() error {
	if len(a.marks) == 0 {
		return a.sendStored()
	}
	if err := a.pl.drain(); err != nil {
		return err
	}
	if a.s.cfg.Marks == nil {
		return fmt.Errorf("slot %d: no way to apply sequence marks", a.slot)
	}
	if err := a.s.cfg.Marks(a.ctx, a.s.conn, latest(a.marks)); err != nil {
		return fmt.Errorf("sequence marks up to slot %d: %w", a.slot, err)
	}
	a.marks = a.marks[:0]
	return a.sendStored()
}

// latest keeps the last mark of each sequence.
func latest(marks []entry.Mark) []entry.Mark {
	at := make(map[sequenceName]int, len(marks))
	var out []entry.Mark
	for _, m := range marks {
		if i, ok := at[sequenceName{m.Schema, m.Name}]; ok {
			out[i] = m
			continue
		}
		at[sequenceName{m.Schema, m.Name}] = len(out)
		out = append(out, m)
	}
	return out
}
