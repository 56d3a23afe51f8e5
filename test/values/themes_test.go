package values

import (
	"fmt"
	"slices"
	"strings"
)

// A theme is a kind of statement that a try draws more often. A fault that needs three rare statements on one table would hardly show otherwise.
type theme uint64

const (
	_           theme = iota // none
	staleValues              // simple generated columns, changes that outdate their values, and updates that change no input
	unvalidated              // constraints that are not valid, and rows that violate them
	sideEffects              // expressions that write

	themes = 4
)

// favours is true in half of the draws of a try with that theme, and rarely in others.
func (g *generator) favours(t theme) bool { return g.theme == t && g.chance(2) || g.chance(30) }

// writers give a text, and count their calls in a table.
const writers = "{next_number()::text|next_number()::text|next_code()|next_code()|same_code()}"

// simpleColumns returns generated columns that every server computes alike, with the inputs that they need. Their types lose digits.
func (g *generator) simpleColumns() (all []string) {
	for range 1 + g.IntN(2) {
		all = append(all, g.fillf("$1 {numeric(12,2)|numeric(12,1)|bigint|real|cents} GENERATED ALWAYS AS ({n * 1.2345 + 0.0625|(n + 1) * 0.3337|id * 1.0625 + n}) STORED", g.name("simple")))
	}
	if g.chance(3) {
		all = append(all, "duo pair DEFAULT '(1)'", g.name("whole")+" boolean GENERATED ALWAYS AS (duo IS NOT NULL) STORED")
	}
	return all
}

// outdate returns a change after which a generated column would get another value, although no row is computed again.
func (g *generator) outdate(t *table) string {
	generated := slices.DeleteFunc(t.further(), func(c column) bool { return !c.Generated || !strings.HasPrefix(c.Name, "simple") })
	if len(generated) == 0 || g.chance(5) {
		return g.fillf("{ALTER TYPE pair ADD ATTRIBUTE $1 int|ALTER TYPE pair ADD ATTRIBUTE $1 int|ALTER TYPE pair DROP ATTRIBUTE a|"+
			"ALTER DOMAIN cents ADD CHECK (VALUE > -1) NOT VALID|ALTER TABLE $2 ADD $3}", g.name("part"), t.Name, g.simpleColumns()[0])
	}
	c := one(g, generated)
	if g.chance(6) {
		return g.fillf("ALTER TABLE $1 RENAME $2 TO $3", t.Name, c.Name, g.name("simple"))
	}
	return g.fillf("ALTER TABLE $1 ALTER $2 TYPE {numeric(14,4)|numeric(14,4)|numeric|double precision|numeric(14,3)|cents}", t.Name, c.Name)
}

// unchanged returns assignments that leave all their columns as they are, as a program makes that saves a whole object.
func (g *generator) unchanged(t *table) string {
	all := []string{"n = t.n"}
	for _, c := range t.Columns {
		if c.Name != "n" && !c.Generated && !c.Identity && g.chance(2) {
			all = append(all, g.fillf("$1 = t.$1", c.Name))
		}
	}
	return strings.Join(all[g.IntN(min(2, len(all))):], ", ")
}

// besideViolation changes the table that violation has changed, mostly by a new column.
func (g *generator) besideViolation() string {
	if g.chance(4) {
		return g.violation()
	}
	t := new(g.tables[0])
	t.Columns = slices.Clone(t.Columns)
	return g.fillf("ALTER TABLE $1 ADD $2", t.Name, g.column(t, g.chance(2), false))
}

// violation gives the first table a column, a row, and a constraint that this row violates. Most writes pass over the row, because of its id.
func (g *generator) violation() string {
	constraint := "{ALTER TABLE $1 ADD CHECK ($2 IS NOT NULL)|ALTER DOMAIN remark ADD CHECK (VALUE IS NOT NULL)}"
	if g.oldest >= 18 && !g.chance(4) {
		constraint = "ALTER TABLE $1 ADD NOT NULL $2"
	}
	return g.fillf("ALTER TABLE $1 ADD $2 {int|int|remark} DEFAULT 1; INSERT INTO $1 (id, v, $2) OVERRIDING SYSTEM VALUE VALUES ($3, 'old', NULL); "+constraint+" NOT VALID",
		g.tables[0].Name, g.name("small"), fmt.Sprint(1000*(g.names+50)+500))
}

// besideKey changes the type of a key, mostly of one that another table refers to, in one command or transaction with other changes.
func (g *generator) besideKey(t *table) string {
	for _, referrer := range g.tables {
		if at := slices.IndexFunc(g.tables, func(t table) bool { return t.Name == referrer.Parent && !t.Partition }); at >= 0 {
			t = new(g.tables[at])
			t.Columns = slices.Clone(t.Columns)
		}
	}
	others := "ADD " + g.column(t, false, false)
	if g.chance(3) {
		others = strings.TrimPrefix(g.alterTable(t), "ALTER TABLE "+t.Name)
	}
	return g.fillf("ALTER TABLE $1 ALTER id TYPE bigint{,|; ALTER TABLE $1} $2", t.Name, others)
}
