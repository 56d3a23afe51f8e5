// Package extensions checks that Quorate copies whatever pg_dump can copy.
//
// A seed determines one round. It creates each extension in a drawn order, schema and version. The catalogs then say
// what there is to use: every type gets a column, and every operator class an index, mostly with options that are not
// the default. Recipes add what catalogs cannot say, such as rows of the user's own in configuration tables. A round
// fails if an extension has a type without values, or a configuration table without a recipe.
//
// A plain server runs the same statements, and pg_dump and pg_restore must copy its database to another one. Quorate must
// accept each statement, unless the list of refusals has its error. Then all of these must equal the leader:
//
//   - the followers, one of which replays a backlog;
//   - a restore of the first image and the whole log, and one of a later image and the log after it;
//   - a former leader, after the repair of its lost commits;
//   - a new region, which is seeded and then leads.
//
// Equal means the same schema, the same rows as text and in binary form, and the same answer from each index. No region may
// stop, or need a copy that the round has not asked for.
//
// To add an extension, name it in extensions_test.go. The round then says which samples and recipes it lacks.
//
//	test/versions/extensions.sh postgis pg_partman pg_cron
//	go test -count=1 -v ./test/extensions -run .                           # one round of contrib and PostGIS
//	go test -count=1 -timeout 0 -v ./test/extensions -extensions.with=pg_partman,pg_cron -extensions.seed=100 -extensions.seeds=5
//	make test-release PART=generated                                       # among other suites, PostgreSQL 18 with pgvector
package extensions
