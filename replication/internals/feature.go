package internals

// Feature is what is lost where a probe fails. The names are stable: the database and the output
// of quorate check have them.
type Feature string

// The features. features says what each one's loss means.
const (
	Replication   Feature = "replication"
	Roles         Feature = "roles"
	SchemaChanges Feature = "schema_changes"
	SchemaRenames Feature = "schema_renames"
	TableChanges  Feature = "table_changes"
	Types         Feature = "types"
	LargeObjects  Feature = "large_objects"
	Messages      Feature = "messages"
	Publications  Feature = "publications"
	OwnersCode    Feature = "owners_code"
	UnusualValues Feature = "unusual_values"
	FastSequences Feature = "fast_sequences"
	Seeding       Feature = "seeding"
	Comparison    Feature = "comparison"
	Slots         Feature = "slots"
	SessionMoves  Feature = "session_moves"
	Statistics    Feature = "statistics"

	CancelWarnings Feature = "cancel_warnings"
)

// features has, for each feature, the consequence of its loss, as a clause.
var features = map[Feature]string{
	Replication:   "this server can neither lead nor follow",
	Roles:         "commands on roles, owners, event triggers and the database's settings are refused",
	SchemaChanges: "schema changes are refused",
	SchemaRenames: "ALTER SCHEMA is refused",
	TableChanges:  "ALTER TABLE, ALTER DOMAIN, DROP INDEX, commands that fill a relation from a query, and those that create or alter extensions are refused",
	Types:         "CREATE TYPE, ALTER TYPE, CREATE DOMAIN and commands that create or alter extensions are refused",
	LargeObjects:  "writes of large objects are refused",
	Messages:      "transactional logical messages are refused",
	Publications:  "commands that create or alter publications are refused",
	OwnersCode:    "ordinary roles' schema changes are refused, and replay stops where it would run their code",
	UnusualValues: "replay and seeding may stop at rows that PostgreSQL has stored but does not accept again",
	Seeding:       "this server may fail to load a copy of the database or a backup",
	Comparison:    "paxosctl verify may report differences that do not exist",
	Slots:         "clients of this region cannot use the replication slots of the cluster",
	SessionMoves:  "sessions end instead of moving with the leader",
	Statistics:    "other regions may not repeat an ANALYZE of this region",
	FastSequences: "commits are slower, because all sequences are read for each",

	CancelWarnings: "transactions that raise any warning take longer through a gateway",
}

// Consequence says what the loss of the feature means for users.
func (f Feature) Consequence() string { return features[f] }
