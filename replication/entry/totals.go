package entry

import "encoding/binary"

// Totals summarises a transaction, for the transaction log and for people.
type Totals struct {
	Tables   []TableTotals // in the order of their first change
	DDL      []string      // contents of the DDL messages, in order
	Messages uint64        // other logical messages
	Bytes    uint64        // of all bodies
	Marks    []Mark
}

// TableTotals counts what a transaction did to one table.
type TableTotals struct {
	Schema, Name                         string
	Inserts, Updates, Deletes, Truncates uint64
}

// Rows returns the number of rows inserted, updated and deleted.
func (t *Totals) Rows() uint64 {
	var n uint64
	for i := range t.Tables {
		n += t.Tables[i].Inserts + t.Tables[i].Updates + t.Tables[i].Deletes
	}
	return n
}

// Add counts one change.
func (t *Totals) Add(c *Change) {
	switch c.Op {
	case Insert:
		t.table(c.Relation).Inserts++
	case Update:
		t.table(c.Relation).Updates++
	case Delete:
		t.table(c.Relation).Deletes++
	case Truncate:
		for _, rel := range c.Truncate {
			t.table(rel).Truncates++
		}
	case DDL:
		t.DDL = append(t.DDL, string(c.Content))
	case Message:
		t.Messages++
	}
}

func (t *Totals) table(rel *Relation) *TableTotals {
	// Search from the end: consecutive changes mostly concern the same table, and a
	// transaction has few.
	for i := len(t.Tables) - 1; i >= 0; i-- {
		if t.Tables[i].Name == rel.Name && t.Tables[i].Schema == rel.Schema {
			return &t.Tables[i]
		}
	}
	t.Tables = append(t.Tables, TableTotals{Schema: rel.Schema, Name: rel.Name})
	return &t.Tables[len(t.Tables)-1]
}

// AddRows counts only the rows of the next body, by table. It does not read them, nor
// messages, which makes it several times as fast. Nor does it assemble a row that spans bodies.
func (t *Totals) AddRows(r *Reader, body []byte) error {
	r.Feed(body)
	for {
		raw, ok, err := r.head()
		if err != nil || !ok {
			return err
		}
		if len(raw) < headBytes {
			return corrupt("message of %d bytes", len(raw))
		}
		switch raw[0] {
		case 'R':
			err = r.describe(raw)
		case 'I', 'U', 'D':
			var rel *Relation
			if rel, err = r.relation(binary.BigEndian.Uint32(raw[1:])); err != nil {
				return err
			}
			switch table := t.table(rel); raw[0] {
			case 'I':
				table.Inserts++
			case 'U':
				table.Updates++
			case 'D':
				table.Deletes++
			}
		case 'T':
			var c Change
			if c, err = r.change(raw); err == nil {
				t.Add(&c)
			}
		}
		if err != nil {
			return err
		}
	}
}
