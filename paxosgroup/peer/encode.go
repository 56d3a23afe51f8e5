package peer

import (
	"math/bits"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"quorate/paxosgroup"
)

// sharedBytesMin is the size from which a payload is passed to gRPC without copying.
const sharedBytesMin = 1 << 10

func sizeVarint(v uint64) int { return (bits.Len64(v|1) + 6) / 7 }

// sizeUint returns the size of a scalar field, which is omitted if zero.
func sizeUint(v uint64) int {
	if v == 0 {
		return 0
	}
	return 1 + sizeVarint(v)
}

// sizeBytes returns the size of a field with a length.
func sizeBytes(n int) int { return 1 + sizeVarint(uint64(n)) + n }

func sizeBallot(b paxosgroup.Ballot) int {
	return sizeUint(b.Counter) + sizeUint(uint64(b.Replica))
}

func sizeDisk(d Disk) int { return sizeUint(uint64(d.Number)) + sizeUint(d.Flushed) }

func sizeBallotField(b paxosgroup.Ballot) int {
	if b.IsZero() {
		return 0
	}
	return sizeBytes(sizeBallot(b))
}

func sizeEntry(e *paxosgroup.Entry) int {
	n := sizeUint(uint64(e.Kind)) + sizeBallotField(e.Term) + sizeUint(e.Number)
	if e.Region != "" {
		n += sizeBytes(len(e.Region))
	}
	if e.Incarnation != 0 {
		n += 1 + 8
	}
	if len(e.Payload) > 0 {
		n += sizeBytes(len(e.Payload))
	}
	return n
}

func sizeSlotEntry(e *paxosgroup.SlotEntry) int {
	return sizeUint(uint64(e.Slot)) + sizeBytes(sizeEntry(&e.Entry))
}

func sizeAccepted(a *paxosgroup.AcceptedEntry) int {
	return sizeUint(uint64(a.Slot)) + sizeBallotField(a.Ballot) + sizeBytes(sizeEntry(&a.Entry))
}

func sizeSlots(slots []paxosgroup.Slot) int {
	n := 0
	for _, s := range slots {
		n += sizeVarint(uint64(s))
	}
	return n
}

func sizeMessage(g *GroupMessage, encoded *encodedEntries) int {
	m := &g.Message
	n := sizeUint(uint64(g.Group)) + sizeUint(uint64(m.Kind)) + sizeUint(uint64(m.From)) + sizeUint(uint64(m.To)) +
		sizeBallotField(m.Ballot) + sizeUint(uint64(m.Slot)) + sizeUint(uint64(m.Chosen)) + sizeUint(uint64(m.Applied)) +
		sizeUint(uint64(m.SentAt)) + sizeBallotField(m.Released)
	if m.Granted {
		n += 2
	}
	if m.Transfer {
		n += 2
	}
	// The tags of fields from 16 on take two bytes.
	if m.Shared {
		n += 3
	}
	if m.Life != 0 {
		n += 2 + 8
	}
	if m.Generation != 0 {
		n += 2 + sizeVarint(m.Generation)
	}
	if m.BytesMax != 0 {
		n += 2 + sizeVarint(m.BytesMax)
	}
	if m.Lease != 0 {
		n += 2 + sizeVarint(uint64(m.Lease))
	}
	if m.Lacks != 0 {
		n += 2 + sizeVarint(uint64(m.Lacks))
	}
	if m.Overdue != 0 {
		n += 2 + sizeVarint(uint64(m.Overdue))
	}
	if m.ID != 0 {
		n += 2 + 8
	}
	if m.Reason != "" {
		n += 1 + sizeBytes(len(m.Reason))
	}
	if len(m.Slots) > 0 {
		n += sizeBytes(sizeSlots(m.Slots))
	}
	for i := range m.Accepted {
		n += sizeBytes(sizeAccepted(&m.Accepted[i]))
	}
	if encoded != nil {
		return n + encoded.size
	}
	for i := range m.Entries {
		n += sizeBytes(sizeSlotEntry(&m.Entries[i]))
	}
	return n
}

