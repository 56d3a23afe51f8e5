package walsend

import (
	"bytes"
	"cmp"
	"compress/flate"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"
)

// factsBytesMax bounds decoded facts. A table takes about 100 bytes.
const factsBytesMax = 256 << 20

// Facts are what the catalogs say about publications and tables at one position of the log.
// While there is no publication, they have no tables. They never change.
type Facts struct {
	publications map[string]*publication
	tables       map[tableName]*table
	// gone has the names of the publications that were dropped or renamed since the replication slot began, and
	// are still missing. The empty name stands for any, once there were goneMax.
	gone map[string]bool
}

// goneMax bounds Facts.gone.
const goneMax = 1000

type tableName struct {
	Schema string `json:"schema"`
	Name   string `json:"name"`
}

func (n tableName) String() string { return fmt.Sprintf("%q.%q", n.Schema, n.Name) }

type publication struct {
	Name      string   `json:"name"`
	AllTables bool     `json:"all_tables,omitempty"`
	Schemas   []string `json:"schemas,omitempty"`
	Insert    bool     `json:"insert,omitempty"`
	Update    bool     `json:"update,omitempty"`
	Delete    bool     `json:"delete,omitempty"`
	Truncate  bool     `json:"truncate,omitempty"`
	ViaRoot   bool     `json:"via_root,omitempty"`
	Generated bool     `json:"generated,omitempty"` // publish_generated_columns of PostgreSQL 18
	Unknown   []string `json:"unknown,omitempty"`   // columns of its catalogs that are set, and that a newer PostgreSQL has added
}

type table struct {
	tableName
	Parent      *tableName `json:"parent,omitempty"`      // of a partition
	Partitioned *layout    `json:"partitioned,omitempty"` // entries describe only tables that hold rows
	Generated   []string   `json:"generated,omitempty"`   // columns; entries have them from PostgreSQL 18 on
	Unstored    []int      `json:"unstored,omitempty"`    // the numbers of dropped and generated columns, ascending
	Members     []member   `json:"members,omitempty"`
	Readers     []string   `json:"readers,omitempty"`      // roles with SELECT on the whole table; "" is PUBLIC
	SchemaUsers []string   `json:"schema_users,omitempty"` // roles with USAGE on the schema; nil: PUBLIC
	RowSecurity bool       `json:"row_security,omitempty"`
	Exempt      string     `json:"exempt,omitempty"` // the owner, unless row security is forced
}

// layout describes the rows of a partitioned table.
type layout struct {
	Identity string   `json:"identity"` // pg_class.relreplident
	Columns  []string `json:"columns,omitempty"`
	Key      []string `json:"key,omitempty"`
}

// member says that a publication lists a table by its name.
type member struct {
	Publication string        `json:"publication"`
	Columns     []string      `json:"columns,omitempty"` // nil: all
	Filter      string        `json:"filter,omitempty"`
	Inputs      []filterInput `json:"inputs,omitempty"`
	Unknown     []string      `json:"unknown,omitempty"` // as in publication
}

// filterInput is a column that a row filter reads.
type filterInput struct {
	Name      string `json:"name"`
	Collation string `json:"collation,omitempty"` // as SQL
}

// delta is the content of a message with entry.PublishedPrefix.
type delta struct {
	Reset        bool                            `json:"reset"` // all earlier facts are void
	Publications []revision[string, publication] `json:"publications,omitempty"`
	Tables       []revision[tableName, table]    `json:"tables,omitempty"`
	Altered      []tableName                     `json:"altered,omitempty"` // with Reset: tables that may have a new name
	Gone         []string                        `json:"gone,omitempty"`    // only Encode writes Facts.gone
}

// revision replaces the fact that had the name Was. One of the two is nil if the object was
// created or dropped.
type revision[Name, Fact any] struct {
	Was *Name `json:"was,omitempty"`
	Is  *Fact `json:"is,omitempty"`
}

func decodeDelta(content []byte) (*delta, error) {
	var d delta
	if err := json.Unmarshal(content, &d); err != nil {
		return nil, fmt.Errorf("decode the facts about publications: %w", err)
	}
	return &d, nil
}

