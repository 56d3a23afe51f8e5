package backup

import (
	"encoding/binary"
	"math"

	"quorate/paxosgroup"
)

// The flags of an encoded entry.
const (
	flagEffective = 1 << iota
	flagContinues // term, region and incarnation are the previous entry's, and the number is the next
	flagsEnd
)

// AppendEntries encodes consecutive entries. Each is a series of unsigned varints, and of strings
// that follow their length:
//
//	kind, flags
//	unless flagContinues: term counter, term replica, number, incarnation, region
//	payload
func AppendEntries(dst []byte, entries []paxosgroup.Delivered) []byte {
	number := func(values ...uint64) {
		for _, v := range values {
			dst = binary.AppendUvarint(dst, v)
		}
	}
	var previous paxosgroup.Entry
	for _, d := range entries {
		e, flags := d.Entry, uint64(0)
		if d.Verdict == paxosgroup.Effective {
			flags |= flagEffective
		}
		if e.Term == previous.Term && e.Region == previous.Region && e.Incarnation == previous.Incarnation && e.Number == previous.Number+1 {
			flags |= flagContinues
		}
		number(uint64(e.Kind), flags)
		if flags&flagContinues == 0 {
			number(e.Term.Counter, uint64(e.Term.Replica), e.Number, uint64(e.Incarnation), uint64(len(e.Region)))
			dst = append(dst, e.Region...)
		}
		number(uint64(len(e.Payload)))
		dst = append(dst, e.Payload...)
		previous = e
	}
	return dst
}

// DecodeEntries decodes the entries of the slots after one, up to last, and returns the rest of
// its input. Payloads share memory with it.
func DecodeEntries(in []byte, after, last paxosgroup.Slot) (entries []paxosgroup.Delivered, rest []byte, err error) {
	bad := false
	number := func(limit uint64) uint64 {
		v, n := binary.Uvarint(in)
		if n <= 0 || v > limit {
			bad = true
			return 0
		}
		in = in[n:]
		return v
	}
	text := func() (b []byte) {
		n := number(math.MaxUint64)
		if bad = bad || n > uint64(len(in)); bad || n == 0 {
			return nil
		}
		b, in = in[:n:n], in[n:]
		return b
	}
	var e paxosgroup.Entry
	const entryBytesMin = 3
	entries = make([]paxosgroup.Delivered, 0, min(uint64(max(last, after)-after), uint64(len(in)/entryBytesMin), 1<<16))
	for slot := after; slot < last; slot++ {
		e.Kind = paxosgroup.EntryKind(number(math.MaxUint8))
		flags := number(flagsEnd - 1)
		if e.Number++; flags&flagContinues == 0 {
			e.Term = paxosgroup.Ballot{Counter: number(math.MaxUint64), Replica: paxosgroup.ReplicaID(number(math.MaxUint32))}
			e.Number, e.Incarnation, e.Region = number(math.MaxUint64), paxosgroup.Incarnation(number(math.MaxUint64)), string(text())
		}
		if e.Payload = text(); bad {
			return nil, nil, damaged("the entry of slot %d cannot be decoded", slot+1)
		}
		verdict := paxosgroup.Void
		if flags&flagEffective != 0 {
			verdict = paxosgroup.Effective
		}
		entries = append(entries, paxosgroup.Delivered{Slot: slot + 1, Entry: e, Verdict: verdict})
	}
	return entries, in, nil
}
