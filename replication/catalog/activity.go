package catalog

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/ownname"
)

// Scripts end the sessions of a database before they drop or rename it: they call pg_terminate_backend for its rows in
// pg_stat_activity. For an owner that would fail at the sidecar's sessions, which that role can neither inspect nor end. So the
// view leaves out exactly those. No dump has the view, and its comment keeps PostgreSQL's own definition.

const (
	activityView    = "pg_catalog.pg_stat_activity"
	activityComment = "Quorate leaves out its own sessions for roles that may not inspect them. PostgreSQL defines this view as: "
	// sessionsHidden is true in a database whose view was replaced.
	sessionsHidden = `coalesce(starts_with(obj_description('` + activityView + `'::regclass, 'pg_class'), '` + activityComment + `'), false)`

	// Readers of the view queue behind the lock that its replacement needs.
	hideSessions = `DO $$ DECLARE original CONSTANT text := rtrim(pg_get_viewdef('` + activityView + `'::regclass), ';'); BEGIN
		IF NOT ` + sessionsHidden + ` THEN
			SET LOCAL lock_timeout = '50ms';
			EXECUTE format('CREATE OR REPLACE VIEW ` + activityView + ` AS SELECT * FROM (%s) a WHERE (a.query = %L AND %s) IS NOT TRUE',
				original, '<insufficient privilege>', $name$` + ownname.Session + `$name$);
			EXECUTE format('COMMENT ON VIEW ` + activityView + ` IS %L', '` + activityComment + `' || original);
		END IF; END $$`

	showSessions = `DO $$ BEGIN
		IF ` + sessionsHidden + ` THEN
			EXECUTE 'CREATE OR REPLACE VIEW ` + activityView + ` AS ' || substr(obj_description('` + activityView + `'::regclass, 'pg_class'), 1 + length('` + activityComment + `'));
			COMMENT ON VIEW ` + activityView + ` IS NULL;
		END IF; END $$`
)

// HideSessions replaces the view in a replicated database, unless that was done. It fails beside a transaction that has read the view.
func HideSessions(ctx context.Context, conn *pgx.Conn) error {
	if err := replaceActivity(ctx, conn, false, hideSessions); err != nil {
		return fmt.Errorf("leave the sidecar's sessions out of pg_stat_activity: %w", err)
	}
	return nil
}

// showSessionsAgain undoes HideSessions. It waits for the view's readers as the other steps of Remove do.
func showSessionsAgain(ctx context.Context, conn *pgx.Conn) error {
	return persist(ctx, func() (obstacle string, err error) {
		err = replaceActivity(ctx, conn, true, fmt.Sprintf("SET LOCAL lock_timeout = %d; ", removeLock.Milliseconds())+showSessions)
		if IsLocked(err) {
			return "a transaction that has read pg_stat_activity stays open", nil
		}
		return "", err
	})
}

// replaceActivity runs a statement if the sessions are hidden, or if they are not.
func replaceActivity(ctx context.Context, conn *pgx.Conn, ifHidden bool, statement string) error {
	var hidden bool
	if err := conn.QueryRow(ctx, "SELECT "+sessionsHidden).Scan(&hidden); err != nil || hidden != ifHidden {
		return err
	}
	return bookkeeping(ctx, conn, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, statement)
		return err
	})
}
