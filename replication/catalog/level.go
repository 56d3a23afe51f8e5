package catalog

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
)

// The log level says what entries may contain. It rises when every member has reported that it can read the next one, so that
// no region receives an entry that it cannot read.
//
// Only the last release upgrades region by region, so a database has one of two levels. A gate may ask only whether the level is
// below LevelMax, in SQL by quorate.at_newest_level(), and test/rules checks that. A release that moves both constants
// therefore deletes the gates of the one before. Readers never ask: they go by what an entry holds.
const (
	// LevelMin is the level of the last release. Install raises a database of an earlier one to it.
	LevelMin = 16
	// LevelMax is the highest level that this binary can read, and what its region reports.
	LevelMax = 17
)

// The versions of the schema that go with these levels.
const (
	versionMin = 20
	versionMax = 21
)

// levelNumbers fills these constants into SQL.
var levelNumbers = strings.NewReplacer("/* catalog.LevelMin */", strconv.Itoa(LevelMin), "/* catalog.LevelMax */", strconv.Itoa(LevelMax),
	"/* catalog.VersionMax */", strconv.Itoa(versionMax))

// ReadLevel returns the log level that this database knows.
func ReadLevel(ctx context.Context, conn *pgx.Conn) (int, error) {
	var level int
	if err := conn.QueryRow(ctx, "SELECT level FROM quorate.level").Scan(&level); err != nil {
		return 0, fmt.Errorf("read the level of the log: %w", err)
	}
	return level, nil
}

// RaiseLevel raises the level on the leader and, through the log, in every region. The
// caller has checked that every member, witnesses included, supports the new level.
func RaiseLevel(ctx context.Context, conn *pgx.Conn, level int) error {
	if err := commitLocally(ctx, conn, "SELECT quorate.raise_level($1)", level); err != nil {
		return fmt.Errorf("raise the level of the log to %d: %w", level, err)
	}
	return nil
}

// ReplayLevel applies the content of a message with entry.LevelPrefix within the open
// transaction of db, and returns the level.
func ReplayLevel(ctx context.Context, db Executor, content []byte) (int, error) {
	var m struct{ Level int }
	if err := json.Unmarshal(content, &m); err != nil || m.Level == 0 {
		return 0, fmt.Errorf("decode the level of the log: %q, %w", content, err)
	}
	if m.Level > LevelMax {
		return 0, fmt.Errorf("the log rises to level %d, and this binary reads up to %d: install the version that wrote the log", m.Level, LevelMax)
	}
	if _, err := db.Exec(ctx, "SELECT quorate.raise_level($1)", m.Level); err != nil {
		return 0, fmt.Errorf("raise the level of the log to %d: %w", m.Level, err)
	}
	return m.Level, nil
}
