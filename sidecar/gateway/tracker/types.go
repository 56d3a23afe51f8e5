package tracker

import (
	"bytes"
	"encoding/binary"
	"maps"
	"math"
	"slices"
)

// Most types that a database defines have the same OID in all regions, but the row types of tables and views may not, nor may
// types that are older than release 0.3. A client that has learned such an OID cannot go on where the type has another one.

// FirstOwnOID is the lowest number of what is not PostgreSQL's own.
const FirstOwnOID = 16384

// ownTypes reports whether a description of rows names types that the database defines.
func ownTypes(description []byte) bool {
	for b := description[min(2, len(description)):]; len(b) > 0; {
		end := bytes.IndexByte(b, 0) + 1
		if end == 0 || len(b) < end+columnBytes {
			return true // malformed
		}
		if binary.BigEndian.Uint32(b[end+typeAt:]) >= FirstOwnOID {
			return true
		}
		b = b[end+columnBytes:]
	}
	return false
}

// KnownTypes is what a client may know of types that the database defines.
type KnownTypes struct {
	Told    bool     // it was told of some in results
	All     bool     // it may have looked up any of them,
	Numbers []uint32 // or those that have one of these numbers
}

// KnownTypes returns what the client may know.
func (t *Tracker) KnownTypes() KnownTypes {
	return KnownTypes{Told: t.types.told, All: t.types.all, Numbers: slices.Sorted(maps.Keys(t.types.numbers))}
}

// Renumbered says that types of which the client was told have other numbers from now on.
func (t *Tracker) Renumbered() { t.types.lately, t.renumbered, t.memory.changed = false, true, true }

// lookUps follows the statements by which a client looks types up, and collects every number in
// their answers that may be one of a type. Most drivers look up only what they need, which is often
// none of those that the database defines.
type lookUps struct {
	told, keeps, lately bool // see KnownTypes; the client has described statements; it has looked types up since Renumbered

	open    bool // answers may be on their way
	numbers map[uint32]bool
	all     bool // there are too many, or they cannot be followed
}

// learnedMax bounds the numbers.
const learnedMax = 256

// lookUpWords are in the statements by which drivers look types up, as they write them.
var lookUpWords = [][]byte{[]byte("pg_type"), []byte("PG_TYPE"), []byte("regtype"), []byte("format_type")}

// statement is the part of classify that concerns types.
func (l *lookUps) statement(s *statement, text []byte) {
	l.keeps, l.all = l.keeps || s.Name != "", l.all || s.cut
	if !slices.ContainsFunc(lookUpWords, func(word []byte) bool { return bytes.Contains(text, word) }) {
		return
	}
	s.traits, l.lately = s.traits|looksUpTypes, true
	if text = bytes.ToLower(text); bytes.Contains(text, []byte("declare")) || bytes.Contains(text, []byte("prepare")) {
		l.all = true // other statements get the answer
	}
}

// answer takes a message of an answer.
func (l *lookUps) answer(kind byte, body []byte, whole bool) {
	if kind != dataRow || !whole || len(body) < 2 {
		l.all = true
		return
	}
	for b := body[2:]; len(b) >= 4 && !l.all; {
		n := int(int32(binary.BigEndian.Uint32(b)))
		b = b[4:]
		if n <= 0 {
			continue
		}
		if n > len(b) {
			l.all = true // malformed
			return
		}
		l.value(b[:n])
		b = b[n:]
	}
}

// value adds the numbers in a value, as text and in binary. Some may not be type OIDs.
func (l *lookUps) value(b []byte) {
	var number uint64
	for _, c := range b {
		if c < '0' || c > '9' {
			l.add(number)
			number = 0
		} else if number <= math.MaxUint32 {
			number = number*10 + uint64(c-'0')
		}
	}
	l.add(number)
	if len(b) == 4 || slices.ContainsFunc(b, func(c byte) bool { return c < ' ' }) {
		for i := range len(b) - 3 {
			l.add(uint64(binary.BigEndian.Uint32(b[i:])))
		}
	}
}

func (l *lookUps) add(number uint64) {
	if number < FirstOwnOID || number > math.MaxUint32 || l.all {
		return
	}
	if l.numbers == nil {
		l.numbers = map[uint32]bool{}
	}
	if l.numbers[uint32(number)] = true; len(l.numbers) > learnedMax {
		l.all, l.numbers = true, nil
	}
}
