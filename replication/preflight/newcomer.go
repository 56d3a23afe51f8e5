package preflight

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// Newcomer is what a database that is about to be replicated needs of each server.
type Newcomer struct {
	Collate, Ctype string // locales of the operating system
	Provider       string // of the default collation: libc, icu or builtin
	ICURules       bool
	Databases      int // that the cluster has with it, the first included
}

// Obstacle says why a server cannot have a database.
type Obstacle struct {
	Code   string // SQLSTATE
	Reason string // completes a sentence that begins with the server
	Hint   string
}

// Obstacle returns nil if the server could create the database. conn is as for DatabasesMax, and is in no transaction.
func (n Newcomer) Obstacle(ctx context.Context, conn *pgx.Conn) (*Obstacle, error) {
	if o, err := n.LocaleObstacle(ctx, conn); o != nil || err != nil {
		return o, err
	}
	most, setting, err := DatabasesMax(ctx, conn)
	if err != nil || n.Databases <= most || setting == "" {
		return nil, err
	}
	return &Obstacle{"53400", fmt.Sprintf("allows %d databases by its setting %s", most, setting), fmt.Sprintf("Raise %s in every region.", setting)}, nil
}

// LocaleObstacle is the part of Obstacle that concerns the locale.
func (n Newcomer) LocaleObstacle(ctx context.Context, conn *pgx.Conn) (*Obstacle, error) {
	for _, locale := range []string{n.Collate, n.Ctype} {
		// The server checks this setting as it checks the locale of a new database. The value lasts for one statement.
		_, err := conn.Exec(ctx, "SELECT pg_catalog.set_config('lc_time', $1, true)", locale)
		if pg, is := errors.AsType[*pgconn.PgError](err); is && pg.Code == "22023" {
			return &Obstacle{"42809", fmt.Sprintf("lacks the locale %q", locale), "Install the locale on that machine, and restart PostgreSQL there."}, nil
		}
		if err != nil {
			return nil, fmt.Errorf("try the locale %q: %w", locale, err)
		}
	}
	var version int
	var icu bool
	err := conn.QueryRow(ctx, `SELECT current_setting('server_version_num')::int, EXISTS (SELECT FROM pg_catalog.pg_collation WHERE collname = 'und-x-icu')`).Scan(&version, &icu)
	switch {
	case err != nil:
		return nil, fmt.Errorf("read which locale providers the server has: %w", err)
	case n.Provider == "icu" && !icu:
		return &Obstacle{"0A000", "was built without ICU", "Use LOCALE_PROVIDER libc."}, nil
	case n.ICURules && version < 160000:
		return &Obstacle{"0A000", "knows no ICU_RULES", "Upgrade that server to PostgreSQL 16 or newer first."}, nil
	case n.Provider == "builtin" && version < 170000:
		return &Obstacle{"0A000", "lacks the locale provider builtin", "Upgrade that server to PostgreSQL 17 or newer first."}, nil
	}
	return nil, nil
}
