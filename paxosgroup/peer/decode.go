package peer

import (
	"errors"
	"fmt"
	"slices"
	"time"
	"unsafe"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"quorate/paxosgroup"
	"quorate/paxosgroup/paxospb"
)

var errMalformed = errors.New("malformed frame")

// decoder decodes one frame. left is how much memory it may still use in addition to
// the frame itself: a message of two bytes must not grow to hundreds.
type decoder struct {
	left   int
	region string // the last one, because it repeats
}

const (
	decodedBytesFree   = 16 << 20
	decodedBytesFactor = 4 // multiple of the frame's size, in addition
)

// take reserves memory for count values of size bytes.
func (d *decoder) take(count int, size uintptr) error {
	if d.left -= count * int(size); d.left < 0 {
		return fmt.Errorf("%w: it would take far more memory than its own size", errMalformed)
	}
	return nil
}

// next returns the next field of b. For a scalar, v is its value; for a field with a
// length, p is its content. Groups, which no sidecar sends, are refused.
func next(b []byte) (field protowire.Number, v uint64, p, rest []byte, err error) {
	var kind protowire.Type
	n := 1
	if len(b) > 0 && b[0] < 0x80 && b[0] >= 1<<3 {
		field, kind = protowire.Number(b[0]>>3), protowire.Type(b[0]&7)
	} else if field, kind, n = protowire.ConsumeTag(b); n < 0 {
		return 0, 0, nil, nil, errMalformed
	}
	b = b[n:]
	switch kind {
	case protowire.VarintType:
		if len(b) > 0 && b[0] < 0x80 {
			return field, uint64(b[0]), nil, b[1:], nil
		}
		v, n = protowire.ConsumeVarint(b)
	case protowire.BytesType:
		size := uint64(0)
		if len(b) > 0 && b[0] < 0x80 {
			size, n = uint64(b[0]), 1
		} else {
			size, n = protowire.ConsumeVarint(b)
		}
		if n < 0 || size > uint64(len(b)-n) {
			return 0, 0, nil, nil, errMalformed
		}
		end := n + int(size)
		return field, 0, b[n:end:end], b[end:], nil
	case protowire.Fixed64Type:
		v, n = protowire.ConsumeFixed64(b)
	case protowire.Fixed32Type:
		var w uint32
		w, n = protowire.ConsumeFixed32(b)
		v = uint64(w)
	default:
		n = -1
	}
	if n < 0 {
		return 0, 0, nil, nil, errMalformed
	}
	return field, v, nil, b[n:], nil
}

// count returns how many fields of b have one of the two numbers.
func count(b []byte, first, second protowire.Number) (firsts, seconds int, err error) {
	for len(b) > 0 {
		var field protowire.Number
		if field, _, _, b, err = next(b); err != nil {
			return 0, 0, err
		}
		switch field {
		case first:
			firsts++
		case second:
			seconds++
		}
	}
	return firsts, seconds, nil
}

// unmarshal decodes b. The result shares memory with b, and reuses f.messages.
func (f *frame) unmarshal(b []byte) error {
	messages, disks := f.messages[:0], f.disks[:0]
	clear(f.messages)
	*f = frame{disks: disks}
	d := decoder{left: decodedBytesFree + decodedBytesFactor*len(b)}
	n, _, err := count(b, frameMessages, 0)
	if err != nil {
		return err
	}
	if err := d.take(n, unsafe.Sizeof(GroupMessage{})); err != nil {
		return err
	}
	if cap(messages) < n || cap(messages) > reusedMessagesMax && n < reusedMessagesMax {
		messages = make([]GroupMessage, 0, n)
	}
	f.messages = messages[:n]
	n = 0
	for len(b) > 0 {
		var field protowire.Number
		var v uint64
		var p []byte
		if field, v, p, b, err = next(b); err != nil {
			return err
		}
		switch field {
		case frameHello:
			f.hello = new(paxospb.Hello)
			if err := proto.Unmarshal(p, f.hello); err != nil {
				return err
			}
		case frameMessages:
			if err := d.message(p, &f.messages[n]); err != nil {
				return err
			}
			n++
		case frameFlushed:
			f.flushed = v
		case frameDisks:
			if len(f.disks) == DisksMax {
				return errMalformed
			}
			disk, err := decodeDisk(p)
			if err != nil {
				return err
			}
			f.disks = append(f.disks, disk)
		}
	}
	return nil
}

const reusedMessagesMax = 4096

func decodeDisk(b []byte) (d Disk, err error) {
	for len(b) > 0 {
		var field protowire.Number
		var v uint64
		if field, v, _, b, err = next(b); err != nil {
			return d, err
		}
		switch field {
		case diskNumber:
			d.Number = uint32(v)
		case diskFlushed:
			d.Flushed = v
		}
	}
	return d, nil
}

func (d *decoder) ballot(b []byte, out *paxosgroup.Ballot) (err error) {
	for len(b) > 0 {
		var field protowire.Number
		var v uint64
		if field, v, _, b, err = next(b); err != nil {
			return err
		}
		switch field {
		case ballotCounter:
			out.Counter = v
		case ballotReplica:
			out.Replica = paxosgroup.ReplicaID(v)
		}
	}
	return nil
}

