package catalog

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// Former is what Install finds in a database, and what it overwrites.
type Former struct {
	Level int
	// Since09 says that release 0.9 or a later one has installed the functions.
	Since09 bool
}

// ReadFormer reads a database that any release has installed.
func ReadFormer(ctx context.Context, conn *pgx.Conn) (Former, error) {
	f := Former{Level: 1} // The first release had no table of the level.
	var hasLevel bool
	err := conn.QueryRow(ctx, "SELECT to_regclass('quorate.level') IS NOT NULL, to_regclass('quorate.clients') IS NOT NULL").Scan(&hasLevel, &f.Since09)
	if err != nil {
		return f, fmt.Errorf("find out which release has installed the database: %w", err)
	}
	if hasLevel {
		f.Level, err = ReadLevel(ctx, conn)
	}
	return f, err
}
