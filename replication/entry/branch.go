package entry

import "bytes"

// branch is what a Builder of a running transaction knows beyond the others. The messages of several such
// transactions alternate, and each can be rolled back to a savepoint.
type branch struct {
	written map[uint32]*definition // the last one of each relation in the body
	undo    []replaced             // one for each definition in the body
}

type replaced struct {
	id     uint32
	before *definition // nil: the body had none
}

// needs reports whether a definition must be written, and takes it that it will be. Another
// transaction may have made the publisher change it and change it back, so the content decides.
func (br *branch) needs(id uint32, def *definition) bool {
	before := br.written[id]
	if before == def || before != nil && bytes.Equal(before.raw, def.raw) {
		return false
	}
	br.written[id], br.undo = def, append(br.undo, replaced{id, before})
	return true
}

// Branch returns a builder for one transaction that arrives while it runs. Both know the relations that
// either is told. After its rollbacks, the transaction has the body that b would give it at its commit.
func (b *Builder) Branch() *Builder {
	return &Builder{relations: b.relations, branch: &branch{written: make(map[uint32]*definition)}}
}

// Place is a place between two messages in the body of a Branch.
type Place struct {
	bytes       uint64
	sum         uint32
	changes     uint32
	definitions int
}

// Place returns the end of the body of a Branch.
func (b *Builder) Place() Place {
	return Place{bytes: b.Bytes(), sum: b.Checksum(), changes: b.changes, definitions: len(b.branch.undo)}
}

// RollBack removes all that follows a place from a Branch, also if it was taken.
func (b *Builder) RollBack(to Place) {
	b.taken = min(b.taken, to.bytes)
	b.body = b.body[:to.bytes-b.taken]
	b.sum, b.summed, b.changes = to.sum, len(b.body), to.changes
	br := b.branch
	for ; len(br.undo) > to.definitions; br.undo = br.undo[:len(br.undo)-1] {
		last := br.undo[len(br.undo)-1]
		br.written[last.id] = last.before
	}
}

// Taken returns how much of the body precedes Body.
func (b *Builder) Taken() uint64 { return b.taken }
