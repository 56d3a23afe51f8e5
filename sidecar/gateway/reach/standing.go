package reach

import (
	"cmp"

	"quorate/replication/sqltext"
)

// standing is where a session will be when the server has run all that was sent. An error may leave it elsewhere, which
// settle puts right.
type standing struct {
	open     bool              // a transaction has begun,
	block    bool              // and outlasts its request
	level    sqltext.Isolation // of that; 0: it is not known
	snapshot bool              // it has taken one
	awaited  bool              // and was planned as Repeatable

	path, usual setting           // search_path, and default_transaction_isolation
	usualLevel  sqltext.Isolation // the value of the second
	views       bool              // the session may have temporary ones
}

// setting is what is known of one that the server has to be asked for.
type setting struct {
	known   bool
	changed bool // by the session, so that a reset may change it again
	pending bool // in the running transaction, so that its end may
}

func (s *setting) change(may bool) {
	if may {
		*s = setting{changed: true, pending: true}
	}
}

func (s *standing) learn() { s.path.known, s.usual.known = true, true }

// fixed reports whether no wait can change what the transaction sees.
func (s *standing) fixed() bool { return s.awaited && s.level == sqltext.RepeatableRead }

// keepsSnapshot reports whether the transaction may have taken the snapshot with which its later statements read other shards.
func (s *standing) keepsSnapshot() bool {
	return s.snapshot && (s.level == sqltext.RepeatableRead || s.level == 0)
}

// begin takes the beginning of a statement. It reports whether that may fix the snapshot of later requests.
// A SERIALIZABLE transaction cannot read other shards.
func (s *standing) begin(work *sqltext.Work) (repeatable bool) {
	if !s.open && s.usual.known {
		s.level = s.usualLevel
	}
	s.open, s.block, s.snapshot, s.level = true, s.block || work.Begins, s.snapshot || work.Snapshot, cmp.Or(work.Isolation, s.level)
	repeatable = s.block && !s.awaited && s.keepsSnapshot()
	s.awaited = s.awaited || repeatable
	return repeatable
}

// finish takes the end of a statement.
func (s *standing) finish(work *sqltext.Work) {
	s.path.change(work.Resets && s.path.changed || work.Undoes && s.path.pending)
	s.usual.change(work.Resets && s.usual.changed || work.Undoes && s.usual.pending)
	if level := s.level; work.Ends {
		if s.end(); work.Begins {
			s.open, s.block, s.level = true, true, level
		}
	}
}

func (s *standing) endRequest() {
	if !s.block {
		s.end()
	}
}

func (s *standing) end() {
	for _, one := range []*setting{&s.path, &s.usual} {
		one.known, one.pending = one.known && !one.pending, false
	}
	s.open, s.block, s.level, s.snapshot, s.awaited = false, false, 0, false, false
}

// settle takes whether the server is in a transaction block.
func (s *standing) settle(block bool) {
	if s.open, s.block = block, block; !block {
		s.end()
	}
}
