package tracker

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"
	"unsafe"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/prepared"
)

// The tracker has one record for each statement, in one prepared.Table. The text of a statement counts for Usage when the client
// sends it. Its traits count whenever it runs, so that their effects outlive the record.

// The traits of a statement. Each says what the statement may do when it runs.
const (
	changesSession prepared.Traits = 1 << iota // in a way that only the server can tell
	hasSteps                                   // it changes the session in a way that the tracker follows
	namesSetting                               // a parameter is the name of a lasting setting
	changesWatched                             // see Options.Watched
	mutes                                      // it changes client_min_messages
	endsSession                                // the session cannot outlast the loss of its transaction: see namesLock
	listens                                    // it changes the session's channels
	looksUpTypes
	changesSetting // any setting, even for one transaction; only with a Screen
	setsTCP        // see Options.SetsTCP
	objectionable  // the Screen had an objection when it was prepared
	isDeferred     // the server has Placeholder instead
	hasLostTypes   // the description of its parameters was too long to read
)

// cacheBytesMax bounds the analyses that are cached.
const cacheBytesMax = 32 << 10

// Statement is one that the client has prepared with a Parse message.
type Statement struct {
	Name, Text string
	Types      []uint32 // the parameters' types; 0 or missing: the server has inferred it, and the client has not asked

	shape uint64 // a digest of the first description that the client has got, see shapeOf; 0: the client has not asked
}

// statement is the record of a Query, a Parse or a PREPARE.
type statement struct {
	Statement
	number uint64 // the number of its request
	traits prepared.Traits
	choice choiceStep

	cut          bool // the text is too long to be read
	bySQL        bool // PREPARE has made it, so it has works instead of an analysis, and any unlisted trait
	used         bool // the server has answered a Bind of it; only the unnamed statement has this
	described    bool // the client has got a description of its columns
	toldOwnTypes bool // it takes types of the database, and the client was told their OIDs

	analysis *sqltext.Analysis
	works    []sqltext.Work
	steps    []sqltext.Step // only with Options.Keeps
	columns  uint64         // a digest of the last description, see columnsDigest
	deferred []byte         // with isDeferred, the body of its Parse message after the name
}

// Weight implements prepared.Record.
func (s *statement) Weight() (int, prepared.Traits) {
	size := int(unsafe.Sizeof(*s)) + len(s.Name) + 4*len(s.Types) + len(s.deferred) + len(s.steps)*int(unsafe.Sizeof(sqltext.Step{}))
	if s.analysis != nil {
		size += s.analysis.Size()
	}
	for _, work := range s.works {
		size += int(unsafe.Sizeof(work)) + len(work.Uses)*int(unsafe.Sizeof(sqltext.Use{}))
	}
	return size, s.traits
}

func (s *statement) mark(trait prepared.Traits, has bool) {
	if has {
		s.traits |= trait
	}
}

// commands returns what the statement does to its transaction. The statement may be nil.
func (s *statement) commands() []sqltext.Command {
	if s == nil || s.analysis == nil {
		return nil
	}
	return sqltext.Commands(s.analysis.Text())
}

// allWorks returns what the statement's text shows of its work. The statement may be nil.
func (s *statement) allWorks() []sqltext.Work {
	switch {
	case s == nil:
		return nil
	case s.analysis == nil:
		return s.works
	}
	return s.analysis.Works()
}

// statementIn returns a new record, without traits, for a Query or a Parse, and its text. It returns nil for other messages.
func (t *Tracker) statementIn(kind byte, body []byte, cut bool) (s *statement, text []byte) {
	var name []byte
	switch kind {
	case query:
	case parse:
		name, body, _ = bytes.Cut(body, []byte{0})
	default:
		return nil, nil
	}
	text, types, _ := bytes.Cut(body, []byte{0})
	masked, changed := sqltext.MaskSecondBytes(text, t.encoding())
	s = &statement{Name: string(name[:min(len(name), prepared.NameBytes)]), Types: typeList(types), cut: cut, analysis: t.cache.analyses[string(masked)]}
	if s.analysis == nil {
		s.analysis = t.Analyze(text)
	}
	if s.Text = s.analysis.Text(); changed {
		s.Text = string(text)
	}
	return s, text
}

// typeList reads a count and as many OIDs of types.
func typeList(b []byte) (types []uint32) {
	for b = b[min(2, len(b)):]; len(b) >= 4; b = b[4:] {
		types = append(types, binary.BigEndian.Uint32(b))
	}
	return types
}

