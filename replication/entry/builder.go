package entry

import (
	"bytes"
	"encoding/binary"
	"fmt"
)

// Builder makes bodies out of pgoutput messages in their wire form. It
// remembers the relations that a publisher's session described and puts each
// into a transaction's body before its first use. It is for one goroutine and
// one session of a publisher.
//
//	b.Begin()
//	b.Define(relation); b.Add(insert); …
//	b.Body(); or, to cut: b.Take()
//
// A large message is better added in parts, which are taken in between: b.Announce(insert)
// and b.Write(part) for each.
type Builder struct {
	relations map[uint32]*definition
	writes    uint64 // transactions begun, to tell in which of them a definition was written
	body      []byte
	sum       uint32 // checksum of what Take has removed, and of body[:summed]
	summed    int
	taken     uint64
	changes   uint32
	messages  bool    // a logical one was added since Begin
	branch    *branch // nil unless Branch has made this builder
}

type definition struct {
	raw       []byte
	writtenIn uint64 // the last transaction whose body contains exactly this definition
}

// NewBuilder returns a builder for a new session of a publisher.
func NewBuilder() *Builder { return &Builder{relations: make(map[uint32]*definition)} }

// Begin starts the body of a new transaction, and discards the last one.
func (b *Builder) Begin() {
	b.writes++
	b.body, b.sum, b.summed, b.taken, b.changes, b.messages = b.body[:0], 0, 0, 0, 0, false
}

// Define remembers a Relation message. If the publisher repeats one unchanged, the body
// does not change.
func (b *Builder) Define(raw []byte) error {
	if len(raw) < 5 || raw[0] != 'R' {
		return corrupt("not a relation message")
	}
	id := binary.BigEndian.Uint32(raw[1:])
	if def := b.relations[id]; def != nil && bytes.Equal(def.raw, raw) {
		return nil
	}
	b.relations[id] = &definition{raw: bytes.Clone(raw)}
	return nil
}

// Add appends an Insert, Update, Delete, Truncate or Message, preceded by the relations
// that it refers to.
func (b *Builder) Add(raw []byte) error {
	if err := b.Announce(raw); err != nil {
		return err
	}
	b.Write(raw)
	return nil
}

// Announce appends what precedes a message in the body. The caller writes the message.
func (b *Builder) Announce(raw []byte) error {
	if len(raw) < 5 {
		return corrupt("message of %d bytes", len(raw))
	}
	switch raw[0] {
	case 'I', 'U', 'D':
		if err := b.use(binary.BigEndian.Uint32(raw[1:])); err != nil {
			return err
		}
		b.changes++
	case 'T':
		n := binary.BigEndian.Uint32(raw[1:])
		if uint64(len(raw)) != 6+4*uint64(n) {
			return corrupt("truncate of %d relations in %d bytes", n, len(raw))
		}
		for ids := raw[6:]; len(ids) > 0; ids = ids[4:] {
			if err := b.use(binary.BigEndian.Uint32(ids)); err != nil {
				return err
			}
		}
		b.changes++
	case 'M':
		m, err := ParseMessage(raw)
		if err != nil {
			return err
		}
		b.messages = true
		if bytes.HasPrefix(m.Prefix, []byte(DDLPrefix)) {
			b.changes++
		}
	default:
		return corrupt("message of type %q in a body", raw[0])
	}
	b.length(raw)
	return nil
}

// Write appends the next part of the message that was announced.
func (b *Builder) Write(part []byte) { b.body = append(b.body, part...) }

func (b *Builder) use(id uint32) error {
	def := b.relations[id]
	if def == nil {
		return corrupt("change of relation %d, which was not described", id)
	}
	if b.branch != nil {
		if !b.branch.needs(id, def) {
			return nil
		}
	} else if def.writtenIn == b.writes {
		return nil
	} else {
		def.writtenIn = b.writes
	}
	b.length(def.raw)
	b.Write(def.raw)
	return nil
}

func (b *Builder) length(raw []byte) {
	if len(raw) > MessageBytesMax {
		panic(fmt.Sprintf("entry: message of %d bytes", len(raw)))
	}
	b.body = binary.AppendUvarint(b.body, uint64(len(raw)))
}

// Body returns what was added and not yet taken. It is valid until the next call of a
// method that changes the builder.
func (b *Builder) Body() []byte { return b.body }

// Take removes the first n bytes of Body, which the caller has used. The checksum still
// includes them.
func (b *Builder) Take(n int) {
	b.Checksum()
	b.taken += uint64(n)
	b.body = b.body[:copy(b.body, b.body[n:])]
	b.summed = len(b.body)
}

// Checksum returns the CRC-32C of all that was added since Begin.
func (b *Builder) Checksum() uint32 {
	b.sum, b.summed = Checksum(b.sum, b.body[b.summed:]), len(b.body)
	return b.sum
}

// Bytes returns how much was added since Begin, taken or not.
func (b *Builder) Bytes() uint64 { return b.taken + uint64(len(b.body)) }

// HasMessages reports whether a logical message was added since Begin.
func (b *Builder) HasMessages() bool { return b.messages }

// Changes returns how many changes, as Header counts them, were added since Begin.
func (b *Builder) Changes() uint32 { return b.changes }

// AppendMessage appends a transactional logical message to a body.
func AppendMessage(body []byte, prefix string, content []byte) []byte {
	raw := append([]byte{'M', 1, 0, 0, 0, 0, 0, 0, 0, 0}, prefix...) // it has no LSN
	raw = append(binary.BigEndian.AppendUint32(append(raw, 0), uint32(len(content))), content...)
	return append(binary.AppendUvarint(body, uint64(len(raw))), raw...)
}
