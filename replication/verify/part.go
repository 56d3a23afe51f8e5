package verify

import (
	"encoding/json"
	"fmt"
	"slices"
)

// Command is the name of the messages that carry parts in the log; see
// entry.CommandPrefix.
const Command = "verify"

// Kind says what a part compares or changes.
type Kind string

// The kinds of parts.
const (
	Rows    Kind = "rows"    // a range of rows, with one digest
	Keys    Kind = "keys"    // a range of rows, each with its own digest
	Repair  Kind = "repair"  // a range of rows that are made equal to the leader's
	Objects Kind = "objects" // the schema, each object with its own digest
)

// Part is what the leader sends.
type Part struct {
	Version int    `json:"version"`
	Run     string `json:"run"`
	Number  int    `json:"number"` // 1, 2, 3, … within the run
	Kind    Kind   `json:"kind"`
	Server  int    `json:"server,omitempty"` // for Objects: the major version of the leader's PostgreSQL
	// Names restricts Objects to those with these names.
	Names []string `json:"names,omitempty"`

	// Database names a further database, for Objects. See In.
	Database string `json:"database,omitempty"`

	Table *Table `json:"table,omitempty"`
	// After (exclusive) and Through are the keys that limit the range; nil is the
	// beginning or the end of the table.
	After   []string `json:"after,omitempty"`
	Through []string `json:"through,omitempty"`

	Count  int64  `json:"count,omitempty"`
	Digest string `json:"digest,omitempty"`
	Each   []Row  `json:"each,omitempty"` // for Keys, Repair and Objects

	// Unsettled are the keys of the objects that Each leaves out, because a command on them is unfinished.
	Unsettled [][]string `json:"unsettled,omitempty"`
	// Absent are keys that the leader has looked up and not found, for Repair. Vouched says that no other row may be
	// deleted. It is false in the parts that release 0.4 or an earlier one has logged.
	Absent  [][]string `json:"absent,omitempty"`
	Vouched bool       `json:"vouched,omitempty"`
}

// In returns the name of the further database that a part is about; empty for the first database. It is for
// callers, which choose the connection. In the log a part belongs to the database of its entry.
func (p *Part) In() string {
	if p.Table != nil {
		return p.Table.Database
	}
	return p.Database
}

// Table is a table as the leader sees it.
type Table struct {
	Database string `json:"database,omitempty"` // see Part.In

	Schema string   `json:"schema"`
	Name   string   `json:"name"`
	Only   bool     `json:"only"` // without the tables that inherit from it
	Key    []string `json:"key"`  // key columns of the primary key; none: the table is compared as a whole
	Types  []string `json:"types"`
	// Order is empty if the ordinary operators of pg_catalog compare keys as the index does. An older version would
	// ignore it, so until all regions read it such a table is compared as a whole.
	Order []Order `json:"order,omitempty"`
	Locks bool    `json:"-"` // LOCK TABLE accepts it

	oid uint32 // in the region that has listed it; 0 elsewhere, and for large objects
}

// Order is how the index of a key compares one column. Its fields are SQL.
type Order struct {
	Operators [5]string `json:"operators"` // by strategy, each with its schema
	Input     string    `json:"input"`     // the type that they take
	Collation string    `json:"collation,omitempty"`
}

func (t *Table) String() string { return t.Schema + "." + t.Name }

// Equal reports whether both are the same table with the same key, if they are of one database.
func (t *Table) Equal(other *Table) bool {
	return t.Schema == other.Schema && t.Name == other.Name && t.Only == other.Only &&
		slices.Equal(t.Key, other.Key) && slices.Equal(t.Types, other.Types) && slices.Equal(t.Order, other.Order)
}

// Row is a row, or an object of the schema, by its key and digest.
type Row struct {
	Key    []string `json:"key"`
	Digest string   `json:"digest"`
	// Portable is the digest, for Objects, that all major versions of PostgreSQL agree on;
	// empty if others do not list the object.
	Portable string `json:"portable,omitempty"`
	// Loose is the digest, for Objects, without what a restore changes in the text of a definition. It is
	// empty in the parts of an older version.
	Loose  string             `json:"loose,omitempty"`
	Values map[string]*string `json:"values,omitempty"` // for Repair: by column, nil is NULL
}

// Difference is a difference between a region and the leader.
type Difference struct {
	Table string // or the kind of an object
	Key   []string
	What  string // one of the kinds below
}

// The kinds of differences.
const (
	Missing   = "missing"   // the leader has it, the region does not
	Extra     = "extra"     // the region has it, the leader does not
	Different = "different" // both have it, with other values
	// Respelled does not make a region unequal. PostgreSQL prints some definitions differently once they were
	// restored from a dump, and seeding restores one.
	Respelled = "equal but for casts, parentheses or names after AS, which seeding changes"
)

// Outcome is the result of comparing one part in one region.
type Outcome struct {
	Run         string
	Number      int
	Equal       bool
	Differences []Difference // for Keys, Repair and Objects; at most DifferencesMax
	Repaired    int64        // number of rows
	Problem     string       // why it could not be compared; empty: it was compared
}

// DifferencesMax limits the differences in one outcome.
const DifferencesMax = 200

func decodePart(content []byte) (*Part, error) {
	var p Part
	if err := json.Unmarshal(content, &p); err != nil {
		return nil, fmt.Errorf("decode a part to be compared: %w", err)
	}
	if p.Version != 1 {
		return nil, fmt.Errorf("a part to be compared has version %d, this program reads 1", p.Version)
	}
	if p.Kind != Objects && p.Table == nil || p.Table != nil && len(p.Table.Key) != len(p.Table.Types) {
		return nil, fmt.Errorf("a part to be compared names no table")
	}
	return &p, nil
}
