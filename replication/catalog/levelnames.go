package catalog

import (
	"strconv"
	"strings"
)

// levelNames has the log levels that SQL may name.
var levelNames = map[string]int{
	"LevelGlobals":       Level, // which also has the results of DDL
	"LevelShardIndexes":  LevelShardIndexes,
	"LevelSameServer":    LevelSameServer,
	"LevelRecords":       LevelRecords,
	"LevelChangedRoles":  LevelChangedRoles,
	"LevelGateways":      LevelGateways,
	"LevelTags":          LevelTags,
	"LevelUnfinished":    LevelUnfinished,
	"LevelPieces":        LevelPieces,
	"LevelDatabaseSlots": LevelDatabaseSlots,
	"LevelValues":        LevelValues,
	"LevelAllGenerated":  LevelAllGenerated,
	"LevelAdmission":     LevelAdmission,

	"LevelLabels":           LevelLabels,
	"LevelSettingsWithRows": LevelSettingsWithRows,
	"LevelOrigins":          LevelOrigins,
	"LevelPrivateTables":    LevelPrivateTables,
}

// FillLevels replaces each comment /* catalog.LevelNAME */ in SQL with the number of that log level. An unknown
// name stays a comment, which leaves a syntax error.
func FillLevels(sql string) string {
	for name, level := range levelNames {
		sql = strings.ReplaceAll(sql, "/* catalog."+name+" */", strconv.Itoa(level))
	}
	return sql
}
