package extensions

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
)

// table has a column for each type and operator class of an extension.
type table struct {
	name    string
	keyed   bool
	columns []column
	indexes []string // their statements after the table's name
}

type column struct{ name, declaration, value string }

// create creates an extension after those that it requires.
func (r *round) create(name string) {
	if slices.Contains(r.created, name) {
		return
	}
	const described = "FROM pg_available_extension_versions v JOIN pg_available_extensions e USING (name) WHERE name = $1"
	for _, required := range list[string](r, "SELECT unnest(requires)::text "+described+" AND version = default_version", name) {
		r.create(required)
	}
	r.created = append(r.created, name)
	quoted := pgx.Identifier{name}.Sanitize()
	sql := "CREATE EXTENSION " + quoted
	if free := list[bool](r, "SELECT schema IS NULL "+described+" AND version = default_version", name); free[0] {
		if strings.HasPrefix(name, "postgis") { // These must share their schema.
			sql += " SCHEMA " + r.spatialSchema
		} else {
			sql += " SCHEMA " + pick(r, schemas)
		}
	}
	older := list[string](r, "SELECT version "+described+` AND version <> default_version AND version ~ '^1\.\d+$' AND name <> ALL ($2) ORDER BY 1`, name, thirdParty)
	if len(older) == 0 || r.random.IntN(2) == 0 {
		r.must(sql)
		return
	}
	r.must(sql+" VERSION '"+pick(r, older)+"'", "ALTER EXTENSION "+quoted+" UPDATE")
}

// members joins the rows of a catalog, called o, that belong to the extension $1.
const members = " o JOIN pg_depend d ON (d.classid, d.objid, d.deptype) = (o.tableoid, o.oid, 'e') JOIN pg_extension e ON e.oid = d.refobjid AND e.extname = $1 "

// use makes the tables for an extension's types and operator classes, one with a key and one without.
func (r *round) use(extension string) {
	own := recipes[extension]
	for _, name := range list[string](r, "SELECT relname::text FROM pg_extension, pg_class c WHERE extname = $1 AND c.oid = ANY (extconfig) AND relkind = 'r'", extension) {
		if !strings.Contains(strings.Join(slices.Concat(own.once, own.each), " "), name) {
			r.t.Errorf("no recipe writes to the configuration table %s of %s", name, extension)
		}
	}
	r.must(own.once...)
	types := list[uint32](r, "SELECT o.oid FROM pg_type"+members+`WHERE (typcategory <> 'A' OR typtype = 'd') AND typname !~ $2
		AND NOT EXISTS (SELECT FROM pg_class WHERE oid = typrelid AND relkind <> 'c') ORDER BY typname`, extension, keyOnly.String())
	classes := list[[]string](r, `SELECT ARRAY[amname::text, opcname, (CASE opcintype WHEN 'anyenum'::regtype THEN 'mood'::regtype::oid ELSE opcintype END)::text]
		FROM pg_opclass`+members+"JOIN pg_am a ON a.oid = opcmethod ORDER BY amname, opcname", extension)
	if len(types)+len(classes) == 0 {
		return
	}
	keyed := &table{name: "of_" + extension, keyed: true}
	r.must("CREATE TABLE " + keyed.name + " (id int PRIMARY KEY)")
	for _, oid := range types {
		all := r.columnsOf(oid)
		if len(all) == 0 {
			r.t.Fatalf("type %s of %s has no sample", list[string](r, "SELECT $1::oid::regtype::text", oid)[0], extension)
		}
		for _, c := range append(all, arrayOf(pick(r, all))) {
			r.add(keyed, c)
		}
	}
	for _, class := range classes {
		oid, _ := strconv.ParseUint(class[2], 10, 32)
		all := r.columnsOf(uint32(oid))
		if len(all) == 0 {
			r.t.Fatalf("the type of operator class %s has no sample", class[1])
		}
		r.add(keyed, all[0])
		keyed.indexes = append(keyed.indexes, r.index(class[0], class[1], keyed.columns[len(keyed.columns)-1].name))
	}
	unkeyed := &table{name: keyed.name + "_unkeyed", columns: keyed.columns}
	r.must("CREATE TABLE " + unkeyed.name + " (LIKE " + keyed.name + ")")
	r.tables = append(r.tables, keyed, unkeyed)
	r.must(r.insert(unkeyed))
	first := r.random.IntN(len(keyed.indexes) + 1) // These get their entries row by row, and the others from a build.
	for i, index := range keyed.indexes {
		if i == first {
			r.must(r.insert(keyed))
		}
		r.must("CREATE INDEX ON " + keyed.name + " " + index)
	}
	r.must(r.insert(keyed))
}

// add gives a table a column, unless that is refused.
func (r *round) add(t *table, c column) {
	c.name = fmt.Sprint("c", len(t.columns))
	if r.try("ALTER TABLE " + t.name + " ADD " + c.name + " " + c.declaration) {
		t.columns = append(t.columns, c)
	}
}

