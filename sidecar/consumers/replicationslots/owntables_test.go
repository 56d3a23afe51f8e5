package replicationslots

import "testing"

func TestOnlyTheListOfTablesIsRewritten(t *testing.T) {
	for query, rewritten := range map[string]bool{
		"SELECT DISTINCT t.schemaname, t.tablename \n, t.attnames\n FROM pg_catalog.pg_publication_tables t\n WHERE t.pubname IN ('a')":             true,
		"SELECT DISTINCT n.nspname, c.relname, gpt.attrs\n FROM pg_class c JOIN (SELECT (pg_get_publication_tables(VARIADIC '{a}')).*) gpt ON true": true,
		"SELECT DISTINCT t.schemaname, t.tablename FROM pg_tables t":                                                                                false,
		"SELECT DISTINCT t.schemaname, t.tablename FROM pg_catalog.pg_publication_tables t; SELECT 1":                                               false,
		"SELECT count(*) FROM pg_catalog.pg_publication_tables":                                                                                     false,
	} {
		if got := withoutOwnTables(query); (got != query) != rewritten {
			t.Errorf("%s becomes %s", query, got)
		}
	}
}
