package conversations

import (
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgproto3"
)

type messages = []pgproto3.FrontendMessage

var syncs, flushes = messages{&pgproto3.Sync{}}, messages{&pgproto3.Flush{}}

func query(sql string) messages { return messages{&pgproto3.Query{String: sql}} }

// style is how a driver sends a statement.
type style int

const (
	simple  style = iota // with its arguments as literals
	unnamed              // as the unnamed statement
	closed               // under a new name, which it closes afterwards
	cached               // under a new name, which it uses again later
	styles
)

// prepared is a named statement that the client has sent. The server lacks it if that request has failed.
type prepared struct {
	name string
	statement
}

// cacheMax bounds the statements that a client keeps, apart from a series.
const cacheMax = 40

// newName returns a name for a statement or a portal. PostgreSQL reads only the first 63 bytes of a long one.
func (s *session) newName() string {
	s.names++
	name := fmt.Sprint("n", s.names, "_")
	if oneIn(s.random, 20) {
		name += strings.Repeat("n", drawSize(s.random, 512)%1024)
	}
	return name
}

func (s *session) remember(st statement) (name string) {
	name = s.newName()
	s.prepared = append(s.prepared, prepared{name, st})
	return name
}

func (s *session) forget(i int) (name string) {
	name = s.prepared[i].name
	s.prepared = slices.Delete(s.prepared, i, i+1)
	return name
}

func parse(name string, st statement) messages {
	const text = 25
	return messages{&pgproto3.Parse{Name: name, Query: st.sql, ParameterOIDs: slices.Repeat([]uint32{text}, len(st.args))}}
}

func bind(portal, name string, st statement) messages {
	m := &pgproto3.Bind{DestinationPortal: portal, PreparedStatement: name}
	for _, arg := range st.args {
		m.Parameters = append(m.Parameters, []byte(arg))
	}
	return messages{m}
}

func closing(kind byte, name string) messages {
	return messages{&pgproto3.Close{ObjectType: kind, Name: name}}
}

// run returns the messages that run a statement which is prepared, in a portal that may have a name and may be closed.
func (s *session) run(name string, st statement) messages {
	r, portal := s.random, ""
	if oneIn(r, 5) {
		portal = s.newName()
	}
	all := bind(portal, name, st)
	if oneIn(r, 2) {
		all = append(all, &pgproto3.Describe{ObjectType: 'P', Name: portal})
	}
	if st.selects && oneIn(r, 8) {
		all = append(all, &pgproto3.Execute{Portal: portal, MaxRows: 1})
	}
	all = append(all, &pgproto3.Execute{Portal: portal})
	if portal != "" && oneIn(r, 2) {
		all = append(all, closing('P', portal)...)
	}
	return all
}

// inStyle returns the messages for one statement, without a Sync.
func (s *session) inStyle(how style, st statement) messages {
	switch how {
	case simple:
		return query(st.inlined())
	case unnamed:
		return slices.Concat(parse("", st), s.run("", st))
	case closed:
		name := s.newName()
		return slices.Concat(parse(name, st), s.run(name, st), closing('S', name))
	}
	name := s.remember(st)
	return slices.Concat(parse(name, st), s.run(name, st))
}

// sized makes some statements longer, so that their text, their message or their request has a size near a bound.
func (s *session) sized(st statement) statement {
	r := s.random
	size := s.nextSize
	if s.nextSize = 0; size == 0 && oneIn(r, 4) {
		size = drawSize(r, sizeMax)
	}
	if size == 0 {
		return st
	}
	missing := size - pick(r, len(st.sql), len(st.inlined()), len(encode(slices.Concat(parse("", st), bind("", "", st), messages{&pgproto3.Execute{}}, syncs))))
	const marks = len("/**/")
	switch last := len(st.args) - 1; {
	case missing < marks:
	case size <= st.lastMax && !oneIn(r, 3):
		st.args = append(slices.Clone(st.args[:last]), st.args[last]+filler(r, missing+pick(r, 0, len(st.sql))))
	case oneIn(r, 3):
		st.sql = "/*" + filler(r, missing-marks) + "*/" + st.sql
	case oneIn(r, 2):
		st.sql += "/*" + filler(r, missing-marks) + "*/"
	default:
		st.sql += strings.Repeat(" ", missing)
	}
	return st
}

