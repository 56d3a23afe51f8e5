package verdict

import (
	"bytes"
	"fmt"
	"slices"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// stretch is what matters in consecutive slots of a log. It never changes.
type stretch struct {
	facts   []fact
	placed  paxosgroup.Slot // of the last placement; 0: it has none
	bytes   int             // without those of running transactions, which any session can write without a bound
	commits []uint64        // the attempts of the large transactions that commit here
}

// fact is an effective entry that has a tag, or that a session may have caused without one.
type fact struct {
	slot     paxosgroup.Slot
	region   string
	tag      entry.Tag
	xid      uint64
	result   []byte
	untagged bool
	running  bool // it counts only if its attempt commits
	attempt  uint64
}

func readStretch(log Log, s span) (*stretch, error) {
	p := &stretch{}
	for next := s.first; next <= s.last; {
		batch, err := log.Read(next, readBytes)
		if err != nil {
			return nil, err
		}
		if len(batch) == 0 || batch[0].Slot != next {
			return nil, fmt.Errorf("slot %d is missing", next)
		}
		for i := 0; i < len(batch) && next <= s.last; i, next = i+1, next+1 {
			if err := p.add(&batch[i]); err != nil {
				return nil, fmt.Errorf("slot %d: %w", next, err)
			}
		}
	}
	return p, nil
}

func (p *stretch) add(d *paxosgroup.Delivered) error {
	if d.Verdict != paxosgroup.Effective || d.Entry.Kind != paxosgroup.KindData {
		p.bytes += len(d.Entry.Payload)
		return nil
	}
	payload, err := entry.Decode(d.Entry.Payload)
	if err != nil {
		return err
	}
	running := payload.Type == entry.TypePiece
	if !running {
		p.bytes += len(d.Entry.Payload)
	}
	switch payload.Type {
	case entry.TypePlacement:
		if payload.Placement.Step.MovesShard() { // no other step changes which logs have commits
			p.placed = d.Slot
		}
	case entry.TypeCommit:
		p.commits = append(p.commits, payload.Attempt)
	}
	f := fact{slot: d.Slot, region: d.Entry.Region, tag: payload.Header.Tag, xid: payload.Header.Xid, untagged: onBehalf(&payload), running: running, attempt: payload.Attempt}
	if f.tag != 0 || f.untagged {
		f.result = bytes.Clone(payload.Result) // or it would keep the body in memory
		p.facts = append(p.facts, f)
	}
	return nil
}

// The prefixes of messages as a body has them.
var (
	globalsMessage = []byte(entry.GlobalsPrefix + "\x00")
	schemaMessages = func() (all [][]byte) {
		for _, prefix := range entry.SchemaPrefixes {
			all = append(all, []byte(prefix+"\x00"))
		}
		return all
	}()
)

// onBehalf reports whether an entry may do what another session than its writer has asked for. The sidecar
// writes such entries for commands on roles, settings and databases, and for tables and indexes that no event trigger has reported.
// A state of roles includes the changes of all sessions, not only those of its sender. Records of replication
// slots do not count, because a session that may use these slots gets no tag, and so no verdict.
//
// It errs to one side: rows may contain the same bytes, and the schema changes of a session without a tag
// look like the sidecar's. A fragment has no tag, nor has a piece of a running transaction.
func onBehalf(p *entry.Payload) bool {
	has := func(message []byte) bool {
		return bytes.Contains(p.Body, message) || (p.Type == entry.TypeFragment || p.Type == entry.TypePiece) && cutThrough(p.Body, message)
	}
	return has(globalsMessage) || p.Header.Tag == 0 && slices.ContainsFunc(schemaMessages, has)
}

// cutThrough reports whether a fragment ends or begins with half of a text or more. If a text is divided
// between two fragments, one of them does.
func cutThrough(fragment, text []byte) bool {
	for n := len(text) / 2; n < len(text); n++ {
		if bytes.HasSuffix(fragment, text[:n]) || bytes.HasPrefix(fragment, text[len(text)-n:]) {
			return true
		}
	}
	return false
}