func (d *decoder) entry(b []byte, out *paxosgroup.Entry) (err error) {
	for len(b) > 0 {
		var field protowire.Number
		var v uint64
		var p []byte
		if field, v, p, b, err = next(b); err != nil {
			return err
		}
		switch field {
		case entryKind:
			out.Kind = paxosgroup.EntryKind(v)
		case entryTerm:
			if err := d.ballot(p, &out.Term); err != nil {
				return err
			}
		case entryNumber:
			out.Number = v
		case entryRegion:
			if d.region != string(p) {
				if err := d.take(len(p), 1); err != nil {
					return err
				}
				d.region = string(p)
			}
			out.Region = d.region
		case entryIncarnation:
			out.Incarnation = paxosgroup.Incarnation(v)
		case entryPayload:
			out.Payload = nil
			if len(p) > 0 {
				out.Payload = p
			}
		}
	}
	return nil
}

func (d *decoder) message(b []byte, g *GroupMessage) error {
	m := &g.Message
	entries, accepted, err := count(b, messageEntries, messageAccepted)
	if err != nil {
		return err
	}
	if entries > 0 {
		if err := d.take(entries, unsafe.Sizeof(paxosgroup.SlotEntry{})); err != nil {
			return err
		}
		m.Entries = make([]paxosgroup.SlotEntry, 0, entries)
	}
	if accepted > 0 {
		if err := d.take(accepted, unsafe.Sizeof(paxosgroup.AcceptedEntry{})); err != nil {
			return err
		}
		m.Accepted = make([]paxosgroup.AcceptedEntry, 0, accepted)
	}
	for len(b) > 0 {
		var field protowire.Number
		var v uint64
		var p []byte
		if field, v, p, b, err = next(b); err != nil {
			return err
		}
		switch field {
		case messageGroup:
			g.Group = paxosgroup.GroupID(v)
		case messageKind:
			m.Kind = paxosgroup.MessageKind(v)
		case messageFrom:
			m.From = paxosgroup.ReplicaID(v)
		case messageTo:
			m.To = paxosgroup.ReplicaID(v)
		case messageBallot:
			err = d.ballot(p, &m.Ballot)
		case messageSlot:
			m.Slot = paxosgroup.Slot(v)
		case messageChosen:
			m.Chosen = paxosgroup.Slot(v)
		case messageApplied:
			m.Applied = paxosgroup.Slot(v)
		case messageSentAt:
			m.SentAt = paxosgroup.Instant(v)
		case messageGranted:
			m.Granted = v != 0
		case messageTransfer:
			m.Transfer = v != 0
		case messageReleased:
			err = d.ballot(p, &m.Released)
		case messageSlots:
			err = d.slots(p, &m.Slots)
		case messageAccepted:
			m.Accepted = append(m.Accepted, paxosgroup.AcceptedEntry{})
			err = d.accepted(p, &m.Accepted[len(m.Accepted)-1])
		case messageEntries:
			m.Entries = append(m.Entries, paxosgroup.SlotEntry{})
			err = d.slotEntry(p, &m.Entries[len(m.Entries)-1])
		case messageShared:
			m.Shared = v != 0
		case messageLife:
			m.Life = v
		case messageGeneration:
			m.Generation = v
		case messageID:
			m.ID = v
		case messageBytesMax:
			m.BytesMax = v
		case messageLease:
			m.Lease = time.Duration(v)
		case messageLacks:
			m.Lacks = time.Duration(v)
		case messageOverdue:
			m.Overdue = paxosgroup.Slot(v)
		case messageReason:
			if err = d.take(len(p), 1); err == nil {
				m.Reason = paxosgroup.Reason(p)
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// slots decodes packed numbers, of which there are as many as bytes without a
// continuation bit.
func (d *decoder) slots(b []byte, out *[]paxosgroup.Slot) error {
	n := 0
	for _, c := range b {
		if c < 0x80 {
			n++
		}
	}
	if n == 0 {
		if len(b) > 0 {
			return errMalformed
		}
		return nil
	}
	if err := d.take(n, unsafe.Sizeof(paxosgroup.Slot(0))); err != nil {
		return err
	}
	*out = slices.Grow(*out, n)
	for len(b) > 0 {
		s, n := protowire.ConsumeVarint(b)
		if n < 0 {
			return errMalformed
		}
		*out = append(*out, paxosgroup.Slot(s))
		b = b[n:]
	}
	return nil
}

func (d *decoder) accepted(b []byte, out *paxosgroup.AcceptedEntry) (err error) {
	for len(b) > 0 {
		var field protowire.Number
		var v uint64
		var p []byte
		if field, v, p, b, err = next(b); err != nil {
			return err
		}
		switch field {
		case acceptedSlot:
			out.Slot = paxosgroup.Slot(v)
		case acceptedBallot:
			err = d.ballot(p, &out.Ballot)
		case acceptedEntry:
			err = d.entry(p, &out.Entry)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (d *decoder) slotEntry(b []byte, out *paxosgroup.SlotEntry) (err error) {
	for len(b) > 0 {
		var field protowire.Number
		var v uint64
		var p []byte
		if field, v, p, b, err = next(b); err != nil {
			return err
		}
		switch field {
		case slotEntrySlot:
			out.Slot = paxosgroup.Slot(v)
		case slotEntryEntry:
			if err := d.entry(p, &out.Entry); err != nil {
				return err
			}
		}
	}
	return nil
}
