package values

import (
	"fmt"
	"slices"
	"strings"
)

// objects are what each try begins with, beside its tables.
const objects = `CREATE TEXT SEARCH CONFIGURATION words (COPY = english);
CREATE FUNCTION own(text) RETURNS text IMMUTABLE RETURN lower($1);
CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN IF TG_ARGV[0] = 'edit' THEN NEW.v := left(NEW.v, 60) || ' touched'; END IF; RETURN NEW; END $$;
CREATE TYPE pair AS (a int); CREATE DOMAIN cents AS numeric(12,2); CREATE DOMAIN remark AS int;
CREATE TABLE counter AS SELECT 0 AS last;
CREATE FUNCTION next_number() RETURNS int LANGUAGE sql AS 'UPDATE counter SET last = last + 1 RETURNING last';
CREATE FUNCTION next_code() RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN next_number(); END';
CREATE FUNCTION same_code() RETURNS text LANGUAGE plpgsql STABLE AS 'BEGIN RETURN next_number(); END'`

// createTable returns the statements that make a table, with its partitions, children and triggers.
func (g *generator) createTable() []string {
	t := &table{Name: g.name("t")}
	parts := []string{"id " + g.fill("{int|bigint|bigint|bigint GENERATED ALWAYS AS IDENTITY}"), "v text", "n int DEFAULT 0"}
	if g.chance(5) {
		parts = append(parts, g.name("big")+" bigint GENERATED ALWAYS AS IDENTITY")
	}
	if parents := slices.DeleteFunc(slices.Clone(g.tables), func(t table) bool { return t.Key != "id" || t.Partition }); len(parents) > 0 && !g.chance(3) {
		parts = append(parts, g.fillf("parent bigint REFERENCES $1 ON UPDATE CASCADE ON DELETE {CASCADE|SET NULL}", one(g, parents).Name))
	}
	shape := g.fill("{plain|plain|plain|parent|RANGE (id)|HASH (id)|LIST (place)|RANGE (place)}")
	partitioned, placed := strings.Contains(shape, "("), strings.Contains(shape, "place")
	simple := g.theme == staleValues && !g.chance(3) // One other expression would have each row reported.
	for range 1 + g.IntN(3) {
		parts = append(parts, g.column(t, !simple && g.chance(2), !partitioned))
	}
	if simple || g.favours(staleValues) {
		parts = append(parts, g.simpleColumns()...)
	}
	switch {
	case placed:
		k := kindNamed(g.fill("{at|big|words}"))
		parts = append(parts, g.fillf("place $1 DEFAULT $2", k.sqlType, g.value(k, "'place'")))
	case !g.chance(4):
		parts = append(parts, "PRIMARY KEY (id)")
	}
	all := []string{fmt.Sprintf("CREATE TABLE %s (%s)", t.Name, strings.Join(parts, ", "))}
	if partitioned {
		all[0] += " PARTITION BY " + shape
	}
	bounds := map[string][]string{
		"RANGE (id)":    {"FOR VALUES FROM (MINVALUE) TO (30)", "DEFAULT"},
		"HASH (id)":     {"FOR VALUES WITH (MODULUS 2, REMAINDER 0)", "FOR VALUES WITH (MODULUS 2, REMAINDER 1)"},
		"LIST (place)":  {"DEFAULT"},
		"RANGE (place)": {"DEFAULT"},
	}
	for _, bound := range bounds[shape] {
		all = append(all, g.fillf("CREATE TABLE $1 PARTITION OF $2 $3", g.name(t.Name+"_"), t.Name, bound))
	}
	if shape == "parent" {
		all = append(all, g.fillf("CREATE TABLE $1 ({|PRIMARY KEY (id)}) INHERITS ($2)", g.name(t.Name+"_"), t.Name))
	}
	if g.chance(4) {
		all = append(all, g.trigger(t))
	}
	return all
}

