package catalog_test

import (
	"math/rand/v2"
	"regexp"
	"slices"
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

// A schema change looks only at what it has touched. After any of them, the fences of partitions must be in place as if it had looked at
// everything, and it must have passed the gate of each folded shard that it has newly joined with another.
func TestTouchedMissesNothing(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	client := postgrestest.Connect(t, s, "postgres")
	open(t, own, 1)
	postgrestest.Exec(t, client, "CREATE SCHEMA eu; CREATE SCHEMA us; CREATE SEQUENCE s; CREATE SEQUENCE eu.s; CREATE DOMAIN d AS int; CREATE DOMAIN eu.d AS int")
	place(t, own, eu, us)
	openGate(t, own, eu, 1, 0)
	openGate(t, own, us, 1, 0)
	commands := []string{ // @ is a table, % a schema, # a bound
		"CREATE TABLE @ (k int PRIMARY KEY, v %.d)", "CREATE TABLE @ (k int PRIMARY KEY, v %.d) PARTITION BY LIST (k)",
		"CREATE TABLE @ PARTITION OF @ #", "CREATE TABLE @ PARTITION OF @ # PARTITION BY LIST (k)", "ALTER TABLE @ ATTACH PARTITION @ #", "ALTER TABLE @ DETACH PARTITION @",
		"ALTER TABLE @ ADD FOREIGN KEY (k) REFERENCES @", "ALTER TABLE @ INHERIT @", "ALTER TABLE @ ALTER v SET DEFAULT nextval('%.s')", "ALTER TABLE @ ALTER v DROP DEFAULT",
		"ALTER DOMAIN %.d SET DEFAULT nextval('%.s')", "ALTER DOMAIN %.d DROP DEFAULT", "ALTER TABLE @ SET SCHEMA %", "DROP TABLE @ CASCADE",
	}
	const crossings = "SELECT ARRAY(SELECT c::text FROM quorate.crossing c WHERE 'eu' IN (c.shard, c.other_shard))"
	r := rand.New(rand.NewPCG(1, 0))
	pick := func(from ...string) string { return from[r.IntN(len(from))] }
	var before []string
	for done := 0; done < 250; {
		sql := regexp.MustCompile("[@%#]").ReplaceAllStringFunc(pick(commands...), func(sign string) string {
			return map[string]string{"@": pick("public", "eu", "us") + "." + pick("a", "b"), "%": pick("public", "eu"), "#": pick("DEFAULT", "FOR VALUES IN (1)", "FOR VALUES IN (2)")}[sign]
		})
		if _, err := client.Exec(ctx(t), "BEGIN; "+sql); err != nil {
			postgrestest.Exec(t, client, "ROLLBACK")
			continue
		}
		done++
		passed := holds(t, client, "gate_2")
		postgrestest.Exec(t, client, "COMMIT")
		after := query[[]string](t, own, crossings)
		if i := slices.IndexFunc(after, func(c string) bool { return !slices.Contains(before, c) }); i >= 0 && !passed {
			t.Fatalf("%s has made %s without passing the gate", sql, after[i])
		}
		before = after
		if wrong := query[string](t, own, "SELECT coalesce(string_agg(relation::regclass::text, ' '), '') FROM quorate.misplaced_among(quorate.all_relations())"); wrong != "" {
			t.Fatalf("after %s, these tables have the wrong fence: %s", sql, wrong)
		}
	}
}

// A foreign key keeps a shard folded unless each row and the row that it refers to are in one shard.
func TestKeysThatStayInAPartition(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	client := postgrestest.Connect(t, s, "postgres")
	open(t, own, 1)
	postgrestest.Exec(t, client, "CREATE SCHEMA eu; CREATE ROLE app")
	place(t, own, eu)
	openGate(t, own, eu, 1, 0)
	const alike = `CREATE TABLE orders (region text, id int, PRIMARY KEY (region, id)) PARTITION BY LIST (region);
		CREATE TABLE items (id int, other text, region text, CONSTRAINT ordered FOREIGN KEY (region, id) REFERENCES orders ON DELETE CASCADE ON UPDATE CASCADE) PARTITION BY LIST (region);
		CREATE TABLE orders_jp PARTITION OF orders FOR VALUES IN ('jp'); CREATE TABLE eu.orders PARTITION OF orders DEFAULT;
		CREATE TABLE items_jp PARTITION OF items FOR VALUES IN ('jp'); CREATE TABLE eu.items PARTITION OF items DEFAULT`
	const below = "CREATE TABLE middle PARTITION OF items DEFAULT PARTITION BY RANGE (id); CREATE TABLE eu.items PARTITION OF middle DEFAULT;"
	const lastPartition = "CREATE TABLE eu.items PARTITION OF items DEFAULT"
	for _, tc := range []struct {
		name    string
		changes []string
		stays   bool
	}{
		{"alike", nil, true},
		{"partitioned further", []string{lastPartition, below}, true},
		{"to itself", []string{lastPartition, lastPartition + "; ALTER TABLE orders ADD up int, ADD FOREIGN KEY (region, up) REFERENCES orders"}, true},
		{"by hash", []string{"LIST", "HASH", "FOR VALUES IN ('jp')", "FOR VALUES WITH (MODULUS 2, REMAINDER 0)", "DEFAULT", "FOR VALUES WITH (MODULUS 2, REMAINDER 1)"}, true},
		{"a further partition in another shard", []string{lastPartition, below + "CREATE TABLE few PARTITION OF middle FOR VALUES FROM (1) TO (9)"}, false},
		{"the key has another column", []string{"FOREIGN KEY (region,", "FOREIGN KEY (other,"}, false},
		{"other bounds", []string{"OF items FOR VALUES IN ('jp')", "OF items FOR VALUES IN ('jp', 'kr')"}, false},
		{"a missing partition", []string{"CREATE TABLE items_jp PARTITION OF items FOR VALUES IN ('jp');", ""}, false},
		{"other shards", []string{"TABLE items_jp", "TABLE eu.items_jp"}, false},
		{"another collation", []string{"CASCADE) PARTITION BY LIST (region)", `CASCADE) PARTITION BY LIST (region COLLATE "C")`}, false},
		{"an expression", []string{"CASCADE) PARTITION BY LIST (region)", "CASCADE) PARTITION BY LIST (lower(region))"}, false},
	} {
		postgrestest.Exec(t, client, strings.NewReplacer(tc.changes...).Replace(alike))
		found, err := catalog.Crossing(ctx(t), own, "eu")
		if err != nil || tc.stays != (found == "") || strings.Count(found, "foreign key ordered joins") != strings.Count(found, "joins") {
			t.Errorf("%s: %q, %v", tc.name, found, err)
		}
		postgrestest.Exec(t, client, "DROP TABLE items, orders")
	}

	t.Run("all keys are named", func(t *testing.T) {
		postgrestest.Exec(t, client, "CREATE TABLE eu.users (id int PRIMARY KEY); CREATE TABLE notes (author int REFERENCES eu.users, reader int REFERENCES eu.users)", "SET ROLE app")
		found, err := catalog.Crossing(ctx(t), own, "eu")
		if n := query[int](t, client, "SELECT count(*)::int FROM quorate.crossing"); err != nil || n != 2 || strings.Count(found, "foreign key") != 2 {
			t.Errorf("an ordinary role finds %d keys, and the refusal has %q, %v", n, found, err)
		}
		postgrestest.Exec(t, client, "RESET ROLE", "DROP TABLE notes")
	})

	postgrestest.Exec(t, client, alike, "INSERT INTO orders VALUES ('jp', 1)")
	if err := gate(eu).Close(ctx(t), own, 1, 1, 0); err != nil {
		t.Fatal(err)
	}
	place(t, own, apart(eu))
	openGate(t, own, apart(eu), 1, 0)
	t.Run("no schema change makes the key cross", func(t *testing.T) {
		refused(t, client, "0A000", "DROP TABLE items_jp")
		refused(t, client, "0A000", "ALTER TABLE items DETACH PARTITION items_jp")
		e := refused(t, client, "0A000", "CREATE TABLE notes (region text, a int, b int, FOREIGN KEY (region, a) REFERENCES eu.orders, FOREIGN KEY (region, b) REFERENCES eu.orders)")
		if strings.Count(e.Detail, "foreign key") != 2 {
			t.Errorf("the refusal has %q", e.Detail)
		}
	})
	t.Run("the shard's leader enforces it", func(t *testing.T) {
		refused(t, client, "0A000", "UPDATE orders SET region = 'fr' WHERE region = 'jp'")
		if err := catalog.CloseFence(ctx(t), own, "main", 2, 1, 0, eu.Number); err != nil {
			t.Fatal(err)
		}
		client := postgrestest.Connect(t, s, "postgres")
		postgrestest.Exec(t, client, "INSERT INTO orders VALUES ('fr', 1); INSERT INTO items VALUES (1, '', 'fr')", "UPDATE orders SET id = 2 WHERE region = 'fr'")
		refused(t, client, "23503", "INSERT INTO items VALUES (1, '', 'fr')")
		postgrestest.Exec(t, client, "DELETE FROM orders WHERE region = 'fr'")
		if n := query[int](t, client, "SELECT count(*)::int FROM items"); n != 0 {
			t.Errorf("%d items are left of a deleted order", n)
		}
	})
}

func TestUnloggedSequenceBesideShards(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	client := postgrestest.Connect(t, s, "postgres")
	open(t, own, 1)
	postgrestest.Exec(t, client, "CREATE SCHEMA eu")
	place(t, own, eu)
	openGate(t, own, eu, 1, 0)
	for _, name := range []string{"tickets", "eu.tickets"} {
		postgrestest.Exec(t, client, "CREATE UNLOGGED SEQUENCE "+name)
		if found, err := catalog.Crossing(ctx(t), own, "eu"); err != nil || !strings.HasSuffix(found, "ALTER SEQUENCE "+name+" SET LOGGED") {
			t.Errorf("%s: %q, %v", name, found, err)
		}
		postgrestest.Exec(t, client, "ALTER SEQUENCE "+name+" SET LOGGED")
	}
	place(t, own, apart(eu))
	postgrestest.Exec(t, client, "CREATE UNLOGGED TABLE cache (a serial, b int GENERATED ALWAYS AS IDENTITY)", "CREATE TEMP SEQUENCE mine")
	for _, sql := range []string{"CREATE UNLOGGED SEQUENCE more", "ALTER SEQUENCE tickets SET UNLOGGED", "ALTER SEQUENCE cache_a_seq OWNED BY NONE"} {
		refused(t, client, "0A000", sql)
	}
	if found, err := catalog.Crossing(ctx(t), own, "eu"); err != nil || found != "" {
		t.Errorf("%q, %v", found, err)
	}
}
