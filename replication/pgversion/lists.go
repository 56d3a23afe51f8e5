package pgversion

import (
	"fmt"
	"strings"
)

// This file has the lists to which a new major version of PostgreSQL may add.

// An ObjectType is one of the types, such as regclass, whose value is the OID of an object and whose text is its name.
// Values travel as text, so it matters when such an object is renamed or dropped.
type ObjectType struct {
	Name    string
	Catalog string // has the objects
	// NamesTypes says that the text has names of types, which may be the row types of tables.
	NamesTypes bool
	// Ambiguous says that the text lacks the types of the arguments, so that several objects may have it.
	Ambiguous bool
	// Shared says that the objects belong to the server, and not to a database.
	Shared bool
}

// ObjectTypes has those of all versions.
var ObjectTypes = []ObjectType{
	{Name: "regclass", Catalog: "pg_class"},
	{Name: "regcollation", Catalog: "pg_collation"},
	{Name: "regconfig", Catalog: "pg_ts_config"},
	{Name: "regdatabase", Catalog: "pg_database", Shared: true}, // since 19
	{Name: "regdictionary", Catalog: "pg_ts_dict"},
	{Name: "regnamespace", Catalog: "pg_namespace"},
	{Name: "regoper", Catalog: "pg_operator", Ambiguous: true},
	{Name: "regoperator", Catalog: "pg_operator", NamesTypes: true},
	{Name: "regproc", Catalog: "pg_proc", Ambiguous: true},
	{Name: "regprocedure", Catalog: "pg_proc", NamesTypes: true},
	{Name: "regrole", Catalog: "pg_authid", Shared: true},
	{Name: "regtype", Catalog: "pg_type", NamesTypes: true},
}

// Maintenance lists the commands that reorganize tables and change neither a row nor a definition, as the alternatives of a
// regular expression. They may commit after each table, and may hold the same lock as CREATE INDEX CONCURRENTLY. REPACK is of version 19.
const Maintenance = "vacuum|repack"

// FillLists replaces the comments /* pgversion.ObjectTypes */ and /* pgversion.Maintenance */ in SQL. The first becomes a
// subquery with a column for each field.
func FillLists(sql string) string {
	rows := make([]string, len(ObjectTypes))
	for i, t := range ObjectTypes {
		rows[i] = fmt.Sprintf("('%s', '%s'::regclass, %t, %t, %t)", t.Name, t.Catalog, t.NamesTypes, t.Ambiguous, t.Shared)
	}
	types := "(SELECT * FROM (VALUES " + strings.Join(rows, ", ") + ") t (type, catalog, names_types, ambiguous, shared))"
	return strings.ReplaceAll(strings.ReplaceAll(sql, "/* pgversion.ObjectTypes */", types), "/* pgversion.Maintenance */", Maintenance)
}
