package decoding

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/entry"
)

// secondDecoding is the first oracle. It shares with capture neither the stream nor the parser, and with the
// reader of the log only the form in which a change is printed.
type secondDecoding struct {
	*round
	conn *pgx.Conn
	from pglogrepl.LSN // The slot has the commits after this position.
}

// commit is a transaction as one of the two decodings has it.
type commit struct {
	xid      uint32
	end      pglogrepl.LSN
	changes  []change
	streamed bool // The log has pieces of it.
}

type change struct {
	text string        // It is in the form of entry.Change.AppendJSON.
	at   pglogrepl.LSN // Only the second decoding knows it.
}

func (c change) isMessage() bool {
	return strings.HasPrefix(c.text, `{"op":"message"`) || strings.HasPrefix(c.text, `{"op":"ddl"`)
}

// beginSecondDecoding creates a replication slot, which ends with its session.
func (r *round) beginSecondDecoding() (*secondDecoding, error) {
	conn, err := connect(r.ctx, r.in.DSN(r.leader))
	if err != nil {
		return nil, err
	}
	d := &secondDecoding{round: r, conn: conn}
	if err := conn.QueryRow(r.ctx, "SELECT lsn::text FROM pg_create_logical_replication_slot($1, 'pgoutput', true)", r.schema).Scan(&d.from); err != nil {
		d.close()
		return nil, fmt.Errorf("create a replication slot: %w", err)
	}
	return d, nil
}

func (d *secondDecoding) close() { d.conn.Close(d.ctx) }

// decode returns the commits up to the newest mark, which the cluster has acknowledged.
func (d *secondDecoding) decode() ([]commit, error) {
	rows, _ := d.conn.Query(d.ctx, `SELECT lsn::text, data FROM pg_logical_slot_get_binary_changes($1, NULL, NULL,
		'proto_version', '1', 'publication_names', $2, 'messages', 'true')`, d.schema, catalog.DefaultPublication)
	var (
		commits, marked []commit
		open            commit
		at              pglogrepl.LSN
		data            []byte
	)
	tables := relations{}
	_, err := pgx.ForEachRow(rows, []any{&at, &data}, func() error {
		message, err := pglogrepl.Parse(data)
		if err != nil {
			return err
		}
		switch m := message.(type) {
		case *pglogrepl.BeginMessage:
			open = commit{xid: m.Xid}
		case *pglogrepl.CommitMessage:
			if open.end = m.TransactionEndLSN; len(open.changes) > 0 {
				if commits = append(commits, open); strings.Contains(open.changes[0].text, `"table":"marks"`) {
					marked = commits
				}
			}
		default:
			if c, logged := tables.change(m); logged {
				open.changes = append(open.changes, change{string(c.AppendJSON(nil)), at})
			}
		}
		return nil
	})
	return marked, err
}

// relations has the last description of each table.
type relations map[uint32]*entry.Relation

// change converts a message of pgoutput, and reports whether it belongs in the log.
func (known relations) change(message pglogrepl.Message) (c entry.Change, logged bool) {
	switch m := message.(type) {
	case *pglogrepl.RelationMessage:
		relation := &entry.Relation{Schema: m.Namespace, Name: m.RelationName}
		for _, column := range m.Columns {
			relation.Columns = append(relation.Columns, entry.Column{Name: column.Name, Key: column.Flags&1 != 0})
		}
		known[m.RelationID] = relation
	case *pglogrepl.InsertMessage:
		c = entry.Change{Op: entry.Insert, Relation: known[m.RelationID], New: values(m.Tuple)}
	case *pglogrepl.UpdateMessage:
		c = entry.Change{Op: entry.Update, Relation: known[m.RelationID], OldKind: m.OldTupleType, Old: values(m.OldTuple), New: values(m.NewTuple)}
	case *pglogrepl.DeleteMessage:
		c = entry.Change{Op: entry.Delete, Relation: known[m.RelationID], OldKind: m.OldTupleType, Old: values(m.OldTuple)}
	case *pglogrepl.TruncateMessage:
		c = entry.Change{Op: entry.Truncate, Cascade: m.Option&1 != 0, Restart: m.Option&2 != 0}
		for _, id := range m.RelationIDs {
			c.Truncate = append(c.Truncate, known[id])
		}
		return c, true
	case *pglogrepl.LogicalDecodingMessage:
		c = entry.Change{Op: entry.Message, Prefix: m.Prefix, Content: m.Content}
		if m.Prefix == entry.DDLPrefix {
			c.Op = entry.DDL
		}
		local := strings.HasPrefix(m.Prefix, entry.ReservedPrefix) && !strings.HasPrefix(m.Prefix, entry.DDLPrefix) || m.Prefix == entry.MessagesPrefix
		return c, m.Transactional && !local
	}
	return c, c.Relation != nil && c.Relation.Schema != entry.LocalSchema
}

func values(tuple *pglogrepl.TupleData) (row []entry.Value) {
	if tuple == nil {
		return nil
	}
	for _, column := range tuple.Columns {
		row = append(row, entry.Value{Kind: entry.ValueKind(column.DataType), Data: column.Data})
	}
	return row
}