// encoder builds a frame: b is the current part, done the parts before it.
type encoder struct {
	done  mem.BufferSlice
	b     []byte
	share bool // large payloads are referred to, not copied
}

func (f *frame) marshal() mem.BufferSlice {
	sizes := make([]int, 0, 16)
	total, shared := 0, 0
	for i := range f.messages {
		encoded := f.encoded(i)
		if encoded != nil {
			encoded.encode()
		}
		sizes = append(sizes, sizeMessage(&f.messages[i], encoded))
		total += sizeBytes(sizes[i])
		shared += sharedBytes(&f.messages[i].Message, encoded)
	}
	var hello []byte
	if f.hello != nil {
		// Encoding the hello cannot fail.
		hello, _ = proto.Marshal(f.hello)
		total += sizeBytes(len(hello))
	}
	total += sizeUint(f.flushed)
	for _, d := range f.disks {
		total += sizeBytes(sizeDisk(d))
	}
	if total == 0 {
		return nil
	}
	var e encoder
	var pooled *[]byte
	if total <= copiedBytesMax && f.track != nil {
		pooled = f.track.Get(total)
		e.b = (*pooled)[:0]
	} else if total <= copiedBytesMax && shared == 0 {
		e.b = make([]byte, 0, total)
	} else {
		e.b, e.share = make([]byte, 0, total-shared), true
	}
	if f.hello != nil {
		e.b = protowire.AppendTag(e.b, frameHello, protowire.BytesType)
		e.b = protowire.AppendBytes(e.b, hello)
	}
	for i := range f.messages {
		e.length(frameMessages, sizes[i])
		e.message(&f.messages[i], f.encoded(i))
	}
	e.uint(frameFlushed, f.flushed)
	for _, d := range f.disks {
		e.length(frameDisks, sizeDisk(d))
		e.uint(diskNumber, uint64(d.Number))
		e.uint(diskFlushed, d.Flushed)
	}
	if pooled != nil {
		*pooled = e.b
		return mem.BufferSlice{f.track.last(pooled)}
	}
	e.flush()
	if f.track != nil && len(e.done) > 0 {
		k := len(e.done) - 1
		last := e.done[k].ReadOnlyData()
		cut := max(0, len(last)-tailBytes)
		tail := f.track.Get(len(last) - cut)
		*tail = append((*tail)[:0], last[cut:]...)
		e.done = append(e.done[:k], mem.SliceBuffer(last[:cut]), f.track.last(tail))
	}
	return e.done
}

func (f *frame) encoded(i int) *encodedEntries {
	if i < len(f.entries) {
		return f.entries[i]
	}
	return nil
}

// sharedBytes returns how much of a message need not be copied.
func sharedBytes(m *paxosgroup.Message, encoded *encodedEntries) int {
	n := 0
	for i := range m.Accepted {
		if p := m.Accepted[i].Entry.Payload; len(p) >= sharedBytesMin {
			n += len(p)
		}
	}
	if encoded != nil {
		return n + encoded.size
	}
	for i := range m.Entries {
		if p := m.Entries[i].Entry.Payload; len(p) >= sharedBytesMin {
			n += len(p)
		}
	}
	return n
}

func (e *encoder) flush() {
	if len(e.b) > 0 {
		e.done = append(e.done, mem.SliceBuffer(e.b[:len(e.b):len(e.b)]))
		e.b = e.b[len(e.b):]
	}
}

func (e *encoder) length(field protowire.Number, n int) {
	e.b = protowire.AppendTag(e.b, field, protowire.BytesType)
	e.b = protowire.AppendVarint(e.b, uint64(n))
}

func (e *encoder) uint(field protowire.Number, v uint64) {
	if v != 0 {
		e.b = protowire.AppendTag(e.b, field, protowire.VarintType)
		e.b = protowire.AppendVarint(e.b, v)
	}
}

