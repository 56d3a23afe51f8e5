package walsend

import (
	"iter"
	"slices"

	"quorate/replication/entry"
)

// actions has an element for each of entry.Insert, Update, Delete and Truncate.
type actions[T any] [entry.Truncate + 1]T

func (p *publication) actions() actions[bool] {
	return actions[bool]{entry.Insert: p.Insert, entry.Update: p.Update, entry.Delete: p.Delete, entry.Truncate: p.Truncate}
}

// selection is what a set of publications sends of one table, by the rules of pgoutput.
type selection struct {
	lineage []*table // the table and its ancestors
	target  *table   // under whose name its changes are sent; nil if none are
	sends   actions[bool]
	filters actions[[]*member] // a row must pass one of them; nil: every row passes
	columns []string           // nil: all
}

// selection decides what the named publications send of a table. columns are those that it has.
func (f *Facts) selection(publications []string, name tableName, columns []string) (selection, error) {
	s := selection{lineage: f.lineage(name)}
	// Actions add up over all publications. But only those that publish through the highest
	// ancestor say which rows and columns are sent.
	var deciding []*publication
	highest := 0
	for _, publication := range publications {
		p := f.publications[publication]
		if p == nil && (f.gone[publication] || f.gone[""]) {
			return s, errorf(codeUndefinedObject, "publication %q does not exist", publication).
				hint("It was dropped or renamed before this change. Copy the tables again, or skip the changes up to its return with pg_replication_slot_advance.")
		}
		if p == nil { // it has yet to be created
			continue
		}
		if err := p.understood(slices.Values(s.lineage)); err != nil {
			return s, err
		}
		level, published := p.level(s.lineage)
		if !published {
			continue
		}
		if p.Generated && len(s.lineage[0].Generated) > 0 {
			return s, notServed("publish_generated_columns, which publication %q has", p.Name)
		}
		for op, sends := range p.actions() {
			s.sends[op] = s.sends[op] || sends
		}
		if level > highest {
			deciding, highest = nil, level
		}
		if level == highest {
			deciding = append(deciding, p)
		}
	}
	if deciding == nil {
		return s, nil
	}
	s.target = s.lineage[highest]
	s.filters = rowFilters(deciding, s.target)
	var err error
	s.columns, err = columnList(deciding, s.target, columns)
	return s, err
}

// understood refuses a publication whose definition, as far as it concerns some tables, has a part that this package does not
// know. To ignore that part could send rows that the publication holds back.
func (p *publication) understood(tables iter.Seq[*table]) error {
	if len(p.Unknown) > 0 {
		return notServed("the option %s, which publication %q has", p.Unknown[0], p.Name)
	}
	for t := range tables {
		switch m := t.member(p.Name); {
		case m == nil:
		case p.AllTables: // PostgreSQL 19 lists the exceptions where it lists the tables of other publications
			return notServed("FOR ALL TABLES EXCEPT, and publication %q excludes table %s", p.Name, t.tableName)
		case len(m.Unknown) > 0:
			return notServed("the option %s, which publication %q has for table %s", m.Unknown[0], p.Name, t.tableName)
		}
	}
	return nil
}

// level reports whether p publishes a table, and as which element of its lineage.
func (p *publication) level(lineage []*table) (level int, published bool) {
	for i, t := range slices.Backward(lineage) {
		if !p.includesAllOf(t.Schema) && t.member(p.Name) == nil {
			continue
		}
		if p.ViaRoot {
			return i, true
		}
		return 0, lineage[0].Partitioned == nil
	}
	return 0, false
}

func (p *publication) includesAllOf(schema string) bool {
	return p.AllTables || slices.Contains(p.Schemas, schema)
}

func rowFilters(publications []*publication, t *table) actions[[]*member] {
	var filters actions[[]*member]
	var unfiltered actions[bool]
	for _, p := range publications {
		m := t.member(p.Name)
		for op, sends := range p.actions() {
			switch {
			case !sends || unfiltered[op] || entry.Op(op) == entry.Truncate:
			case m == nil || m.Filter == "" || p.includesAllOf(t.Schema):
				filters[op], unfiltered[op] = nil, true
			default:
				filters[op] = append(filters[op], m)
			}
		}
	}
	return filters
}

// columnList returns the list on which the publications agree.
func columnList(publications []*publication, t *table, all []string) ([]string, error) {
	var agreed []string
	for i, p := range publications {
		var list []string
		if m := t.member(p.Name); m != nil {
			list = m.Columns
		}
		if at := slices.IndexFunc(list, func(c string) bool { return slices.Contains(t.Generated, c) }); at >= 0 {
			return nil, notServed("generated columns, and publication %q lists column %q of table %s", p.Name, list[at], t.tableName)
		}
		if len(list) == len(all) {
			list = nil
		}
		if i > 0 && !slices.Equal(list, agreed) {
			return nil, errorf(codeNotSupported, "cannot use different column lists for table %s in different publications", t.tableName)
		}
		agreed = list
	}
	return agreed, nil
}