// logged returns the commits of the round's database in the cluster's log, from the slot's beginning up to a position.
func (d *secondDecoding) logged(last pglogrepl.LSN) (commits []commit, err error) {
	out, err := d.Paxosctl("log", "read", "--changes", "-o", "json", "--from", fmt.Sprint(d.unread))
	if err != nil {
		return nil, fmt.Errorf("paxosctl log read: %w: %s", err, out[max(0, len(out)-500):])
	}
	hasPieces := map[uint32]bool{}
	for text := range strings.Lines(out) {
		var e struct {
			Slot, Xid               uint64
			Kind, Verdict, Database string
			EndLSN                  string `json:"end_lsn"`
			Changes                 []json.RawMessage
		}
		if err := json.Unmarshal([]byte(text), &e); err != nil {
			return nil, fmt.Errorf("paxosctl log read: %w: %.500s", err, text)
		}
		d.unread = e.Slot
		c := commit{xid: uint32(e.Xid), streamed: hasPieces[uint32(e.Xid)]}
		hasPieces[c.xid] = c.streamed || e.Kind == "piece"
		if e.Kind != "transaction" && e.Kind != "commit" || e.Verdict != "effective" || (e.Database == furtherDatabase) != (d.database == furtherDatabase) {
			continue
		}
		if c.end, err = pglogrepl.ParseLSN(e.EndLSN); err != nil {
			return nil, err
		}
		for _, raw := range e.Changes {
			var text string
			if err := json.Unmarshal(raw, &text); err != nil {
				return nil, err
			}
			c.changes = append(c.changes, change{text: text})
		}
		if d.from < c.end && c.end <= last {
			commits = append(commits, c)
		}
	}
	return commits, nil
}

// compareWithLog returns a finding unless both decodings have the same transactions.
func (d *secondDecoding) compareWithLog() error {
	want, err := d.decode()
	if err != nil {
		return fmt.Errorf("decode the WAL again: %w", err)
	}
	if len(want) == 0 {
		return fmt.Errorf("the second decoding lacks mark %d", d.marks)
	}
	got, err := d.logged(want[len(want)-1].end)
	if err != nil {
		return err
	}
	for i, w := range want {
		if i == len(got) || got[i].xid != w.xid {
			return &finding{"the log has other transactions", fmt.Sprintf("its commit %d of the round should be transaction %d", i+1, w.xid), w.xid}
		}
		if found := compareChanges(w.changes, got[i].changes); found != nil {
			found.xid, found.detail = w.xid, fmt.Sprintf("transaction %d, %s", w.xid, found.detail)
			return found
		}
		d.count(got[i])
	}
	return nil
}

func (d *secondDecoding) count(c commit) {
	counts := d.tally.counts
	counts[countCompared]++
	for _, change := range c.changes {
		if strings.HasPrefix(change.text, `{"op":"message","prefix":"outbox"`) {
			counts[countMessages]++
		}
	}
	if !c.streamed {
		return
	}
	counts[countStreamed]++
	if slices.ContainsFunc(d.transcript, func(l line) bool { return l.tx != nil && l.tx.xid == c.xid && l.tx.rolledBack && l.tx.overtaken }) {
		counts[countAtRisk]++
	}
}

// The kinds of the findings in a transaction's changes.
const (
	lostMessage  = "the log lacks a message"
	lostValue    = "the log lacks a value"
	otherChanges = "the log has other changes"
)

// compareChanges returns the first difference. A message and the rows of the next record have one position,
// and the server may send them in either order.
func compareChanges(want, got []change) *finding {
	want = slices.Clone(want)
	for i := range max(len(want), len(got)) {
		w, g := change{text: "nothing more"}, change{text: "nothing more"}
		if i < len(got) {
			g = got[i]
		}
		for j := i + 1; j < len(want) && want[i].text != g.text && want[j].at == want[i].at; j++ {
			if tied := want[j]; tied.text == g.text && tied.isMessage() != want[i].isMessage() {
				want = slices.Insert(slices.Delete(want, j, j+1), i, tied)
			}
		}
		if i < len(want) {
			w = want[i]
		}
		if w.text == g.text {
			continue
		}
		kind := otherChanges
		if w.isMessage() && !slices.ContainsFunc(got, func(c change) bool { return c.text == w.text }) {
			kind = lostMessage
		} else if lacksColumns(w.text, g.text) {
			kind = lostValue
		}
		return &finding{kind: kind, detail: fmt.Sprintf("change %d:\nthe WAL has %s\nthe log has %s", i+1, shortened(w.text), shortened(g.text))}
	}
	return nil
}

// lacksColumns reports whether two changes are of one row, and the second has fewer columns.
func lacksColumns(want, got string) bool {
	var w, g struct{ New map[string]json.RawMessage }
	return json.Unmarshal([]byte(want), &w) == nil && json.Unmarshal([]byte(got), &g) == nil &&
		len(g.New) > 0 && len(g.New) < len(w.New) && bytes.Equal(w.New["id"], g.New["id"])
}

// shortened leaves out the middle of a long text.
func shortened(text string) string {
	if len(text) <= 400 {
		return text
	}
	return text[:200] + "…" + text[len(text)-200:]
}
