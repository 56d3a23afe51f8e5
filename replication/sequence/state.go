package sequence

import (
	"math/bits"
	"time"
)

// Sample is the state of a database's sequences at one time: all of them if it is
// Whole, and otherwise those that moved or were changed since the previous sample.
type Sample struct {
	At     time.Time
	Whole  bool
	States []State
	// Unknown says that a further sequence has moved, which the catalogs do not show yet.
	Unknown bool

	// Of one that is not Whole.
	gone []name         // dropped since the previous sample
	at   map[uint32]int // index into States, by OID
}

// State is the state of one sequence.
type State struct {
	OID          uint32
	File         uint32 // its relfilenode, which changes with its definition and with RESTART
	Schema, Name string
	Start        int64
	Increment    int64 // below zero: descending
	Min, Max     int64
	LastValue    int64
	LogCount     int64 // number of values that will be handed out without a WAL record
	Called       bool  // LastValue was handed out
	Locked       bool  // could not be read: LastValue is a bound, not a reading
	Rest         Rest  // only in a sample of Recall
}

// Rest says what has become of a sequence that a promotion found at its last mark.
type Rest uint8

const (
	NoRest   Rest = iota // the promotion did not find it there
	AtMark               // it is still there, so that mark covers it
	LeftMark             // it has moved since, in either direction
)

// untouched reports whether the sequence is as CREATE SEQUENCE leaves it in every region.
func (s *State) untouched() bool { return !s.Called && s.LastValue == s.Start }

// reach returns the last value that was handed out, or will be without a WAL record. If
// none was, it returns the first.
func (s *State) reach() int64 {
	if !s.Called {
		return s.LastValue
	}
	return s.ahead(s.LastValue, uint64(max(s.LogCount, 0)))
}

// ahead returns the value that many steps after v, but not beyond the sequence's limit.
func (s *State) ahead(v int64, steps uint64) int64 {
	room, distance := s.room(v), s.stride()
	hi, lo := bits.Mul64(distance, steps)
	if hi != 0 || lo > room {
		lo = room
	}
	if s.Increment < 0 {
		return int64(uint64(v) - lo)
	}
	return int64(uint64(v) + lo)
}

// stride is the distance between values.
func (s *State) stride() uint64 {
	if s.Increment < 0 {
		return -uint64(s.Increment)
	}
	return uint64(s.Increment)
}

// room returns the distance from v to the end of the sequence's range.
func (s *State) room(v int64) uint64 {
	switch {
	case s.Increment < 0 && v > s.Min:
		return uint64(v) - uint64(s.Min)
	case s.Increment > 0 && v < s.Max:
		return uint64(s.Max) - uint64(v)
	}
	return 0
}

// beyond reports whether a comes after b in the direction of the sequence.
func (s *State) beyond(a, b int64) bool {
	if s.Increment < 0 {
		return a < b
	}
	return a > b
}

// distance returns how far a is beyond b; 0 if it is not.
func (s *State) distance(a, b int64) uint64 {
	if !s.beyond(a, b) {
		return 0
	}
	if s.Increment < 0 {
		return uint64(b) - uint64(a)
	}
	return uint64(a) - uint64(b)
}