// classify gives a new record its traits, and notes what its text may do to the session. parsed says that a Parse has it.
func (t *Tracker) classify(s *statement, text []byte, parsed bool) {
	words := s.analysis.Words()
	var executed prepared.Traits // by EXECUTE, with arguments that no Bind shows
	if words.Executes {
		executed = t.possible()
	}
	s.number, s.traits = t.requests.sent+1, executed&(endsSession|listens)
	t.usage.Lasting = t.usage.Lasting || executed&namesSetting != 0
	t.refused = t.refused || t.limits.Roles && sqltext.ChangesRoles(s.analysis.Text())

	effects := t.usage.statement(s, words, parsed)
	if s.Text != s.analysis.Text() {
		t.usage.reencoded() // the names that the analysis has found are not the client's
	}
	t.usage.CreatesSlot = t.usage.CreatesSlot || !parsed && createsSlot(text)
	if words.Alters {
		t.altered(s.analysis.Text())
	}
	t.types.statement(s, text)
	t.watching(s, words, effects, text)
	t.listening(s, words)
	if t.options.Keeps {
		t.keeping(s, text, parsed)
	}
	s.mark(changesSetting, t.screen != nil && (words.Sets || words.Resets))
	s.mark(objectionable, t.screen != nil && (s.Name != "" || words.Prepares) && t.objection(s) != nil)
	if words.Prepares { // a DO block may prepare unseen, and a routine may execute unseen
		t.hidden |= s.traits & (changesWatched | mutes | endsSession)
	}
}

// unlisted returns the traits that a statement may have if PREPARE has made it, or if the table lacks it.
func (t *Tracker) unlisted() prepared.Traits { return t.hidden | t.table.Forgotten() }

// possible returns the traits that any statement with a name may have.
func (t *Tracker) possible() prepared.Traits { return t.table.Listed() | t.unlisted() }

// enter gives the table a message, and the record from statementIn. It returns the candidates for the message's statement.
func (t *Tracker) enter(number uint64, kind byte, body []byte, s *statement) []*statement {
	candidates := t.table.Sent(number, kind, body, s)
	if t.requests.unmatched { // the table has ceased to follow the server
		return nil
	}
	if s = prepared.Newest(candidates); s == nil || s.analysis == nil || kind != query && kind != execute {
		return candidates
	}
	if words := s.analysis.Words(); words.Prepares || words.Deallocates {
		t.table.Runs(number, s.analysis.Works(), func(work sqltext.Work) *statement {
			work.Prepares = 0
			return &statement{bySQL: true, works: []sqltext.Work{work}, traits: s.traits & objectionable}
		})
	}
	return candidates
}

// bound notes what the statement of a Bind may do, which is one of the candidates.
func (t *Tracker) bound(candidates []*statement, body []byte, cut bool) {
	_, rest, _ := bytes.Cut(body, []byte{0})
	_, values, hasNames := bytes.Cut(rest, []byte{0})
	var traits prepared.Traits
	switch {
	case t.requests.unmatched, cut && !hasNames:
		traits = ^traits
	case len(candidates) == 0:
		traits = t.unlisted()
	}
	t.usage.Lasting = t.usage.Lasting || traits&namesSetting != 0
	for _, s := range candidates {
		if traits |= s.traits; s.bySQL {
			traits |= t.hidden
		}
		if s.traits&namesSetting != 0 {
			t.usage.boundNames(s.analysis.Effects().Parameters, values)
		}
		t.turn.Channels = t.turn.Channels || s.Name == "" && !s.bySQL && s.number <= t.turn.doubted
	}
	if t.usage.Computed {
		lower := bytes.ToLower(body)
		t.usage.boundValues(lower, cut)
		t.watch.boundValues(lower, t.options.Watched)
	}
	t.runs(traits, prepared.Newest(candidates), values)
}

