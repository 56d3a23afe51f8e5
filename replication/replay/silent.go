package replay

import "fmt"

// runSilently runs a schema change that replay needs for its own work. The application's event triggers
// do not fire, not even those that are ENABLE ALWAYS, because what they wrote would be in this region alone.
func (a *applier) runSilently(sql string) error {
	var silenced *string
	if err := a.s.conn.QueryRow(a.ctx, "SELECT quorate.silence_event_triggers()::text").Scan(&silenced); err != nil {
		return fmt.Errorf("disable the application's event triggers: %w", err)
	}
	if _, err := a.s.conn.PgConn().Exec(a.ctx, sql).ReadAll(); err != nil || silenced == nil {
		return err
	}
	if _, err := a.s.conn.Exec(a.ctx, "SELECT quorate.wake_event_triggers($1)", *silenced); err != nil {
		return fmt.Errorf("enable the application's event triggers again: %w", err)
	}
	return nil
}