// columnsOf returns the ways to fill a column of a type. Arrays and composite types are made of the samples of their parts.
func (r *round) columnsOf(oid uint32) (all []column) {
	names := list[[]string](r, "SELECT ARRAY[typname::text, format('%s.%I', typnamespace::regnamespace, typname)] FROM pg_type WHERE oid = $1", oid)[0]
	for _, s := range samples[names[0]] {
		all = append(all, column{declaration: names[1] + s.modifier, value: "(" + s.value + ")::" + names[1] + s.modifier})
	}
	if len(all) > 0 {
		return all
	}
	for _, element := range list[uint32](r, "SELECT typelem FROM pg_type WHERE oid = $1 AND typcategory = 'A' AND typelem <> 0", oid) {
		for _, c := range r.columnsOf(element) {
			all = append(all, arrayOf(c))
		}
	}
	var fields []string
	for _, field := range list[uint32](r, "SELECT atttypid FROM pg_type y JOIN pg_attribute ON attrelid = typrelid WHERE y.oid = $1 AND NOT attisdropped ORDER BY attnum", oid) {
		fields = append(fields, append(r.columnsOf(field), column{value: "NULL"})[0].value)
	}
	if len(fields) > 0 {
		all = append(all, column{declaration: names[1], value: "ROW(" + strings.Join(fields, ", ") + ")::" + names[1]})
	}
	return all
}

func arrayOf(c column) column {
	return column{declaration: c.declaration + "[]", value: "ARRAY[" + c.value + "]"}
}

func (r *round) index(method, class, column string) string {
	sql := "USING " + method + " (" + column + " " + class
	if r.random.IntN(4) == 0 {
		return sql + ")"
	}
	if options := classOptions[class]; options != "" {
		sql += " (" + options + ")"
	}
	if methodOptions[method] == "" {
		r.t.Fatalf("index method %s has no options", method)
	}
	return sql + ") WITH (" + methodOptions[method] + ")"
}

// numbersApart is the distance between two results of next, and so the most rows of one insert.
const numbersApart = 50

// next returns a number that no statement has had.
func (r *round) next() int {
	r.number += numbersApart
	return r.number
}

func (t *table) lists() (names, values string) {
	for _, c := range t.columns {
		names, values = names+", "+c.name, values+", "+c.value
	}
	return names[2:], values[2:]
}

func (r *round) insert(t *table) string {
	names, values := t.lists()
	from := r.next()
	return fmt.Sprintf("INSERT INTO %s (id, %s) SELECT n, %s FROM generate_series(%d, %d) n", t.name, names, values, from, from+4+r.random.IntN(numbersApart-5))
}

func (r *round) update(t *table) string {
	names, values := t.lists()
	return fmt.Sprintf("UPDATE %s SET (%s) = (SELECT %s FROM (SELECT id::int + %d) own (n)) WHERE id %% 3 = %d", t.name, names, values, 1+r.random.IntN(99), r.random.IntN(3))
}

func (r *round) delete(t *table) string {
	return fmt.Sprintf("DELETE FROM %s WHERE id %% 5 = %d", t.name, r.random.IntN(5))
}

// schemaChange draws commands that store, convert or index the values of a table.
func (r *round) schemaChange(t *table) []string {
	c, n := pick(r, t.columns), r.next()
	constant := list[string](r, fmt.Sprintf("SELECT format('%%L', %s) FROM (SELECT %d) own (n)", c.value, n))[0]
	choices := [][]string{
		{fmt.Sprintf("ALTER TABLE %s ALTER id TYPE bigint USING id + 0", t.name)},
		{fmt.Sprintf("ALTER TABLE %s ADD added_%d %s DEFAULT %s", t.name, n, c.declaration, constant)},
		{fmt.Sprintf("ALTER TABLE %s ALTER %s TYPE %s USING %[2]s::text::%[3]s", t.name, c.name, c.declaration)},
		// A view of the table itself would forbid changes of its types.
		{fmt.Sprintf("CREATE TABLE copy_%d AS TABLE %s", n, t.name), fmt.Sprintf("CREATE MATERIALIZED VIEW view_%d AS TABLE copy_%[1]d", n), fmt.Sprint("REFRESH MATERIALIZED VIEW view_", n)},
		{"TRUNCATE " + t.name, r.insert(t)},
	}
	if len(t.indexes) > 0 {
		choices = append(choices, []string{"CREATE INDEX CONCURRENTLY ON " + t.name + " " + pick(r, t.indexes)})
	}
	return pick(r, choices)
}

// numbered puts a new number into the statements of a recipe.
func (r *round) numbered(statements []string) (out []string) {
	n := strconv.Itoa(r.next() / numbersApart)
	for _, sql := range statements {
		out = append(out, strings.ReplaceAll(sql, "$n", n))
	}
	return out
}

// work changes the rows of every table, and the definitions of some.
func (r *round) work() {
	for _, extension := range r.created {
		r.must(r.numbered(recipes[extension].each)...)
	}
	for _, t := range r.tables {
		steps := [][]string{{r.insert(t)}, {r.update(t)}, {r.delete(t)}}
		if r.random.IntN(2) == 0 {
			steps = append(steps, r.schemaChange(t))
		}
		r.random.Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
		r.must(slices.Concat(steps...)...)
	}
}

// lostWork returns a transaction that a repair must undo.
func (r *round) lostWork() string {
	var all []string
	for _, t := range r.tables {
		if t.keyed {
			all = append(all, r.update(t), r.delete(t), r.insert(t))
		}
	}
	for _, extension := range r.created {
		all = append(all, r.numbered(recipes[extension].lost)...)
	}
	return strings.Join(all, "; ")
}

func pick[T any](r *round, among []T) T { return among[r.random.IntN(len(among))] }
