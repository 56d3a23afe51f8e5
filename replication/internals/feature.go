package internals

// Feature is what is lost where a probe fails. The names are stable: the database and the output
// of quorate check have them.
type Feature string

// The features. features says what each one's loss means.
const (
	Replication   Feature = "replication"
	Roles         Feature = "roles"
	SchemaChanges Feature = "schema_changes"
	TableChanges  Feature = "table_changes"
	Types         Feature = "types"
	LargeObjects  Feature = "large_objects"
	OwnersCode    Feature = "owners_code"
	UnusualValues Feature = "unusual_values"
	FastSequences Feature = "fast_sequences"
)

// features has, for each feature, the consequence of its loss, as a clause.
var features = map[Feature]string{
	Replication:   "this server can neither lead nor follow",
	Roles:         "commands on roles, owners, event triggers and the database's settings are refused",
	SchemaChanges: "schema changes are refused",
	TableChanges:  "ALTER TABLE, CREATE TABLE AS, DROP INDEX and commands on materialized views are refused",
	Types:         "commands that create or alter types, domains and extensions are refused",
	LargeObjects:  "writes of large objects and logical messages are refused",
	OwnersCode:    "ordinary roles' schema changes are refused, and replay stops where it would run their code",
	UnusualValues: "replay and seeding stop at values that PostgreSQL stores but does not read back",
	FastSequences: "commits are slower, because all sequences are read for each",
}

// Consequence says what the loss of the feature means for users.
func (f Feature) Consequence() string { return features[f] }
