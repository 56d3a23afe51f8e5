package tracker

import (
	"bytes"

	"quorate/replication/sqltext"
)

// The holder of an advisory lock may only watch its connection, so it must lose both together. A reading of the
// session's state finds the locks that outlast a transaction. The others are known only by the text of statements.

// lockersMax bounds the prepared statements that are told apart.
const lockersMax = 256

// stakes says whether the session must end with its open transaction.
type stakes struct {
	named    bool            // by a statement since the session was last idle
	prepared map[uint64]bool // the statements that name one, by the digests of their names
	always   bool            // any request may run such a statement
}

// namesStake also finds the setting with which a session chooses its fate. What a lost transaction has made of that
// is not known. Functions that only unlock do not count: the pool of asyncpg calls one at each use.
func namesStake(text []byte) bool {
	return sqltext.Mentions(text, "_advisory_lock") || sqltext.Mentions(text, "_advisory_xact_lock") || sqltext.Mentions(text, "keep_session")
}

// sent takes a whole message of the client.
func (s *stakes) sent(kind byte, body []byte) {
	first, rest, _ := bytes.Cut(body, []byte{0})
	switch kind {
	case query:
		s.named = s.runs(first) || s.named
	case parse:
		text, _, _ := bytes.Cut(rest, []byte{0})
		switch runs := s.runs(text); {
		case !runs && len(first) == 0:
			delete(s.prepared, 0)
		case !runs:
		case len(s.prepared) >= lockersMax:
			s.always = true
		case s.prepared == nil:
			s.prepared = map[uint64]bool{nameDigest(first): true}
		default:
			s.prepared[nameDigest(first)] = true
		}
	case bind:
		s.named = s.named || len(s.prepared) > 0 && s.prepared[nameDigest(rest)]
	}
}

// runs reports whether a text may name one when it runs.
func (s *stakes) runs(text []byte) bool {
	if !namesStake(text) {
		return len(s.prepared) > 0 && hasWord(text, "execute")
	}
	s.always = s.always || hasWord(text, "prepare")
	return true
}

// EndsWithTransaction reports whether the session must end if it loses its open transaction, whatever it has asked for.
func (t *Tracker) EndsWithTransaction() bool { return t.stakes.named || t.stakes.always }
