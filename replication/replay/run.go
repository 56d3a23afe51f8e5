package replay

import (
	"encoding/binary"
	"maps"
	"slices"

	"quorate/replication/entry"
)

// run is a series of changes to one table that one statement can apply:
//
//   - inserts of any kind: every order gives the same rows, and a row that is not
//     allowed is refused in any order;
//   - updates by key of all columns, on a table whose key is its only unique constraint,
//     if none changes the key: rows with different keys commute. Of two with the same key
//     the later one replaces the earlier;
//   - deletes by key;
//   - all three by turns, also beside further unique constraints, with a few statements: see merge.go;
//   - deletes of rows that are found by all their values: see whole.go. All changes of such rows
//     if the table has no unique constraint: see mixture.
//
// A change of the table that does not fit sends the run first, so that a table's
// statements are in the order of the log. Tables do not wait for each other: replay
// checks no foreign keys and runs no triggers or rules, because the region that wrote
// the rows has done so.
type run struct {
	op    entry.Op // 0: empty
	plan  *plan
	rows  int
	bytes int
	vals  []entry.Value  // rows of width() values
	index map[string]int // of updates and deletes: key to row
	slot  uint64         // of the first row

	set     []int    // the columns that an update assigns; nil: all but the key
	fates   []fate   // of the rows of a merged run
	whole   wholeRun // without a key
	mixture mixture
}

// A run is sent when it is full, and the server applies it while the next one is filled.
const (
	runRowsMax    = 8_192 // of inserts, which COPY takes
	changeRowsMax = 1_024 // of others
	runBytesMax   = 1 << 20
	// Without a key, the server may read the whole table for each run.
	wholeRowsMax  = 32_768
	wholeBytesMax = 4 << 20
	// wholeFewMax is the number of rows up to which an index finds them faster one by one.
	wholeFewMax = 8
	// copyRowsMin is the number of rows from which COPY is faster than INSERT … SELECT
	// FROM unnest.
	copyRowsMin = 1_000
	// sortRowsMin is the number of updates from which some are likely to be neighbours in the index.
	sortRowsMin = 64
)

// mayScan reports whether the server may read the whole table for a run that is not empty.
func (r *run) mayScan() bool { return r.op != entry.Insert && r.plan.whole }

func (r *run) full() bool {
	if r.mayScan() {
		return r.rows >= wholeRowsMax || r.bytes >= wholeBytesMax
	}
	return r.rows >= runRowsMax || r.op != entry.Insert && r.rows >= changeRowsMax || r.bytes >= runBytesMax
}

func (r *run) reset() {
	clear(r.vals) // releases the bodies
	r.op, r.plan, r.rows, r.bytes, r.vals = 0, nil, 0, 0, r.vals[:0]
	r.fates = r.fates[:0]
	r.whole.reset()
	r.mixture.reset()
	clear(r.index)
}

func (r *run) width() int {
	switch r.op {
	case entry.Insert, merged:
		return len(r.plan.cols)
	case entry.Delete:
		return len(r.plan.key)
	default:
		return len(r.plan.key) + len(r.assigned())
	}
}

// assigned returns the columns that a run of updates assigns.
func (r *run) assigned() []int {
	if r.set == nil {
		return r.plan.rest
	}
	return r.set
}

// sortByKey orders a run of updates by the length and the text of its keys, which for most keys is near to the
// order of their index. The server then finds most pages in the processor's cache. The run takes no further row.
func (r *run) sortByKey() {
	width := r.width()
	sorted := make([]entry.Value, 0, len(r.vals))
	for _, key := range slices.Sorted(maps.Keys(r.index)) {
		at := r.index[key] * width
		sorted = append(sorted, r.vals[at:at+width]...)
	}
	copy(r.vals, sorted)
}

// appendKey appends an unambiguous form of a row's key.
func appendKey(dst []byte, key []entry.Value) []byte {
	for i := range key {
		dst = append(dst, byte(key[i].Kind))
		dst = binary.AppendUvarint(dst, uint64(len(key[i].Data)))
		dst = append(dst, key[i].Data...)
	}
	return dst
}

// appendArray appends column c of the run as the text form of an array.
func (r *run) appendArray(dst []byte, c int) []byte { return appendArray(dst, r.vals, r.width(), c) }

func appendArray(dst []byte, vals []entry.Value, width, c int) []byte {
	dst = append(dst, '{')
	for i := c; i < len(vals); i += width {
		if i != c {
			dst = append(dst, ',')
		}
		v := &vals[i]
		if v.Kind == entry.Null {
			dst = append(dst, "NULL"...)
			continue
		}
		if isNumber(v.Data) {
			dst = append(dst, v.Data...)
			continue
		}
		dst = append(dst, '"')
		rest := v.Data
		for n := 0; n < len(rest); n++ {
			if rest[n] == '"' || rest[n] == '\\' {
				dst = append(dst, rest[:n]...)
				dst = append(dst, '\\', rest[n])
				rest, n = rest[n+1:], -1
			}
		}
		dst = append(dst, rest...)
		dst = append(dst, '"')
	}
	return append(dst, '}')
}

// isNumber reports whether v needs no quotes in an array, to speed up the most common
// values.
func isNumber(v []byte) bool {
	if len(v) == 0 || len(v) > 20 {
		return false
	}
	for _, b := range v {
		if (b < '0' || b > '9') && b != '-' && b != '.' {
			return false
		}
	}
	return true
}

// appendCopy appends the run's rows in COPY's text format.
func (r *run) appendCopy(dst []byte) []byte {
	width := r.width()
	for i := range r.vals {
		v := &r.vals[i]
		if v.Kind == entry.Null {
			dst = append(dst, '\\', 'N')
		} else {
			dst = appendCopyValue(dst, v.Data)
		}
		if (i+1)%width == 0 {
			dst = append(dst, '\n')
		} else {
			dst = append(dst, '\t')
		}
	}
	return dst
}

func appendCopyValue(dst, v []byte) []byte {
	start := 0
	for i, b := range v {
		var c byte
		switch b {
		case '\\':
			c = '\\'
		case '\n':
			c = 'n'
		case '\r':
			c = 'r'
		case '\t':
			c = 't'
		default:
			continue
		}
		dst = append(dst, v[start:i]...)
		dst = append(dst, '\\', c)
		start = i + 1
	}
	return append(dst, v[start:]...)
}
