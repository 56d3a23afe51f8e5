package replicationslots

import (
	"fmt"
	"regexp"
)

// tableList matches the query with which PostgreSQL lists the tables of a subscription, in its forms for publishers
// before version 16 and since. The group is the column with the schema.
var tableList = regexp.MustCompile(`^SELECT DISTINCT (?:t\.(schemaname), t\.tablename|n\.(nspname), c\.relname)\b[^;]*(?:pg_catalog\.pg_|pg_get_)publication_tables\b[^;]*$`)

// withoutOwnTables takes schema quorate out of the result of that query, and leaves any other as it is. A publication
// FOR ALL TABLES has these tables, whose rows are never sent. A subscriber would refuse it, because it lacks them, and it
// empties its search_path, so that no view can stand in.
func withoutOwnTables(query string) string {
	m := tableList.FindStringSubmatch(query)
	if m == nil {
		return query
	}
	return fmt.Sprintf("SELECT * FROM (%s\n) published WHERE published.%s <> 'quorate'", query, m[1]+m[2])
}