func (e *encoder) fixed(field protowire.Number, v uint64) {
	if v != 0 {
		e.b = protowire.AppendTag(e.b, field, protowire.Fixed64Type)
		e.b = protowire.AppendFixed64(e.b, v)
	}
}

func (e *encoder) ballot(field protowire.Number, b paxosgroup.Ballot) {
	if !b.IsZero() {
		e.length(field, sizeBallot(b))
		e.uint(ballotCounter, b.Counter)
		e.uint(ballotReplica, uint64(b.Replica))
	}
}

func (e *encoder) entry(field protowire.Number, v *paxosgroup.Entry) {
	e.length(field, sizeEntry(v))
	e.uint(entryKind, uint64(v.Kind))
	e.ballot(entryTerm, v.Term)
	e.uint(entryNumber, v.Number)
	if v.Region != "" {
		e.length(entryRegion, len(v.Region))
		e.b = append(e.b, v.Region...)
	}
	if v.Incarnation != 0 {
		e.b = protowire.AppendTag(e.b, entryIncarnation, protowire.Fixed64Type)
		e.b = protowire.AppendFixed64(e.b, uint64(v.Incarnation))
	}
	if len(v.Payload) > 0 {
		e.length(entryPayload, len(v.Payload))
		if !e.share || len(v.Payload) < sharedBytesMin {
			e.b = append(e.b, v.Payload...)
		} else {
			e.flush()
			e.done = append(e.done, mem.SliceBuffer(v.Payload))
		}
	}
}

func (e *encoder) slotEntry(s *paxosgroup.SlotEntry, size int) {
	e.length(messageEntries, size)
	e.uint(slotEntrySlot, uint64(s.Slot))
	e.entry(slotEntryEntry, &s.Entry)
}

func (e *encoder) message(g *GroupMessage, encoded *encodedEntries) {
	m := &g.Message
	e.uint(messageGroup, uint64(g.Group))
	e.uint(messageKind, uint64(m.Kind))
	e.uint(messageFrom, uint64(m.From))
	e.uint(messageTo, uint64(m.To))
	e.ballot(messageBallot, m.Ballot)
	e.uint(messageSlot, uint64(m.Slot))
	e.uint(messageChosen, uint64(m.Chosen))
	e.uint(messageApplied, uint64(m.Applied))
	e.uint(messageSentAt, uint64(m.SentAt))
	e.uint(messageGranted, protowire.EncodeBool(m.Granted))
	e.uint(messageTransfer, protowire.EncodeBool(m.Transfer))
	e.ballot(messageReleased, m.Released)
	if len(m.Slots) > 0 {
		e.length(messageSlots, sizeSlots(m.Slots))
		for _, s := range m.Slots {
			e.b = protowire.AppendVarint(e.b, uint64(s))
		}
	}
	for i := range m.Accepted {
		a := &m.Accepted[i]
		e.length(messageAccepted, sizeAccepted(a))
		e.uint(acceptedSlot, uint64(a.Slot))
		e.ballot(acceptedBallot, a.Ballot)
		e.entry(acceptedEntry, &a.Entry)
	}
	switch {
	case encoded == nil:
		for i := range m.Entries {
			e.slotEntry(&m.Entries[i], sizeSlotEntry(&m.Entries[i]))
		}
	case e.share:
		e.flush()
		e.done = append(e.done, encoded.buffers...)
	default:
		for _, b := range encoded.buffers {
			e.b = append(e.b, b.ReadOnlyData()...)
		}
	}
	e.uint(messageShared, protowire.EncodeBool(m.Shared))
	e.fixed(messageLife, m.Life)
	e.uint(messageGeneration, m.Generation)
	e.fixed(messageID, m.ID)
	e.uint(messageBytesMax, m.BytesMax)
	if m.Reason != "" {
		e.length(messageReason, len(m.Reason))
		e.b = append(e.b, m.Reason...)
	}
	e.uint(messageLease, uint64(m.Lease))
	e.uint(messageLacks, uint64(m.Lacks))
	e.uint(messageOverdue, uint64(m.Overdue))
}
