package values

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"

	"quorate/test/spelling"
)

// table is what the leader's catalog says of one.
type table struct {
	Name        string
	Partition   bool
	PartitionBy string   // as pg_get_partkeydef prints it; empty if the table is not partitioned
	Key         string   // the columns of the primary key, with commas
	KeyName     string   // of that constraint
	Parent      string   // the table that the column parent refers to
	Columns     []column // begin with id, v and n
}

type column struct {
	Name, Type          string
	Generated, Identity bool
}

const tablesSQL = `
	SELECT c.relname, c.relispartition, coalesce(pg_get_partkeydef(c.oid), ''),
	       coalesce((SELECT string_agg(a.attname, ', ' ORDER BY a.attnum) FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum = ANY (k.conkey)), ''), coalesce(k.conname, ''),
	       coalesce((SELECT min(f.confrelid::regclass::text) FROM pg_constraint f WHERE f.conrelid = c.oid AND f.contype = 'f'), ''),
	       (SELECT json_agg(json_build_object('Name', a.attname, 'Type', regexp_replace(format_type(a.atttypid, a.atttypmod), '^(mood|feeling|stamp|whim|token|nested|vouched)', 'lies.\1'),
	                                          'Generated', a.attgenerated <> '', 'Identity', a.attidentity <> '') ORDER BY a.attnum)
	          FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped)
	  FROM pg_class c LEFT JOIN pg_constraint k ON k.conrelid = c.oid AND k.contype = 'p'
	 WHERE c.relnamespace = current_schema()::regnamespace AND c.relkind IN ('r', 'p') AND c.relname LIKE 't%' ORDER BY c.relname COLLATE "C"`

// further returns the columns whose kinds are drawn.
func (t *table) further() []column {
	return slices.DeleteFunc(slices.Clone(t.Columns), func(c column) bool {
		return slices.Contains([]string{"id", "v", "n", "parent", "place", "duo"}, c.Name)
	})
}

func kindNamed(name string) kind {
	return kinds[slices.IndexFunc(kinds, func(k kind) bool { return k.name == name })]
}

// kind goes by the column's type, and among the kinds of one type by its name.
func (c column) kind() kind {
	found := kinds[0]
	for _, k := range slices.Backward(kinds) {
		if k.sqlType == c.Type {
			if found = k; strings.HasPrefix(c.Name, k.name) {
				break
			}
		}
	}
	return found
}

// generator draws the statements of one try.
type generator struct {
	*rand.Rand
	theme  theme
	style  spelling.Style
	oldest int // major version that must understand them
	tables []table
	names  int // counts the objects and columns
	ids    int // counts the rows
}

func one[T any](g *generator, all []T) T { return all[g.IntN(len(all))] }

// chance is true once in n times.
func (g *generator) chance(n int) bool { return g.IntN(n) == 0 }

var choice = regexp.MustCompile(`\{[^{}]*\}`)

// fill chooses one alternative of each {a|b}, the innermost first. A ¦ stands for a | of SQL.
func (g *generator) fill(pattern string) string {
	for choice.MatchString(pattern) {
		pattern = choice.ReplaceAllStringFunc(pattern, func(all string) string { return one(g, strings.Split(all[1:len(all)-1], "|")) })
	}
	return strings.ReplaceAll(pattern, "¦", "|")
}

// fillf is fill, after which $1, $2 and so on stand for the arguments.
func (g *generator) fillf(pattern string, args ...string) string {
	var pairs []string
	for i, arg := range args {
		pairs = append(pairs, fmt.Sprint("$", i+1), arg)
	}
	return strings.NewReplacer(pairs...).Replace(g.fill(pattern))
}

func (g *generator) apply(pattern, text string) string {
	return strings.ReplaceAll(g.fill(pattern), "§", text)
}

func (g *generator) name(prefix string) string {
	g.names++
	name := fmt.Sprint(prefix, g.names)
	return name + g.style.Suffix(name)
}

func (g *generator) kind() kind {
	if g.chance(2) {
		return kindNamed(one(g, common))
	}
	for {
		if k := one(g, kinds); !k.lies || !*honest {
			return k
		}
	}
}

// table returns a copy of one that is no partition.
func (g *generator) table() *table {
	t := one(g, slices.DeleteFunc(slices.Clone(g.tables), func(t table) bool { return t.Partition }))
	t.Columns = slices.Clone(t.Columns)
	return &t
}

// immutable returns an expression that PostgreSQL takes for immutable, and that makes a value of a text.
func (g *generator) immutable(k kind, text string) string {
	switch {
	case *honest || g.chance(4):
		return g.apply(k.from, text)
	case k.lying != "" && g.chance(2):
		return g.apply(k.lying, text)
	}
	return g.apply(k.from, g.apply(one(g, lies), text))
}

// value returns any expression that makes a value of a kind. It may read the text.
func (g *generator) value(k kind, text string) string {
	if g.favours(sideEffects) && !*honest {
		return g.apply(k.from, g.fill(writers))
	}
	if k.varying != "" && (g.chance(2) || *honest && g.chance(2)) {
		return g.fill(k.varying)
	}
	return g.immutable(k, text)
}

// input returns a text that a generated column can read.
func (g *generator) input() string {
	if g.theme == sideEffects { // The type of an input cannot change, and that of id is to.
		return "v"
	}
	return g.fill("{v|v|v|id::text|n::text|(v ¦¦ id::text)}")
}
