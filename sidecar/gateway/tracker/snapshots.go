package tracker

import (
	"bytes"
	"encoding/binary"
	"slices"

	"quorate/replication/sqltext"
	"quorate/sidecar/postgres/pgwire"
)

// A follower's snapshot shows the leader's transaction ids as complete before the follower has their rows. So the gateway
// must know which requests ask for the snapshot, before the server gets them. See decision 0240.

const (
	// preparedUsesMax bounds the prepared statements that are told apart.
	preparedUsesMax = 4096
	// usedNamesMax bounds the names that are kept for all of them together.
	usedNamesMax = 1 << 15
)

// SnapshotFunctions are the functions of PostgreSQL that return the current snapshot, with their OIDs.
var SnapshotFunctions = map[string]uint32{"pg_current_snapshot": 5061, "txid_current_snapshot": 2944}

// SnapshotMark is a part of all their names.
const SnapshotMark = "current_snapshot"

// SnapshotReaders are the names by which a statement may run one of SnapshotFunctions through a routine or a view. The set
// is empty in most databases, and does not change once it is made.
type SnapshotReaders map[sqltext.Name]bool

var builtInReaders = func() SnapshotReaders {
	all := SnapshotReaders{sqltext.AnyName: true}
	for name := range SnapshotFunctions {
		all[sqltext.NameOf(name)] = true
	}
	return all
}()

// snapshots is what the tracker knows of the statements that may read the snapshot.
type snapshots struct {
	readers  func() SnapshotReaders // nil: the gateway does not ask
	prepared map[sqltext.Name]preparedUse
	names    int  // in all of prepared
	overflow bool // a statement that reads the snapshot had no room there
	choice   levelChoice
	screen   Screen     // nil: no statement is refused
	words    watchWords // of the last statement; they spare most statements a second reading
}

// preparedUse is what a prepared statement does when it runs.
type preparedUse struct {
	reads  bool           // as the database was when it was prepared
	names  []sqltext.Name // that it uses, because a routine or a view may be replaced later
	choice choiceStep

	references []sqltext.Reference // for the Screen,
	refused    bool                // and whether that had an objection when it was prepared
}

// WatchSnapshots makes ReadsSnapshot and ChoseLevel work.
func (t *Tracker) WatchSnapshots(readers func() SnapshotReaders) {
	t.snapshots = snapshots{readers: readers, prepared: map[sqltext.Name]preparedUse{}}
}

// ReadsSnapshot reports whether b, which the client sends next, completes a message that may read the current snapshot.
// Parse counts, because it can take the snapshot of a transaction.
func (t *Tracker) ReadsSnapshot(b []byte) (reads bool) {
	s := &t.snapshots
	if s.readers == nil {
		return false
	}
	readers := s.readers()
	var parsed []sqltext.Name // within b, so that what is known of these names is out of date
	t.up.eachCompleted(b, func(kind byte, body []byte, cut bool) {
		first, rest, _ := bytes.Cut(body, []byte{0})
		second, _, _ := bytes.Cut(rest, []byte{0})
		switch {
		case reads:
		case kind == query:
			reads = cut || s.textReads(first, readers)
		case kind == parse:
			reads, parsed = cut || s.textReads(second, readers), append(parsed, sqltext.PreparedOf(string(first)))
		case kind == bind:
			name := sqltext.PreparedOf(string(second))
			reads = !slices.Contains(parsed, name) && s.preparedReads(name, readers)
		case kind == functionCall && len(body) >= 4:
			reads = callReads(binary.BigEndian.Uint32(body), readers)
		}
	})
	return reads
}

// callReads takes the OID in a FunctionCall.
func callReads(oid uint32, readers SnapshotReaders) bool {
	for _, builtIn := range SnapshotFunctions {
		if oid == builtIn {
			return true
		}
	}
	return oid >= FirstOwnOID && len(readers) > 0
}