func (s *session) drawStyle() style {
	if oneIn(s.random, 3) {
		return style(s.random.IntN(int(styles)))
	}
	return s.habit
}

// drawRequest returns messages that get one ReadyForQuery.
func (s *session) drawRequest() (all messages) {
	r, how := s.random, s.drawStyle()
	var texts []string
	for range pick(r, 1, 1, 1, 2, 4) {
		switch {
		case how == simple:
			texts = append(texts, s.sized(pick(r, s.drawStatement, s.drawStatement, s.drawStatement, s.drawSQLPrepared)()).inlined())
		case oneIn(r, 12):
			all = append(all, s.inStyle(unnamed, s.sized(s.drawSQLPrepared()))...)
		case len(s.prepared) > cacheMax:
			all = append(all, closing('S', s.forget(r.IntN(len(s.prepared))))...)
		case len(s.prepared) > 0 && how == cached && !oneIn(r, 3):
			again := pick(r, s.prepared...)
			all = append(all, s.run(again.name, again.statement)...)
		default:
			all = append(all, s.inStyle(how, s.sized(s.drawStatement()))...)
		}
		if oneIn(r, 10) {
			all = append(all, flushes...)
		}
	}
	if how == simple {
		return query(strings.Join(texts, ";"))
	}
	return append(all, syncs...)
}

// step sends one request, or a few that belong together.
func (s *session) step() {
	switch r := s.random; r.IntN(20) {
	case 0, 1, 2:
		var all messages
		for range 2 + r.IntN(4) {
			all = append(all, s.drawRequest()...)
		}
		s.exchange(all)
	case 3, 4:
		s.describeFirst()
	case 5:
		s.flushFirst()
	case 6:
		s.keepPortal()
	case 7:
		s.copyIn()
	case 8:
		pick(r, s.callFunction, s.changeSchema)()
	default:
		s.exchange(s.drawRequest())
	}
}

// describeFirst prepares a statement in one request, and runs it in the next.
func (s *session) describeFirst() {
	st := s.sized(s.drawStatement())
	name := pick(s.random, "", s.newName())
	s.exchange(parse(name, st), messages{&pgproto3.Describe{ObjectType: 'S', Name: name}}, syncs)
	if !s.failed {
		s.exchange(s.run(name, st), syncs)
	}
	s.exchange(closing('S', name), syncs)
}

// flushFirst waits for answers in the middle of a request.
func (s *session) flushFirst() {
	for range 1 + s.random.IntN(2) {
		if s.exchange(s.inStyle(pick(s.random, unnamed, closed), s.sized(s.drawStatement())), flushes); s.failed {
			break
		}
	}
	s.exchange(syncs)
}

// keepPortal reads a portal in several requests, and may close its statement before the first row.
// It leaves the portal alone after an error, because PostgreSQL 15 can crash on a portal whose transaction has failed.
func (s *session) keepPortal() {
	r := s.random
	st, name, portal := s.sized(pick(r, s.drawRead, s.drawSetter)()), s.newName(), s.newName()
	s.exchange(query("BEGIN"), parse(name, st), bind(portal, name, st), pick(r, nil, closing('S', name)), syncs)
	for range 1 + r.IntN(3) {
		if s.status == 'T' {
			s.exchange(messages{&pgproto3.Execute{Portal: portal, MaxRows: uint32(r.IntN(3))}}, pick(r, nil, s.inStyle(unnamed, s.sized(s.drawRead()))), syncs)
		}
	}
	s.exchange(pick(r, nil, closing('P', portal)), closing('S', name), syncs, query(pick(r, "COMMIT", "COMMIT", "ROLLBACK")))
}

