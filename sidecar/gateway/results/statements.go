package results

import (
	"bytes"
	"hash/maphash"

	"quorate/replication/sqltext"
)

const (
	// preparedMax and writersMax bound what is remembered. Then all is forgotten, which costs only results.
	preparedMax = 8192
	writersMax  = 256
)

var seed = maphash.MakeSeed()

// statement is what matters of one.
type statement struct {
	access sqltext.Access
	// call is a digest of a query up to its first parenthesis, which mostly ends with the name of a function and has no
	// values yet; 0: it has no parenthesis.
	call uint64
}

func statementOf(text []byte) statement {
	s := statement{access: sqltext.AccessOf(text)}
	if s.access != sqltext.ReadsRows {
		return s
	}
	if before, _, ok := bytes.Cut(text, []byte{'('}); ok {
		s.call = maphash.Bytes(seed, before)
	}
	return s
}

// and returns what a request runs that has both statements.
func (s statement) and(next statement) statement {
	if s.access == sqltext.NoRows || next.access == sqltext.NoRows {
		return statement{}
	}
	return statement{access: max(s.access, next.access), call: max(s.call, next.call)}
}

// statements are those of a session. They may differ from the server's, for example after a Parse that has failed.
// That only decides whether an answer is recorded: the client's gateway knows what a request has run.
type statements struct {
	unnamed  statement
	prepared map[uint64]statement // by the digests of their names
	// writers are the calls of the queries that have written. Other queries are left alone, so that reads cost nothing.
	writers map[uint64]bool
}

// parse takes the body of a Parse message.
func (all *statements) parse(body []byte) {
	name, rest, _ := bytes.Cut(body, []byte{0})
	text, _, _ := bytes.Cut(rest, []byte{0})
	if len(name) == 0 {
		all.unnamed = statementOf(text)
		return
	}
	if all.prepared == nil || len(all.prepared) >= preparedMax {
		all.prepared = map[uint64]statement{}
	}
	all.prepared[maphash.Bytes(seed, name)] = statementOf(text)
}

// bound returns the statement of a Bind message.
func (all *statements) bound(body []byte) statement {
	_, rest, _ := bytes.Cut(body, []byte{0})
	name, _, _ := bytes.Cut(rest, []byte{0})
	if len(name) == 0 {
		return all.unnamed
	}
	return all.prepared[maphash.Bytes(seed, name)]
}

// close takes the body of a Close message.
func (all *statements) close(body []byte) {
	if name, isStatement := bytes.CutPrefix(body, []byte("S")); isStatement {
		delete(all.prepared, maphash.Bytes(seed, bytes.TrimSuffix(name, []byte{0})))
	}
}

// mayWrite reports whether a statement is expected to write, within one transaction.
func (all *statements) mayWrite(s statement) bool {
	return s.access == sqltext.WritesRows || s.access == sqltext.ReadsRows && all.writers[s.call]
}

// wrote takes a statement that has.
func (all *statements) wrote(s statement) {
	if s.access != sqltext.ReadsRows || s.call == 0 {
		return
	}
	if all.writers == nil || len(all.writers) >= writersMax {
		all.writers = map[uint64]bool{}
	}
	all.writers[s.call] = true
}