// runs notes the traits of a Query or of a Bind. The statement is nil if the table lacks it. Only a Bind has values.
func (t *Tracker) runs(traits prepared.Traits, s *statement, values []byte) {
	if s != nil {
		t.choice.take(s.choice)
	}
	if traits == 0 {
		return
	}
	t.memory.changed = t.memory.changed || traits&changesSession != 0
	t.watch.pending = t.watch.pending || traits&changesWatched != 0
	t.usage.mayMute = t.usage.mayMute || traits&mutes != 0
	t.namedLock = t.namedLock || traits&endsSession != 0
	t.turn.Channels = t.turn.Channels || traits&listens != 0
	// The verdict on the next request may depend on the search path or the default isolation level, which only an idle server can tell.
	t.up.pauses = t.up.pauses || traits&changesSetting != 0 && t.screen != nil && (t.usage.NamesSerializable || !t.screen.OnlyWords())
	if traits&looksUpTypes != 0 {
		t.types.lately, t.types.open = true, true
	}
	if s != nil && s.traits&setsTCP != 0 && t.usage.namesTCP && t.options.SetsTCP != nil {
		for _, step := range sqltext.Steps([]byte(s.Text)) {
			if step = step.Bind(func(n int) ([]byte, bool) { return boundValue(values, n) }); step.Kind == sqltext.Sets || step.Kind == sqltext.ResetsAll {
				t.options.SetsTCP(step.Setting)
			}
		}
	}
}

// Works returns what the statement of a Query, a Parse or a Bind does; false: that is not known.
func (t *Tracker) Works(m Message) ([]sqltext.Work, bool) {
	s := m.statement
	if s == nil || s.cut || s.analysis == nil && s.works == nil {
		return nil, false
	}
	if m.Kind != bind {
		t.cache.add(s.analysis)
	}
	return s.allWorks(), true
}

// PreparedWorks is Works for the statement that has a name when the server runs the message which the caller has just got.
func (t *Tracker) PreparedWorks(name sqltext.Name) ([]sqltext.Work, bool) {
	if t.requests.unmatched {
		return nil, false
	}
	return t.Works(Message{Kind: bind, statement: only(t.table.Candidates(prepared.Target{Name: name}))})
}

// only returns the statement that a message certainly uses; nil: there are several candidates with different texts, or none.
func only(candidates []*statement) *statement {
	newest := prepared.Newest(candidates)
	if slices.ContainsFunc(candidates, func(s *statement) bool { return s != newest && (s.bySQL || s.Text != newest.Text) }) {
		return nil
	}
	return newest
}

// analysisCache has the texts for which somebody has asked for Works. So a look ahead and Sent share one analysis, and so do
// the repetitions of a text.
type analysisCache struct {
	analyses map[string]*sqltext.Analysis
	bytes    int
}

func (c *analysisCache) add(a *sqltext.Analysis) {
	if c.analyses == nil {
		c.analyses = map[string]*sqltext.Analysis{}
	}
	if c.analyses[a.Text()] == nil {
		c.analyses[a.Text()], c.bytes = a, c.bytes+a.Size()
	}
}

// trim empties a cache that is too large. It is called when the messages of a look ahead have been taken.
func (c *analysisCache) trim() {
	if c.bytes > cacheBytesMax {
		*c = analysisCache{}
	}
}