func (s *snapshots) textReads(text []byte, readers SnapshotReaders) (reads bool) {
	if len(readers) == 0 && !sqltext.Mentions(text, SnapshotMark) && !hasWord(text, "execute") {
		return false
	}
	sqltext.EachUse(string(text), func(name sqltext.Name) {
		reads = reads || builtInReaders[name] || readers[name] || s.preparedReads(name, readers)
	})
	return reads
}

func (s *snapshots) preparedReads(name sqltext.Name, readers SnapshotReaders) bool {
	p, known := s.prepared[name]
	if !known {
		return s.overflow
	}
	return p.reads || slices.ContainsFunc(p.names, func(used sqltext.Name) bool { return readers[used] })
}

// sent takes a whole message of the client. setting is Options.Watched.
func (s *snapshots) sent(kind byte, body []byte, cut bool, setting string) {
	first, rest, _ := bytes.Cut(body, []byte{0})
	second, _, _ := bytes.Cut(rest, []byte{0})
	switch kind {
	case query:
		s.choice.take(s.words.choiceIn(first, setting))
		s.prepareBySQL(first)
	case parse:
		s.prepare(sqltext.PreparedOf(string(first)), second, preparedUse{reads: cut, choice: s.words.choiceIn(second, setting)}, len(first) > 0)
		s.prepareBySQL(second)
	case bind:
		s.choice.take(s.prepared[sqltext.PreparedOf(string(second))].choice)
	case closeObject:
		if name, statement := bytes.CutPrefix(first, []byte("S")); statement {
			s.forget(sqltext.PreparedOf(string(name)))
		}
	}
}

func (s *snapshots) prepareBySQL(text []byte) {
	if s.words.prepares {
		sqltext.EachPrepare(string(text), func(name sqltext.Name) { s.prepare(name, text, preparedUse{}, true) })
	}
}

// prepare takes a statement. lasts says that it may be kept for long.
func (s *snapshots) prepare(name sqltext.Name, text []byte, p preparedUse, lasts bool) {
	p.references = s.referencesIn(text, lasts)
	p.refused = lasts && len(p.references) > 0 && s.screen.Judge(p.references) != nil
	s.forget(name)
	p.reads = p.reads || s.textReads(text, s.readers())
	if lasts && !p.reads {
		sqltext.EachUse(string(text), func(used sqltext.Name) { p.names = append(p.names, used) })
		slices.Sort(p.names)
		if p.names = slices.Clone(slices.Compact(p.names)); s.names+len(p.names) > usedNamesMax {
			p.names = nil
		}
	}
	if len(s.prepared) >= preparedUsesMax && !s.makeRoom() {
		s.overflow = s.overflow || p.reads
		return
	}
	s.prepared[name], s.names = p, s.names+len(p.names)
}

// makeRoom forgets a statement that neither reads the snapshot nor is refused, and reports whether there was one.
func (s *snapshots) makeRoom() bool {
	for name, p := range s.prepared {
		if !p.reads && !p.refused {
			s.forget(name)
			return true
		}
	}
	return false
}

func (s *snapshots) forget(name sqltext.Name) {
	s.names -= len(s.prepared[name].names)
	delete(s.prepared, name)
}

// eachCompleted visits the messages whose last byte is in b, as Sent will see them. It changes nothing.
func (in *inbound) eachCompleted(b []byte, visit func(kind byte, body []byte, cut bool)) {
	header, have, left, begun, cut := in.header, in.have, in.left, in.body, in.cut
	for ; ; have = 0 {
		if have < headerBytes {
			n := copy(header[have:], b)
			if b = b[n:]; have+n < headerBytes || !pgwire.WellFormed(header[:]) {
				return
			}
			left, begun, cut = pgwire.MessageBytes(header[:])-headerBytes, nil, false
		}
		if len(b) < left {
			return
		}
		body := b[:left]
		if len(begun) > 0 {
			body = slices.Concat(begun, body)
		}
		visit(header[0], body, cut)
		b = b[left:]
	}
}
