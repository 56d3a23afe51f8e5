package sqltext

import (
	"regexp"
	"strings"
)

// Words is what one search for words finds in a text, in its quotes and comments too. The search needs no lexer and no memory,
// so it is the filter that spares most requests the rest of the analysis. A field that is false is certain; one that is true is not.
type Words struct {
	Sets        bool // SET or set_config
	Resets      bool // RESET or DISCARD
	Prepares    bool
	Deallocates bool
	Executes    bool
	Creates     bool
	Alters      bool

	NamesListen, NamesUnlisten bool // the word stands anywhere
	Listens, Unlistens         bool // it may be a command: it may begin a statement, or the text has DO

	NamesMute    bool // client_min_messages
	NamesCommit  bool // synchronous_commit or session_replication_role
	NamesDefault bool // a setting for the time zone, the style of dates or intervals, the encoding, or backslashes
	NamesLevel   bool // both parts of quorate.read
	NamesTCP     bool // a setting for keepalives, or tcp_user_timeout

	NamesSerializable bool // the word stands anywhere, or the text may set default_transaction_isolation

	Screened    bool // NOTIFY, pg_notify, xmin or EXECUTE: a follower may refuse the text whatever the catalogs have
	CallsOwn    bool // DO, or a call of something other than the most common functions of PostgreSQL
	RunsProgram bool // COPY may run a program

	effects, calls, schema bool // the filters of the analysis
}

// wordMax is longer than the words that are looked for.
const wordMax = 40

var copyWithProgram = regexp.MustCompile(`(?is)\bcopy\b.*\b(to|from)(\s|/\*.*\*/|--[^\n]*)+program\b`)

func (w *Words) search(text string) {
	var do, quorate, read, program bool
	var folded [wordMax]byte
	EachWord(text, func(word string, end int) {
		n := copy(folded[:], word)
		for i, c := range folded[:n] {
			if c >= 'A' && c <= 'Z' {
				folded[i] = c | 0x20
			}
		}
		w.CallsOwn = w.CallsOwn || mayBeCall(text[end:]) && !builtIn[string(folded[:n])]
		switch string(folded[:n]) {
		case "set", "set_config":
			w.effects, w.Sets = true, true
		case "reset":
			w.effects, w.Resets = true, true
		case "show", "setseed", "current_setting", "load", "query_to_xml", "query_to_xml_and_xmlschema", "ts_stat", "ts_rewrite":
			w.effects = true
		case "do":
			w.effects, w.CallsOwn, do = true, true, true
		case "u":
			w.effects = w.effects || strings.HasPrefix(text[end:], "&")
		case "insert", "update", "delete", "merge", "copy", "truncate":
			w.calls = true
		case "into", "drop", "grant", "revoke", "comment", "security", "refresh", "reindex", "import":
			w.schema = true
		case "create":
			w.schema, w.Creates = true, true
		case "alter":
			w.schema, w.Alters = true, true
		case "discard":
			w.Resets = true
		case "prepare":
			w.Prepares = true
		case "deallocate":
			w.Deallocates = true
		case "execute":
			w.Executes, w.Screened = true, true
		case "notify", "pg_notify", "xmin":
			w.Screened = true
		case "listen":
			w.NamesListen, w.Listens = true, w.Listens || mayBeginStatement(text[:end-len(word)])
		case "unlisten":
			w.NamesUnlisten, w.Unlistens = true, w.Unlistens || mayBeginStatement(text[:end-len(word)])
		case "client_min_messages":
			w.NamesMute = true
		case "synchronous_commit", "session_replication_role":
			w.NamesCommit = true
		case "timezone", "zone", "datestyle", "intervalstyle", "standard_conforming_strings", "client_encoding", "names":
			w.NamesDefault = true
		case "tcp_keepalives_idle", "tcp_keepalives_interval", "tcp_keepalives_count", "tcp_user_timeout":
			w.NamesTCP = true
		case "serializable":
			w.NamesSerializable = true
		case "default_transaction_isolation":
			w.NamesSerializable = w.NamesSerializable || w.Sets
		case "quorate":
			quorate = true
		case "read":
			read = true
		case "program":
			program = true
		default:
			w.effects = w.effects || strings.HasSuffix(string(folded[:n]), "_replication_slot")
		}
	})
	w.Listens, w.Unlistens = w.Listens || do && w.NamesListen, w.Unlistens || do && w.NamesUnlisten
	w.NamesLevel, w.RunsProgram = quorate && read, program && copyWithProgram.MatchString(text)
	w.calls = w.calls || w.effects || strings.ContainsAny(text, "(.")
}

// MayUse reports whether the text may call a routine, or write to a table, whose name has a word of a set. The set has the words in
// lower case, by NameOf and by TargetOf. Unlike EachCall, this also searches the body of a routine that the text creates.
func (a *Analysis) MayUse(words *Calls) (found bool) {
	writes := false
	EachWord(a.text, func(word string, end int) {
		found = found || mayBeCall(a.text[end:]) && words.Has(Lower(word)) || writes && words.Writes(Lower(word))
		writes = writes || beginsWrite(word)
	})
	return found
}

// mayBeginStatement takes the text before a word. A command follows a semicolon or a comment, which may end with its line.
func mayBeginStatement(before string) bool {
	before = strings.TrimRight(before, " \t\f\v")
	return before == "" || strings.IndexByte(";/\r\n", before[len(before)-1]) >= 0
}

// mayBeCall takes the text after a word, and reports whether the word may be the name of a function in a call.
func mayBeCall(after string) bool {
	for after != "" && (isSpace(after[0]) || after[0] == '$' || after[0] == '"') {
		after = after[1:]
	}
	return after != "" && (after[0] == '(' || after[0] >= 0x80) || strings.HasPrefix(after, "/*") || strings.HasPrefix(after, "--")
}

// builtIn are keywords and functions of PostgreSQL that often stand before a parenthesis and change no
// setting unseen. One that is missing here costs a question to the server for each request.
var builtIn = func() map[string]bool {
	all := map[string]bool{}
	for word := range strings.FieldsSeq(`all and any array as between by case cast coalesce distinct else except exists extract filter from
		greatest group having in intersect join lateral least limit not nullif offset on or over row select then union using values when where
		abs array_agg avg char concat count date_trunc decimal generate_series json_agg json_build_object jsonb_agg jsonb_build_object length
		lower max min now numeric rank round row_number string_agg substring sum timestamp to_char trim unnest upper varchar
		current_setting set set_config setseed timezone`) {
		all[word] = true
	}
	return all
}()

// EachWord calls f with each run of ASCII letters, digits and underscores, in quotes and comments
// too, and with the index at which it ends. The result is the same in all of PostgreSQL's encodings
// but those of clients that reuse ASCII bytes.
func EachWord[Text string | []byte](text Text, f func(word Text, end int)) {
	for i := 0; i < len(text); i++ {
		from := i
		for i < len(text) && text[i] < 0x80 && (isStart(text[i]) || isDigit(text[i])) {
			i++
		}
		if i > from {
			f(text[from:i], i)
		}
	}
}

// Identifiers returns the identifiers of a text, as the catalog would have them.
func Identifiers(text string) (all []string) {
	for _, t := range lex(text, false) {
		if t.identifier() {
			all = append(all, t.text)
		}
	}
	return all
}

// isOneOf compares a word in any case.
func isOneOf(word string, all ...string) bool {
	for _, one := range all {
		if len(word) == len(one) && strings.EqualFold(word, one) {
			return true
		}
	}
	return false
}
