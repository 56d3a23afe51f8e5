package tracker

import (
	"bytes"
	"encoding/binary"
	"regexp"
	"slices"
	"strings"

	"quorate/replication/sqltext"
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

	setters          setters
	mayChangeWatched bool
	setsDefault      bool // a statement may have set one of keptDefaults
	weakens          bool // a statement has named one of Weakening
	mayMute          bool // a statement of the running transaction, or one ahead of it, may change client_min_messages
	mutesAgain       bool // the client has prepared one, and may run it at any time
}

// Usage returns what the client's statements may have done so far. It changes with the next call of Sent.
func (t *Tracker) Usage() *Usage { return &t.usage }

// wordMax is longer than the words that are looked for.
const wordMax = 40

// statement takes the text of a statement, which may be cut off, or be prepared under a name unless that is nil.
// It reports whether the text has the word ALTER, and whether it may name the setting watched.
func (u *Usage) statement(text []byte, cut bool, name []byte, watched string, listens *listenWords, watches *watchWords) (alters, names bool) {
	named := len(name) > 0
	mutes, prepares := false, false
	sets, namesDefault, writes := false, false, false
	reads, calls := false, false // the text has to be read as SQL; it may call a routine of the database
	sqltext.EachWord(text, func(word []byte, end int) {
		call := mayBeCall(text[end:])
		var folded [wordMax]byte
		n := copy(folded[:], word)
		for i, c := range folded[:n] {
			if c >= 'A' && c <= 'Z' {
				folded[i] = c | 0x20
			}
		}
		listens.see(folded[:n], word, text[:end-len(word)], call)
		watches.see(folded[:n])
		writes = writes || sqltext.BeginsWrite(string(folded[:n]))
		switch string(folded[:n]) {
		case "set", "set_config":
			reads, sets = true, true
		case "reset", "show", "setseed", "current_setting", "load", "query_to_xml", "query_to_xml_and_xmlschema", "ts_stat", "ts_rewrite":
			reads = true
		case "do":
			reads, calls = true, true
		case muteSetting:
			mutes = true
		case "synchronous_commit", "session_replication_role":
			u.weakens = true
		case "execute":
			u.Lasting = u.Lasting || len(u.setters.named) > 0 // with arguments that no Bind shows
		case "alter":
			alters = true
		case "prepare":
			prepares = true
		case "program":
			u.RunsProgram = u.RunsProgram || sqltext.MayRunProgram(text)
		case "listen":
			u.NamesListen = true
		case "timezone", "zone", "datestyle", "intervalstyle", "standard_conforming_strings", "client_encoding", "names":
			namesDefault = true
		case "u":
			reads = reads || bytes.HasPrefix(text[end:], []byte("&"))
		case "create_replication_slot":
			u.CreatesSlot = u.CreatesSlot || createsSlot(text)
		default:
			reads = reads || bytes.HasSuffix(folded[:n], []byte("_replication_slot"))
			calls = calls || watched != "" && call && !builtIn[string(folded[:n])]
		}
	})
	u.mayMute, u.mutesAgain = u.mayMute || mutes, u.mutesAgain || mutes && (prepares || named)
	u.setsDefault = u.setsDefault || namesDefault && sets
	if writes || reads || bytes.ContainsAny(text, "(.") {
		sqltext.EachCall(string(text), u.Calls.Add)
	}
	var e sqltext.Effects
	switch {
	case cut:
		u.unreadable()
	case reads && name == nil:
		e = sqltext.Statement(string(text))
	case reads:
		e = sqltext.Prepared(string(text))
	}
	u.add(e)
	if name != nil {
		u.parsed(name, e.Parameters)
	}
	u.mayChangeWatched = u.mayChangeWatched || watched != "" && (calls || u.Computed || reads && slices.Contains(u.Names, watched))
	return alters, cut || slices.Contains(e.Names, watched)
}

// bound takes what a Bind runs: its parameters, or the text of the unnamed statement.
func (u *Usage) bound(b []byte, cut bool) {
	b = bytes.ToLower(b)
	u.mayMute = u.mayMute || cut || bytes.Contains(b, []byte(muteSetting))
	u.weakens = u.weakens || slices.ContainsFunc(Weakening, func(name string) bool { return bytes.Contains(b, []byte(name)) })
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

// mayBeCall reports whether a word that the text follows may be the name of a function in a call.
func mayBeCall(after []byte) bool {
	after = bytes.TrimLeft(after, "$\" \t\r\n\f\v")
	return len(after) > 0 && (after[0] == '(' || after[0] >= 0x80) || bytes.HasPrefix(after, []byte("/*")) || bytes.HasPrefix(after, []byte("--"))
}

// builtIn are keywords and functions of PostgreSQL that often stand before a parenthesis and change no
// setting. One that is missing here costs a question to the server for each request.
var builtIn = func() map[string]bool {
	all := map[string]bool{}
	for word := range strings.FieldsSeq(`all and any array as between by case cast coalesce distinct else except exists extract filter from
		greatest group having in intersect join lateral least limit not nullif offset on or over row select then union using values when where
		abs array_agg avg char concat count date_trunc decimal generate_series json_agg json_build_object jsonb_agg jsonb_build_object length
		lower max min now numeric rank round row_number string_agg substring sum timestamp to_char trim unnest upper varchar`) {
		all[word] = true
	}
	return all
}()

// slotCommand is the command of the replication protocol that creates a slot.
var slotCommand = regexp.MustCompile(`^\s*(?i:CREATE_REPLICATION_SLOT)\s*("(?:[^"]|"")*"|\w+)\s*(\w*)`)

// tableSync is the name of a slot with which a subscription copies a further table. It lasts as long as the
// copy.
var tableSync = regexp.MustCompile(`^"?pg_\d+_sync_\d+_`)

// createsSlot reports whether a command of the replication protocol creates a lasting slot.
func createsSlot(command []byte) bool {
	m := slotCommand.FindSubmatch(command)
	return m != nil && !tableSync.Match(m[1]) && !bytes.EqualFold(m[2], []byte("TEMPORARY"))
}
