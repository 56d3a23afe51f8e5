package catalog_test

import (
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

// A sequence that fills columns in another shard keeps that shard folded.
func TestSequencesThatCrossShards(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	client := postgrestest.Connect(t, s, "postgres")
	open(t, own, 1)
	postgrestest.Exec(t, client, "CREATE SCHEMA eu")
	place(t, own, eu)
	openGate(t, own, eu, 1, 0)
	const identity = "(k int, id int GENERATED ALWAYS AS IDENTITY) PARTITION BY LIST (k);"
	for _, tc := range []struct{ name, schema, want string }{
		{"identity of the parent", "CREATE TABLE m.p " + identity + "CREATE TABLE eu.t PARTITION OF m.p DEFAULT", "an identity column joins eu.t"},
		{"identity two levels up", "CREATE TABLE m.p " + identity + "CREATE TABLE m.q PARTITION OF m.p DEFAULT PARTITION BY LIST (k); CREATE TABLE eu.t PARTITION OF m.q DEFAULT", "an identity column joins eu.t"},
		{"identity of a parent in the shard", "CREATE TABLE eu.t " + identity + "CREATE TABLE m.p PARTITION OF eu.t DEFAULT", "an identity column joins m.p"},
		{"attached without the default", "CREATE TABLE m.p (id serial) PARTITION BY LIST (id); CREATE TABLE eu.t (id int NOT NULL); ALTER TABLE m.p ATTACH PARTITION eu.t DEFAULT", "a default joins eu.t"},
		{"domain", "CREATE SEQUENCE m.s; CREATE DOMAIN m.key AS int DEFAULT nextval('m.s'); CREATE DOMAIN m.over AS m.key; CREATE TABLE eu.t (id m.over)", "the default of a domain joins eu.t"},
		{"domain whose default is replaced", "CREATE SEQUENCE m.s; CREATE DOMAIN m.key AS int DEFAULT nextval('m.s'); CREATE TABLE eu.t (id m.key DEFAULT 0)", ""},
		{"all in the shard", "CREATE TABLE eu.t " + identity + "CREATE TABLE eu.part PARTITION OF eu.t DEFAULT", ""},
		{"no sequence", "CREATE TABLE m.p (k int DEFAULT 1) PARTITION BY LIST (k); CREATE TABLE eu.t PARTITION OF m.p DEFAULT", ""},
	} {
		postgrestest.Exec(t, client, "CREATE SCHEMA m", tc.schema)
		got, err := catalog.Crossing(ctx(t), own, "eu")
		if err != nil || !strings.HasPrefix(got, tc.want) || (got == "") != (tc.want == "") {
			t.Errorf("%s: %q, %v, want %q", tc.name, got, err, tc.want)
		}
		postgrestest.Exec(t, client, "DROP TABLE eu.t", "DROP SCHEMA m CASCADE")
	}
}
