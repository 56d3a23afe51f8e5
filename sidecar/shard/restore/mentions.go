package restore

import (
	"bytes"
	"fmt"
	"slices"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/replay"
	"quorate/sidecar/shard/shardlog"
)

// mentions notes the transactions of the first database that may concern the further ones, while main's log is
// surveyed. Only these have to be decoded. A row that holds the text of a prefix makes one more of them.
type mentions struct {
	databases, roles []paxosgroup.Slot                  // of their commits
	firstCommits     map[entry.Database]paxosgroup.Slot // of each further database

	running map[uint64]mention // in pieces and fragments, by transaction id
}

type mention struct {
	databases, roles bool
	tail             []byte // of the last body, which may end within a prefix
}

// seamBytes is more than the length of either prefix.
const seamBytes = 32

// read takes in the next body of a transaction.
func (m *mention) read(body []byte) {
	var seam []byte
	if m.tail != nil {
		seam = append(m.tail, body[:min(len(body), seamBytes)]...)
	}
	for _, text := range [][]byte{seam, body} {
		if bytes.Contains(text, []byte(entry.CommandPrefix)) {
			m.databases = m.databases || shardlog.MayChangeDatabases(text)
			m.roles = m.roles || bytes.Contains(text, []byte(entry.GlobalsPrefix))
		}
	}
	if m.tail = body; len(body) < seamBytes && seam != nil {
		m.tail = seam
	}
	m.tail = m.tail[max(0, len(m.tail)-seamBytes):]
}

// learn takes in an effective payload of main's log.
func (m *mentions) learn(slot paxosgroup.Slot, p *entry.Payload) {
	if m.running == nil {
		m.running, m.firstCommits = make(map[uint64]mention), make(map[entry.Database]paxosgroup.Slot)
	}
	if id := p.Header.Database; id != entry.FirstDatabase {
		if p.Type.IsCommit() && m.firstCommits[id] == 0 {
			m.firstCommits[id] = slot
		}
		return
	}
	xid := p.Header.Xid
	has := m.running[xid]
	switch has.read(p.Body); {
	case p.Type == entry.TypePiece || p.Type == entry.TypeFragment:
		has.tail = bytes.Clone(has.tail)
		m.running[xid] = has
	case p.Type.IsCommit():
		delete(m.running, xid)
		if has.databases {
			m.databases = append(m.databases, slot)
		}
		if has.roles {
			m.roles = append(m.roles, slot)
		}
	}
}

// upTo returns the beginning of an ascending list.
func upTo(slots []paxosgroup.Slot, last paxosgroup.Slot) []paxosgroup.Slot {
	n, _ := slices.BinarySearch(slots, last+1)
	return slots[:n]
}

// messages yields the contents of the messages with a prefix, of the first database's transaction in a slot of main's log.
func (p *Plan) messages(slot paxosgroup.Slot, prefix string, yield func(content []byte) error) error {
	log := p.history.group(backup.MainGroup)
	entries, err := log.Read(slot, 0)
	if err == nil && len(entries) == 0 {
		err = errEnd
	}
	if err != nil {
		return fmt.Errorf("slot %d: %w", slot, err)
	}
	tx, err := shardlog.ReplayTransaction(log, entries[0], entry.FirstDatabase)
	if err != nil || tx == nil {
		return err
	}
	err = Changes(entry.NewReader(entry.NewRelationCache()), tx, func(c *entry.Change) error {
		if c.Op != entry.Message || c.Prefix != prefix {
			return nil
		}
		return yield(c.Content)
	})
	if err != nil {
		return fmt.Errorf("slot %d: %w", slot, err)
	}
	return nil
}

// Changes yields those of a transaction. Each is valid until yield returns.
func Changes(r *entry.Reader, tx *replay.Transaction, yield func(*entry.Change) error) error {
	r.Reset()
	var change entry.Change
	each := func(body []byte) (err error) {
		for r.Feed(body); ; {
			var ok bool
			if change, ok, err = r.Next(); err != nil || !ok {
				return err
			}
			if err := yield(&change); err != nil {
				return err
			}
		}
	}
	if tx.Fragments != nil {
		return tx.Fragments(each)
	}
	return each(tx.Payload.Body)
}