// column returns the definition of a new column, and adds it to the table.
func (g *generator) column(t *table, generated, mayBeUnique bool) string {
	k := g.kind()
	c := column{Name: g.name(k.name), Type: k.sqlType, Generated: generated}
	t.Columns = append(t.Columns, c)
	switch {
	case c.Generated && mayBeUnique && g.chance(6):
		return g.fillf("$1 text GENERATED ALWAYS AS ($2) STORED UNIQUE{| NOT NULL}", c.Name, g.immutable(kindNamed("hex"), "id::text"))
	case c.Generated && g.chance(8):
		return g.fillf("$1 {text GENERATED ALWAYS AS ({own(v)|v ¦¦ '!'})|bigint GENERATED ALWAYS AS (n * 2 + id)|timestamptz GENERATED ALWAYS AS ('now')} STORED", c.Name)
	case c.Generated:
		return g.fillf("$1 $2 GENERATED ALWAYS AS ($3) STORED{||| NOT NULL}", c.Name, c.Type, g.immutable(k, g.input()))
	case g.chance(8) || k.lies && g.chance(2):
		return c.Name + " " + c.Type
	}
	return g.fillf("$1 $2 {||NOT NULL }DEFAULT ($3)", c.Name, c.Type, g.value(k, "'added hotels'"))
}

func (g *generator) trigger(t *table) string {
	return g.fillf("CREATE TRIGGER $1 BEFORE {UPDATE|INSERT OR UPDATE} ON $2 FOR EACH ROW EXECUTE FUNCTION touch({|edit}){||; ALTER TABLE $2 ENABLE ALWAYS TRIGGER $1}", g.name("touch"), t.Name)
}

// schemaChange returns one statement.
func (g *generator) schemaChange() string {
	t := g.table()
	switch {
	case g.favours(staleValues):
		return g.outdate(t)
	case g.favours(unvalidated):
		return g.besideViolation()
	case g.favours(sideEffects):
		return g.besideKey(t)
	}
	switch g.IntN(20) {
	case 0, 1:
		return g.fill("ALTER TEXT SEARCH CONFIGURATION words ALTER MAPPING FOR asciiword WITH {simple|simple|english_stem|german_stem}")
	case 2:
		return g.fillf("CREATE INDEX ON $1 ($2{||, id})", t.Name, one(g, t.Columns).Name)
	case 3, 4:
		if at := slices.IndexFunc(g.tables, func(t table) bool { return strings.Contains(t.PartitionBy, "place") }); at >= 0 {
			return g.partition(&g.tables[at])
		}
	case 5:
		k := g.kind()
		return g.fillf("{CREATE TABLE $1 AS SELECT id, $3 AS x FROM $2|CREATE MATERIALIZED VIEW $1 AS SELECT id, $3 AS x FROM $2|CREATE VIEW $1 AS SELECT "+timeWords+"::timestamptz AS x|"+
			"CREATE TABLE t$1 (LIKE $2 INCLUDING ALL)}", g.name("copy"), t.Name, g.value(k, "v"))
	case 6:
		if !*honest && g.chance(2) {
			return g.fillf("CREATE OR REPLACE FUNCTION own(text) RETURNS text IMMUTABLE RETURN $1", g.immutable(kinds[0], "$1"))
		}
		return one(g, []string{g.trigger(t), g.fillf("ALTER TABLE $1 SET UNLOGGED; UPDATE $1 SET n = n + 1; ALTER TABLE $1 SET LOGGED", t.Name), g.fillf("CLUSTER $1 USING $1_pkey", t.Name)})
	}
	return g.alterTable(t)
}

// partition adds one whose bound is an expression.
func (g *generator) partition(t *table) string {
	k := t.Columns[slices.IndexFunc(t.Columns, func(c column) bool { return c.Name == "place" })].kind()
	bound := "IN ($3)"
	if strings.HasPrefix(t.PartitionBy, "RANGE") {
		bound = "{FROM ($3) TO (MAXVALUE)|FROM (MINVALUE) TO ($3)}"
	}
	return g.fillf("{|TRUNCATE $2 CASCADE; }{CREATE TABLE $1 PARTITION OF $2|CREATE TABLE $1 (LIKE $2 INCLUDING GENERATED); ALTER TABLE $2 ATTACH PARTITION $1} FOR VALUES "+bound,
		g.name(t.Name+"_"), t.Name, g.value(k, "'place'"))
}

