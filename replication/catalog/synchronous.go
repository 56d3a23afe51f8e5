package catalog

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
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

// Blocked reports whether the session pid waits for synchronous replication.
func Blocked(ctx context.Context, conn *pgx.Conn, pid uint32) (bool, error) {
	var blocked bool
	err := conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE pid = $1 AND wait_event = 'SyncRep')", int64(pid)).Scan(&blocked)
	if err != nil {
		return false, fmt.Errorf("check whether session %d waits for synchronous replication: %w", pid, err)
	}
	return blocked, nil
}
