package catalog

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// Level is the log level of a cluster without shards beside main, while a region cannot read
// LevelSameServer. For the levels between, see LevelShards.
//
//	1  the first version
//	2  global objects, and results of DDL in place of its text
//
// A region writes only what quorate.level allows. The level rises only when every member
// has reported that it supports a higher one, so that no region receives entries that it
// cannot read.
const Level = 2

// LevelSameServer is the log level from which on the log has what makes every region look like
// the same server, such as the messages of applications and large objects. It includes all
// lower levels, with or without shards.
const LevelSameServer = 6

// LevelRecords is the log level from which on the log has the cluster's own records: its regions
// and settings, its replication slots and its history.
const LevelRecords = 7

// LevelChangedRoles is the log level from which on a state of roles may have only those that have changed.
const LevelChangedRoles = 8

// LevelGateways is the log level from which on members may be gateways.
const LevelGateways = 9

// LevelTags is the log level from which on an entry may name the session that wrote it.
const LevelTags = 10

// LevelUnfinished is the log level from which on the log has what an interrupted command leaves
// behind: invalid indexes, and partitions whose detaching is pending.
const LevelUnfinished = 11

// LevelResults is the log level from which on an entry may have the answer to its session's request.
const LevelResults = 11

// LevelPieces is the log level from which on the log may have pieces of transactions that are still running.
const LevelPieces = 12

// LevelDatabases is the log level from which on the log may have further databases.
const LevelDatabases = 12

// LevelDatabaseSlots is the log level from which on a replication slot of the cluster may belong to a further database.
const LevelDatabaseSlots = 13

// LevelClosedDatabases is the log level from which on all regions keep a further database closed that has pgsession.ClosedSetting.
const LevelClosedDatabases = 13

// LevelValues is the log level from which on followers store the leader's values where they used to compute their own:
// in rewritten tables, in new columns and in stored generated columns.
const LevelValues = 14

// LevelAllGenerated is the log level from which on followers also take the leader's values of generated columns whose
// expressions give the same in every region.
const LevelAllGenerated = 15

// LevelAdmission is the log level from which on every region can admit clients by their own lines of pg_hba.conf.
const LevelAdmission = 15

// LevelFoundedAt is the log level from which on all members of a new cluster store the level at which it was created.
const LevelFoundedAt = 15

// LevelConnectionErrors is the log level at which a new cluster has gateway.failover_error = connection by default.
const LevelConnectionErrors = 15

// LevelMax is the highest log level that this binary can read, and what its region reports.
const LevelMax = LevelAdmission

// LevelAmong returns the level of a log whose members can all read the level given. Levels that
// only shards need are left out without them, so that a version which knows none can still join.
func LevelAmong(readByAll int, shards bool) int {
	switch {
	case readByAll >= LevelSameServer:
		return min(readByAll, LevelMax)
	case shards && readByAll >= LevelShardIndexes:
		return LevelShardIndexes
	case shards && readByAll >= LevelShards:
		return LevelShards
	}
	return min(readByAll, Level)
}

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
	// The fence's short cut for tags depends on the level. Sequences ignore a rollback, so this follows the commit.
	if err := commitLocally(ctx, conn, "SELECT quorate.note_opened()"); err != nil {
		return fmt.Errorf("tell the fence of log level %d: %w", level, err)
	}
	return nil
}

// ReplayLevel applies the content of a message with entry.LevelPrefix within the open
// transaction of db, and returns the level.
func ReplayLevel(ctx context.Context, db Executor, content []byte) (int, error) {
	var m struct{ Level int }
	if err := json.Unmarshal(content, &m); err != nil || m.Level < 1 {
		return 0, fmt.Errorf("decode the level of the log: %q, %w", content, err)
	}
	if _, err := db.Exec(ctx, "SELECT quorate.raise_level($1)", m.Level); err != nil {
		return 0, fmt.Errorf("raise the level of the log to %d: %w", m.Level, err)
	}
	return m.Level, nil
}