// alterTable has up to four subcommands. Most of those after a new column are about that column.
func (g *generator) alterTable(t *table) string {
	var all []string
	var added *column
	for range 1 + g.IntN(5) {
		further := t.further()
		switch {
		case added != nil && !g.chance(3):
			all = append(all, g.constrain(t, *added))
		case len(further) == 0 || added == nil && len(further) < 7 && g.chance(2):
			all = append(all, "ADD "+g.column(t, g.chance(4), t.PartitionBy == ""))
			added = new(t.Columns[len(t.Columns)-1])
		case g.chance(5):
			numbered := "{bigserial|bigint GENERATED ALWAYS AS IDENTITY}"
			if t.PartitionBy != "" && g.oldest < 17 { // Only a newer leader would accept the identity.
				numbered = "bigserial"
			}
			all = append(all, g.fillf("{ALTER id TYPE {bigint|numeric}|ALTER n TYPE {bigint|numeric|int}|ALTER v TYPE {text|varchar}|REPLICA IDENTITY FULL|"+
				"ADD $1 "+numbered+"|ADD CHECK (id > 0 OR "+timeWords+"::timestamptz IS NULL)}", g.name("big")))
		default:
			c := one(g, further)
			if added != nil && c.Name == added.Name {
				continue
			}
			t.Columns = slices.DeleteFunc(t.Columns, func(other column) bool { return other.Name == c.Name }) // A second change of it would mostly fail.
			all = append(all, g.change(t, c))
		}
	}
	return fmt.Sprintf("ALTER TABLE %s %s", t.Name, strings.Join(all, ", "))
}

// constrain returns a subcommand that keeps a column's values.
func (g *generator) constrain(t *table, c column) string {
	switch n := g.IntN(6); {
	case n < 2 && !c.Generated && !c.Identity:
		return g.fillf("ALTER $1 SET DEFAULT {NULL|$2|$3}", c.Name, g.apply(c.kind().from, "''"), g.value(c.kind(), "'again'"))
	case n == 2 && t.KeyName != "":
		defer func() { t.KeyName = "" }()
		return g.fillf("DROP CONSTRAINT $1{||, ADD PRIMARY KEY (id, $2)|, ADD PRIMARY KEY (id, $2)}", t.KeyName, c.Name)
	case n <= 3 && t.KeyName == "":
		return g.fillf("ADD PRIMARY KEY (id, $1)", c.Name)
	case n == 4:
		return g.fillf("ALTER $1 SET NOT NULL", c.Name)
	}
	return g.fillf("ADD UNIQUE ({id, $1|$1, id})", c.Name)
}

// change returns a subcommand for a column that has values already.
func (g *generator) change(t *table, c column) string {
	switch n := g.IntN(8); {
	case n == 0:
		return "DROP " + c.Name
	case n == 1:
		return g.constrain(t, c)
	case c.Generated && n == 2:
		return g.fillf("ALTER $1 DROP EXPRESSION", c.Name)
	case c.Generated && n < 6 && g.oldest >= 17:
		return g.fillf("ALTER $1 SET EXPRESSION AS ($2)", c.Name, g.immutable(c.kind(), g.input()))
	case c.Generated || c.Identity:
		return g.fillf("ALTER $1 TYPE {$2|$3}", c.Name, c.Type, g.castOf(c).sqlType)
	case n < 6:
		return g.fillf("ALTER $1 DROP DEFAULT, ALTER $1 TYPE $2{| USING $1::$2| USING $1::$2| USING $1::text::$2}", c.Name, g.castOf(c).sqlType)
	}
	to := g.kind()
	return g.fillf("ALTER $1 DROP DEFAULT, ALTER $1 TYPE $2 USING $3", c.Name, to.sqlType, g.value(to, g.fillf("{$1::text|v}", c.Name)))
}

// castOf returns a kind to which a column can be cast.
func (g *generator) castOf(c column) kind {
	if to := kindNamed(one(g, c.kind().casts)); !to.lies || !*honest {
		return to
	}
	return c.kind()
}

// truncate names some tables in any order. Mostly these are all that refer to each other.
func (g *generator) truncate() string {
	var names []string
	for _, t := range g.tables {
		if t.Partition && g.chance(8) || !t.Partition && !g.chance(5) {
			names = append(names, t.Name)
		}
	}
	if len(names) == 0 {
		names = []string{g.table().Name}
	}
	g.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	return g.fillf("TRUNCATE $1{||| RESTART IDENTITY| CASCADE}", strings.Join(names, ", "))
}