// copyIn sends rows, with or without waiting until the server asks for them.
func (s *session) copyIn() {
	r := s.random
	if s.reads {
		return
	}
	var rows []byte
	for range pick(r, 0, 1, 3, 20) {
		rows = fmt.Appendf(rows, "%d\t%s\n", r.IntN(50), filler(r, pick(r, 1, 1, 1, drawSize(r, 64<<10))))
	}
	if oneIn(r, 8) {
		rows = append(rows, "no number\tv\n"...)
	}
	var data messages
	for chunk := range slices.Chunk(rows, max(drawSize(r, 64<<10), len(rows)/100)) {
		data = append(data, &pgproto3.CopyData{Data: chunk})
	}
	if oneIn(r, 4) {
		data = append(data, &pgproto3.CopyFail{Message: "given up"})
	} else {
		data = append(data, &pgproto3.CopyDone{})
	}
	how := pick(r, simple, unnamed)
	start := s.inStyle(how, s.sized(plain("COPY %s FROM STDIN", s.table)))
	// A server that reads rows ends the session at any other message but Sync and Flush.
	start = slices.DeleteFunc(start, func(m pgproto3.FrontendMessage) bool { _, closes := m.(*pgproto3.Close); return closes })
	var end messages
	if how != simple {
		end = syncs
	}
	if oneIn(r, 2) {
		s.exchange(start, data, end)
	} else if s.exchange(start, end); s.copying {
		s.exchange(data, end)
	}
}

// callFunction uses the protocol's own message for a call.
func (s *session) callFunction() {
	const md5OfText = 2311
	s.exchange(messages{&pgproto3.FunctionCall{Function: md5OfText, Arguments: [][]byte{[]byte(filler(s.random, drawSize(s.random, sizeMax)))}}})
}

// changeSchema replaces a view that only this session reads. A shard's schema can change only while the shard is folded.
func (s *session) changeSchema() {
	if s.reads || s.home == shard || s.status != 'I' || !oneIn(s.random, 3) {
		return
	}
	replace := plain("CREATE OR REPLACE VIEW %s_view AS SELECT v FROM %s.names", s.table, pick(s.random, "one", "two"))
	if how := pick(s.random, simple, unnamed); how == simple {
		s.exchange(s.inStyle(how, s.sized(replace)))
	} else {
		s.exchange(s.inStyle(how, s.sized(replace)), syncs)
	}
	s.exchange(query(s.sized(plain("SELECT min(v) FROM %s_view", s.table)).sql))
}

// series repeats a statement as an application's loop does: one by one, or in pipelines with one or many Syncs.
// A session's series alternate between settings and work. A long one has thousands of statements, and does not write.
func (s *session) series(long bool) {
	r := s.random
	s.endTransaction()
	how, draw := s.habit, s.drawSetter
	if s.seriesDone++; s.seriesDone%2 == 0 {
		how, draw = s.drawStyle(), pick(r, s.drawRead, s.drawWrite)
	}
	first := draw()
	for len(first.sql) > 200 || strings.Contains(first.sql, "repeat") || strings.Contains(first.sql, "series") {
		first = draw() // a large answer would only take time
	}
	count := pick(r, 256, 256, 512)
	switch {
	case !first.selects:
		count = 64
	case long:
		count = powerOfTwo(r, 1<<10, 1<<10, 16<<10)
	}
	count += r.IntN(5) - 1
	perExchange, syncsEach, kept := pick(r, 1, 7, count, count), oneIn(r, 2), len(s.prepared)
	perExchange = max(perExchange, count/100)
	var all messages
	for i := 1; i <= count; i++ {
		st := first
		st.sql += fmt.Sprintf(" /* %d */", i) // a text of its own
		all = append(all, s.inStyle(how, st)...)
		sends := i%perExchange == 0 || i == count
		if how != simple && (syncsEach || sends) {
			all = append(all, syncs...)
		}
		if sends {
			s.exchange(all)
			all = nil
		}
	}
	for len(s.prepared) > kept+cacheMax {
		all = append(all, closing('S', s.forget(kept))...)
	}
	s.exchange(all, syncs)
}
