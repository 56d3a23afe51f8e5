package tracker

import (
	"bytes"
	"encoding/binary"
	"regexp"
	"slices"
	"strings"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/prepared"
)

const (
	namesMax     = 1024
	nameBytesMax = 256
	setConfigOID = 2078
	muteSetting  = "client_min_messages"
)

// Weakening are the settings with which a commit can return before the log has it, or reach the log without
// its session's tag.
var Weakening = []string{"synchronous_commit", "session_replication_role", "quorate.tag", "quorate.announced", "quorate.awaits"}

// moving are Quorate's settings that move with a session. The others belong to a transaction, a server or the
// start-up packet.
var moving = []string{"quorate.shard", "quorate.read", "quorate.commit", "quorate.keep_session", "quorate.brake"}

// Moves reports whether a name is that of a custom setting which moves with its session.
func Moves(name string) bool {
	return sqltext.IsCustom(name) && (!strings.HasPrefix(name, "quorate.") || slices.Contains(moving, name))
}

// Usage is what a client's statements may have done to its session, by their text. That they have
// failed, or were never run, makes no difference.
type Usage struct {
	// Effects are those of all statements together.
	sqltext.Effects
	// Calls are the names by which the client may have called a routine, or fired a trigger.
	Calls sqltext.Calls
	// NamesListen says that a statement has had the word LISTEN.
	NamesListen bool
	// RunsProgram says that a statement may have had COPY run a program.
	RunsProgram bool
	// NamesSerializable says that a statement has had the word SERIALIZABLE, or may have got it as the value of a setting.
	NamesSerializable bool

	namesTCP         bool
	mayChangeWatched bool
	setsDefault      bool // a statement may have set one of keptDefaults
	weakens          bool // a statement has named one of Weakening
	mayMute          bool // a statement of the running transaction, or one ahead of it, may change client_min_messages
}

// Usage returns what the client's statements may have done so far. It changes with the next call of Sent.
func (t *Tracker) Usage() *Usage { return &t.usage }

// statement takes a new statement with its words, and returns its effects. parsed says that a Parse has it.
func (u *Usage) statement(s *statement, words sqltext.Words, parsed bool) (e sqltext.Effects) {
	s.mark(mutes, words.NamesMute)
	u.mayMute, u.weakens = u.mayMute || words.NamesMute, u.weakens || words.NamesCommit
	u.NamesListen, u.RunsProgram = u.NamesListen || words.NamesListen, u.RunsProgram || words.RunsProgram
	u.NamesSerializable, u.namesTCP = u.NamesSerializable || words.NamesSerializable, u.namesTCP || words.NamesTCP
	s.mark(setsTCP, words.NamesTCP || words.Resets)
	u.setsDefault = u.setsDefault || words.NamesDefault && words.Sets
	s.analysis.EachCall(u.Calls.Add)
	if s.cut {
		u.unreadable()
		return e
	}
	e = s.analysis.Effects()
	s.mark(namesSetting|setsTCP, parsed && len(e.Parameters) > 0)
	u.add(e)
	return e
}

// boundValues takes the body of a Bind in lower case, whose values may be names of settings.
func (u *Usage) boundValues(lower []byte, cut bool) {
	u.mayMute = u.mayMute || cut || bytes.Contains(lower, []byte(muteSetting))
	u.namesTCP = u.namesTCP || bytes.Contains(lower, []byte("tcp_"))
	u.NamesSerializable = u.NamesSerializable || bytes.Contains(lower, []byte("serializable"))
	u.weakens = u.weakens || slices.ContainsFunc(Weakening, func(name string) bool { return bytes.Contains(lower, []byte(name)) })
}

// reencoded notes that the client has changed its encoding. Names that were sent before mean nothing in it.
func (u *Usage) reencoded() {
	u.Calls.UTF8 = false
	if slices.ContainsFunc(u.Names, func(name string) bool { return strings.ContainsFunc(name, func(r rune) bool { return r >= 0x80 }) }) {
		u.Computed, u.Lasting = true, true
	}
}

func (u *Usage) unreadable() {
	u.Computed, u.Lasting, u.Loads, u.mayMute = true, true, true, true
	u.Calls.Add(sqltext.AnyName)
	u.NamesListen = true
}

func (u *Usage) add(e sqltext.Effects) {
	u.Loads = u.Loads || e.Loads
	u.Sets, u.CreatesSlot = u.Sets || e.Sets, u.CreatesSlot || e.CreatesSlot
	u.Computed, u.Lasting = u.Computed || e.Computed, u.Lasting || e.Lasting
	for _, name := range e.Names {
		u.weakens = u.weakens || slices.Contains(Weakening, name)
		switch {
		case slices.Contains(u.Names, name):
		case len(u.Names) >= namesMax || len(name) > nameBytesMax:
			u.Computed, u.Lasting = true, true
		default:
			u.Names = append(u.Names, name)
		}
	}
}