func newFacts() *Facts {
	return &Facts{publications: make(map[string]*publication), tables: make(map[tableName]*table), gone: make(map[string]bool)}
}

// ReadFacts reads the facts from the catalogs, as the snapshot of conn shows them. The role
// must be a superuser.
func ReadFacts(ctx context.Context, conn *pgx.Conn) (*Facts, error) {
	var content []byte
	if err := conn.QueryRow(ctx, "SELECT quorate.all_facts()::text").Scan(&content); err != nil {
		return nil, fmt.Errorf("read the publications: %w", err)
	}
	return factsOf(content)
}

// DecodeFacts reverses Encode.
func DecodeFacts(encoded []byte) (*Facts, error) {
	content, err := io.ReadAll(io.LimitReader(flate.NewReader(bytes.NewReader(encoded)), factsBytesMax))
	if err != nil {
		return nil, fmt.Errorf("decompress the facts about publications: %w", err)
	}
	return factsOf(content)
}

func factsOf(content []byte) (*Facts, error) {
	d, err := decodeDelta(content)
	if err != nil {
		return nil, err
	}
	f := newFacts()
	f.apply(d)
	return f, nil
}

// Encode returns the facts as JSON, compressed with DEFLATE. Equal facts give equal bytes.
func (f *Facts) Encode() []byte {
	d := delta{Reset: true, Gone: slices.Sorted(maps.Keys(f.gone))}
	for _, name := range slices.Sorted(maps.Keys(f.publications)) {
		d.Publications = append(d.Publications, revision[string, publication]{Is: f.publications[name]})
	}
	byName := func(a, b tableName) int { return cmp.Or(cmp.Compare(a.Schema, b.Schema), cmp.Compare(a.Name, b.Name)) }
	for _, name := range slices.SortedFunc(maps.Keys(f.tables), byName) {
		d.Tables = append(d.Tables, revision[tableName, table]{Is: f.tables[name]})
	}
	var b bytes.Buffer
	w, _ := flate.NewWriter(&b, flate.DefaultCompression) // the level is valid
	if err := cmp.Or(json.NewEncoder(w).Encode(d), w.Close()); err != nil {
		panic(fmt.Sprintf("walsend: encode facts: %v", err))
	}
	return b.Bytes()
}

// clone returns facts to which deltas may be applied until they are handed out.
func (f *Facts) clone() *Facts {
	return &Facts{publications: maps.Clone(f.publications), tables: maps.Clone(f.tables), gone: maps.Clone(f.gone)}
}

func (f *Facts) apply(d *delta) {
	known := slices.AppendSeq(slices.Clone(d.Gone), maps.Keys(f.publications))
	if d.Reset {
		clear(f.publications)
		clear(f.tables)
	}
	revise(f.publications, d.Publications, func(p *publication) string { return p.Name })
	revise(f.tables, d.Tables, func(t *table) tableName { return t.tableName })
	maps.DeleteFunc(f.gone, func(name string, _ bool) bool { return f.publications[name] != nil })
	for _, name := range known {
		if f.publications[name] == nil {
			f.gone[name] = true
		}
	}
	if len(f.gone) > goneMax {
		f.gone = map[string]bool{"": true}
	}
}

// revise removes all old names first, because another object may have taken one of them.
func revise[Name comparable, Fact any](facts map[Name]*Fact, revisions []revision[Name, Fact], name func(*Fact) Name) {
	for _, r := range revisions {
		if r.Was != nil {
			delete(facts, *r.Was)
		}
	}
	for _, r := range revisions {
		if r.Is != nil {
			facts[name(r.Is)] = r.Is
		}
	}
}

// lineage returns a table and its ancestors, the root last. The rows of CREATE TABLE AS precede
// its facts, so an unknown table is a plain one that no publication lists.
func (f *Facts) lineage(name tableName) []*table {
	var tables []*table
	for next := &name; next != nil && len(tables) <= len(f.tables); {
		t := f.tables[*next]
		if t == nil {
			t = &table{tableName: *next}
		}
		tables, next = append(tables, t), t.Parent
	}
	return tables
}

func (t *table) member(publication string) *member {
	for i := range t.Members {
		if t.Members[i].Publication == publication {
			return &t.Members[i]
		}
	}
	return nil
}
