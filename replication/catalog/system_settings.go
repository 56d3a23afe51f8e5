package catalog

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/sqltext"
)

// alterSystem changes a setting with ALTER SYSTEM, and records that.
func alterSystem(ctx context.Context, conn *pgx.Conn, name, value string) error {
	if err := noteSystemSetting(ctx, conn, name); err != nil {
		return err
	}
	return alterSystemUnrecorded(ctx, conn, name, value)
}

func noteSystemSetting(ctx context.Context, conn *pgx.Conn, name string) error {
	if err := commitLocally(ctx, conn, "INSERT INTO quorate.system_setting VALUES ($1) ON CONFLICT DO NOTHING", name); err != nil {
		return fmt.Errorf("note the setting of %s: %w", name, err)
	}
	return nil
}

func alterSystemUnrecorded(ctx context.Context, conn *pgx.Conn, name, value string) error {
	if _, err := conn.Exec(ctx, "ALTER SYSTEM SET "+name+" = "+sqltext.Literal(value)); err != nil {
		return fmt.Errorf("alter system set %s: %w", name, err)
	}
	return reload(ctx, conn)
}

func resetSystem(ctx context.Context, conn *pgx.Conn, name string) error {
	if _, err := conn.Exec(ctx, "ALTER SYSTEM RESET "+name); err != nil {
		return fmt.Errorf("alter system reset %s: %w", name, err)
	}
	if err := reload(ctx, conn); err != nil {
		return err
	}
	if name == readOnlyDefault {
		if err := storeOverride(ctx, conn, ""); err != nil {
			return err
		}
	}
	return forgetSystemSetting(ctx, conn, name)
}

func forgetSystemSetting(ctx context.Context, conn *pgx.Conn, name string) error {
	if err := commitLocally(ctx, conn, "DELETE FROM quorate.system_setting WHERE name = $1", name); err != nil {
		return fmt.Errorf("forget the setting of %s: %w", name, err)
	}
	return nil
}

// releaseCommits makes commits wait for no sidecar any more, whichever database
// recorded the setting: one that was seeded to replace another finds the setting made,
// and has no record of it.
func releaseCommits(ctx context.Context, conn *pgx.Conn) error {
	var names string
	if err := conn.QueryRow(ctx, "SELECT current_setting('synchronous_standby_names')").Scan(&names); err != nil {
		return fmt.Errorf("read synchronous_standby_names: %w", err)
	}
	if !strings.HasPrefix(strings.Trim(names, `"`), ApplicationName) {
		return nil
	}
	if _, err := conn.Exec(ctx, "ALTER SYSTEM RESET synchronous_standby_names"); err != nil {
		return fmt.Errorf("alter system reset synchronous_standby_names: %w", err)
	}
	return reload(ctx, conn)
}