// fastPath takes a FunctionCall, which names its function by number.
func (u *Usage) fastPath(body []byte) {
	if len(body) < 4 {
		return
	}
	switch oid := binary.BigEndian.Uint32(body); {
	case oid == setConfigOID:
		u.unreadable()
		u.mayChangeWatched = true
	case oid >= FirstOwnOID:
		u.Calls.Add(sqltext.AnyName)
		u.mayChangeWatched, u.NamesListen = true, true
	}
}

// slotCommand is the command of the replication protocol that creates a slot.
var slotCommand = regexp.MustCompile(`^\s*(?i:CREATE_REPLICATION_SLOT)\s*("(?:[^"]|"")*"|\w+)\s*(\w*)`)

// tableSync is the name of a slot with which a subscription copies a further table. It lasts as long as the
// copy.
var tableSync = regexp.MustCompile(`^"?pg_\d+_sync_\d+_`)

// createsSlot reports whether a command of the replication protocol creates a lasting slot.
func createsSlot(command []byte) bool {
	const begins = "create_r" // this spares other texts the regular expression
	if text := bytes.TrimSpace(command); len(text) < len(begins) || !bytes.EqualFold(text[:len(begins)], []byte(begins)) {
		return false
	}
	m := slotCommand.FindSubmatch(command)
	return m != nil && !tableSync.Match(m[1]) && !bytes.EqualFold(m[2], []byte("TEMPORARY"))
}

// boundNames takes the values of a Bind, and the numbers of the parameters that are names of lasting settings.
func (u *Usage) boundNames(parameters []int, values []byte) {
	for _, n := range parameters {
		value, ok := boundValue(values, n)
		switch setting := string(value); {
		case !ok || sqltext.IsHidden(setting):
			u.Lasting = true
		case sqltext.IsCustom(setting):
			u.add(sqltext.Effects{Names: []string{sqltext.Lower(setting)}, Sets: true})
		}
	}
}

// boundValue returns parameter n of a Bind message that begins with its format codes. A text is the same in
// both formats. NULL is nil.
func boundValue(b []byte, n int) (value []byte, ok bool) {
	if len(b) < 2 {
		return nil, false
	}
	formats := 2 + 2*int(binary.BigEndian.Uint16(b))
	if len(b) < formats+2 || n > int(binary.BigEndian.Uint16(b[formats:])) {
		return nil, false
	}
	for b = b[formats+2:]; n > 0; n-- {
		if len(b) < 4 {
			return nil, false
		}
		switch length := int(int32(binary.BigEndian.Uint32(b))); {
		case length > len(b)-4:
			return nil, false
		case length < 0:
			value, b = nil, b[4:]
		default:
			value, b = b[4:4+length], b[4+length:]
		}
	}
	return value, true
}

// discardedAll takes the ReadyForQuery after DISCARD ALL, which has reset all settings and dropped all named
// statements. That counts only if the client has sent nothing since, and no unnamed statement is left over.
func (t *Tracker) discardedAll() {
	unnamed := t.table.Confirmed(prepared.Target{})
	leftOver := unnamed != nil && !strings.HasPrefix(sqltext.Lower(unnamed.Text), "discard all")
	if !t.Due() && t.up.between() && !leftOver && t.requests.sent <= t.down.discardedBy+1 {
		t.usage.Lasting = t.usage.Loads
	}
}

// setConfigSearch finds the word set_config in a stream, in any case.
type setConfigSearch struct{ matched int }

func (s *setConfigSearch) in(b []byte) (found bool) {
	const word = "set_config"
	if len(b) > 2*len(word) && bytes.IndexByte(b, '_') < 0 { // only its ends can have a part of the word
		return s.in(b[:len(word)]) || s.in([]byte{0}) || s.in(b[len(b)-len(word):])
	}
	for _, c := range b {
		if c >= 'A' && c <= 'Z' {
			c |= 0x20
		}
		if c != word[s.matched] {
			s.matched = 0 // the first letter occurs only once in the word
		}
		if c == word[s.matched] {
			s.matched++
		}
		if s.matched == len(word) {
			s.matched, found = 0, true
		}
	}
	return found
}

// unwrapped are the fixed OIDs of the built-in functions that write large objects and logical messages. In
// the replicated database, wrappers have their names: see quorate.wrappers. lo_open is left out, because it
// writes nothing.
var unwrapped = []uint32{715, 764, 767, 955, 957, 964, 1004, 3172, 3457, 3460, 3577, 3578}

// isUnwrapped reports whether the body of a FunctionCall names one of these.
func isUnwrapped(body []byte) bool {
	return len(body) >= 4 && slices.Contains(unwrapped, binary.BigEndian.Uint32(body))
}