// Statements returns the named statements that the client has prepared with Parse messages.
func (t *Tracker) Statements() (all []Statement) {
	for _, s := range t.table.All() {
		if !s.bySQL {
			all = append(all, s.Statement)
		}
	}
	slices.SortFunc(all, func(a, b Statement) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// named returns the confirmed record of a statement whose name the server has listed; nil: the table lacks it.
func (t *Tracker) named(name string) *statement {
	return t.table.Confirmed(prepared.Target{Name: prepared.NameOf([]byte(name))})
}

// adopt returns a record for a statement that the server has and the table lacks. body is that of its Parse after the name.
func (t *Tracker) adopt(name string, body []byte) *statement {
	s, text := t.statementIn(parse, append([]byte(name+"\x00"), body...), false)
	t.classify(s, text, true)
	return s
}

// put stores the record of a statement with a name, or a change of the record's weight.
func (t *Tracker) put(s *statement) { t.table.Put(prepared.NameOf([]byte(s.Name)), s) }

// parseBody returns the body of the Parse message that makes the statement, without its name.
func (s Statement) parseBody() []byte {
	body := binary.BigEndian.AppendUint16(append([]byte(s.Text), 0), uint16(len(s.Types))) // the server has accepted this count
	for _, oid := range s.Types {
		body = binary.BigEndian.AppendUint32(body, oid)
	}
	return body
}

// unusedUnnamed returns the server's unnamed statement, if the client has yet to use it. PostgreSQL does not list that
// statement. replaced says that the client has sent another one.
func (t *Tracker) unusedUnnamed() (s *statement, replaced bool) {
	if s = t.table.Confirmed(prepared.Target{}); s == nil || s.used {
		return nil, false
	}
	newest := prepared.Newest(t.table.Candidates(prepared.Target{}))
	return s, newest != nil && newest != s
}

// needsItsServer reports whether the client is about to use an unnamed statement that cannot be prepared elsewhere.
func (t *Tracker) needsItsServer() bool {
	s, replaced := t.unusedUnnamed()
	return s != nil && !replaced && (s.cut || s.toldOwnTypes)
}

// Unnamed returns the body of the Parse message of the server's unnamed statement, if the client has yet
// to use that; otherwise nil.
func (t *Tracker) Unnamed() []byte {
	if s, replaced := t.unusedUnnamed(); s != nil && !replaced && !s.cut {
		return append([]byte{0}, s.parseBody()...)
	}
	return nil
}

// heardOfStatements takes a message of the server. r is the request that the server was working on, and done says that the
// message has finished it.
func (t *Tracker) heardOfStatements(r *request, done bool, kind byte, body []byte, whole bool) {
	if done || kind != readyForQuery { // the other ReadyForQuery is for a Sync within a COPY that has failed
		t.table.Received(r.number, kind, body)
	}
	if kind == parseComplete && t.options.Keeps { // only the server can tell the names of the database's types
		s := t.table.Confirmed(r.target)
		t.memory.changed = t.memory.changed || s != nil && s.Name != "" && s.OwnTypes()
	}
	if r.bindsUnnamed && done {
		if s := t.table.Confirmed(prepared.Target{}); s != nil {
			s.used = true
		}
	}
	if r.kind != describe || kind != parameterDescription && kind != rowDescription && kind != noData {
		return
	}
	switch s := t.table.Confirmed(r.target); {
	case s == nil || s.bySQL:
	case kind == parameterDescription:
		t.describedParameters(s, body, whole)
	case s.Name != "":
		s.described, s.columns = true, columnsDigest(body, whole)
		if s.shape == 0 && t.options.Keeps {
			s.shape = shapeOf(body, whole)
		}
	}
}

func (t *Tracker) describedParameters(s *statement, body []byte, whole bool) {
	told := Statement{Types: typeList(body)}
	if s.toldOwnTypes = !whole || told.OwnTypes(); s.Name == "" {
		return
	}
	t.memory.changed = t.memory.changed || told.OwnTypes() != s.OwnTypes()
	s.Types = told.Types
	s.mark(hasLostTypes, !whole)
	t.put(s)
}

// OwnTypes reports whether the statement takes types that the database defines.
func (s Statement) OwnTypes() bool {
	return slices.ContainsFunc(s.Types, func(oid uint32) bool { return oid >= FirstOwnOID })
}

// Fits reports whether the client reads the statement's results correctly if a server describes them with the body of a
// RowDescription or of NoData. Drivers decode values by the description that they got first.
func (s Statement) Fits(description []byte) bool {
	return s.shape == 0 || s.shape == shapeOf(description, true)
}

// The layout of a column in a RowDescription, after its name.
const typeAt, modifierEnd, columnBytes = 6, 16, 18

// columnsDigest covers the names and types in a RowDescription or NoData; 0: they are not known.
func columnsDigest(body []byte, whole bool) uint64 {
	if !whole {
		return 0
	}
	h := uint64(14695981039346656037) // FNV-1a
	for b := body[min(2, len(body)):]; len(b) > 0; {
		name, rest, _ := bytes.Cut(b, []byte{0})
		if len(rest) < columnBytes {
			return 0
		}
		for _, part := range [...][]byte{name, rest[typeAt:modifierEnd]} {
			for _, c := range part {
				h = (h ^ uint64(c)) * 1099511628211
			}
		}
		b = rest[columnBytes:]
	}
	return h
}

// shapeOf is columnsDigest without the OIDs of the database's own types, some of which differ among regions.
func shapeOf(description []byte, whole bool) uint64 {
	const fitsNone = 1
	if !whole {
		return fitsNone
	}
	masked := bytes.Clone(description)
	for b := masked[min(2, len(masked)):]; ; {
		_, column, _ := bytes.Cut(b, []byte{0})
		if len(column) < columnBytes {
			return columnsDigest(masked, true)
		}
		binary.BigEndian.PutUint32(column[typeAt:], min(FirstOwnOID, binary.BigEndian.Uint32(column[typeAt:])))
		b = column[columnBytes:]
	}
}
