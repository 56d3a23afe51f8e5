package catalog

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/tick"
)

// ForeignStandbysError: synchronous_standby_names has a value that Quorate did not set,
// and which it never overwrites.
type ForeignStandbysError struct{ Value string }

func (e *ForeignStandbysError) Error() string {
	return fmt.Sprintf("synchronous_standby_names is %q: synchronous standbys other than Quorate are not supported; "+
		"run ALTER SYSTEM RESET synchronous_standby_names and SELECT pg_reload_conf() (or take it out of postgresql.conf)", e.Value)
}

// EnsureSynchronous makes the session named applicationName the only synchronous
// standby of the server, and returns when this server's sessions see that. Whether
// commits really wait must still be tested: see Blocked.
func EnsureSynchronous(ctx context.Context, conn *pgx.Conn, applicationName string) error {
	return ensureSynchronous(ctx, conn, applicationName, alterSystem)
}

func ensureSynchronous(ctx context.Context, conn *pgx.Conn, applicationName string, alter func(ctx context.Context, conn *pgx.Conn, name, value string) error) error {
	ok, err := IsSynchronous(ctx, conn, applicationName)
	if err != nil || ok {
		return err
	}
	if err := alter(ctx, conn, "synchronous_standby_names", pgx.Identifier{applicationName}.Sanitize()); err != nil {
		return err
	}
	if ok, err = IsSynchronous(ctx, conn, applicationName); err == nil && !ok {
		err = errors.New("ALTER SYSTEM has no effect on synchronous_standby_names: remove it from the server's command line")
	}
	return err
}

// IsSynchronous reports whether commits wait for applicationName. It returns a
// ForeignStandbysError if they wait for another standby.
func IsSynchronous(ctx context.Context, conn *pgx.Conn, applicationName string) (bool, error) {
	var value string
	if err := conn.QueryRow(ctx, "SELECT current_setting('synchronous_standby_names')").Scan(&value); err != nil {
		return false, fmt.Errorf("read synchronous_standby_names: %w", err)
	}
	return NamesStandby(value, applicationName)
}

// NamesStandby is IsSynchronous for a value of synchronous_standby_names.
func NamesStandby(value, applicationName string) (bool, error) {
	switch value {
	case pgx.Identifier{applicationName}.Sanitize(), applicationName:
		return true, nil
	case "":
		return false, nil
	}
	return false, &ForeignStandbysError{Value: value}
}

// SetReadOnlyDefault sets default_transaction_read_only for all sessions of the server
// that do not set it themselves, so that drivers which look for a read-write server
// skip this one. The sidecar's own sessions turn it off.
//
// If ALTER SYSTEM is forbidden the setting stays unchanged, which Check reports: a
// region must be able to lead there too.
func SetReadOnlyDefault(ctx context.Context, conn *pgx.Conn, on bool) error {
	var forbidden, made bool
	err := conn.QueryRow(ctx, `SELECT current_setting('allow_alter_system', true) IS NOT DISTINCT FROM 'off',
		EXISTS (SELECT FROM quorate.system_setting WHERE name = 'default_transaction_read_only')`).Scan(&forbidden, &made)
	switch {
	case err != nil:
		return fmt.Errorf("check how default_transaction_read_only is set: %w", err)
	case forbidden && (on || !made):
		return nil
	case on:
		return alterSystem(ctx, conn, readOnlyDefault, "on")
	}
	return resetSystem(ctx, conn, readOnlyDefault)
}

// LeaveReadOnlyDefault undoes what SetReadOnlyDefault did, if it did anything. A value
// set by someone else stays.
func LeaveReadOnlyDefault(ctx context.Context, conn *pgx.Conn) error {
	var ours bool
	if err := conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM quorate.system_setting WHERE name = $1)", readOnlyDefault).Scan(&ours); err != nil {
		return fmt.Errorf("find where %s is set: %w", readOnlyDefault, err)
	}
	if !ours {
		return nil
	}
	return resetSystem(ctx, conn, readOnlyDefault)
}

const readOnlyDefault = "default_transaction_read_only"

// Blocked reports whether the session pid waits for synchronous replication.
func Blocked(ctx context.Context, conn *pgx.Conn, pid uint32) (bool, error) {
	var blocked bool
	err := conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE pid = $1 AND wait_event = 'SyncRep')", int64(pid)).Scan(&blocked)
	if err != nil {
		return false, fmt.Errorf("check whether session %d waits for synchronous replication: %w", pid, err)
	}
	return blocked, nil
}

// reload makes the server read its configuration, and returns when this session, and
// therefore nearly every other one, has read it too.
func reload(ctx context.Context, conn *pgx.Conn) error {
	var before, now time.Time
	if err := conn.QueryRow(ctx, "SELECT pg_conf_load_time() FROM pg_reload_conf()").Scan(&before); err != nil {
		return fmt.Errorf("reload the configuration: %w", err)
	}
	for {
		if err := conn.QueryRow(ctx, "SELECT pg_conf_load_time()").Scan(&now); err != nil {
			return fmt.Errorf("wait for the configuration to be reloaded: %w", err)
		}
		if !now.Equal(before) { // It is earlier if the server's clock was set back since the last reload.
			return nil
		}
		if err := tick.Sleep(ctx, 2*time.Millisecond); err != nil {
			return fmt.Errorf("wait for the configuration to be reloaded: %w", err)
		}
	}
}
