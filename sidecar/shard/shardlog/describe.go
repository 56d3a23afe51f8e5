package shardlog

import (
	"bytes"
	"errors"
	"fmt"
	"strings"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/sidecar/cluster"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
)

// Title describes an entry of the log without the changes of a transaction, and returns its
// payload if it has one.
func Title(d paxosgroup.Delivered) (e admin.LogEntry, p entry.Payload, err error) {
	e = admin.LogEntry{
		Slot: d.Slot, Kind: d.Entry.Kind.String(), Term: d.Entry.Term, Number: d.Entry.Number, Region: d.Entry.Region,
		Incarnation: d.Entry.Incarnation, Effective: d.Verdict == paxosgroup.Effective, Bytes: uint64(len(d.Entry.Payload)),
	}
	switch d.Entry.Kind {
	case paxosgroup.KindConfig:
		m, err := paxosgroup.DecodeMembership(d.Entry.Payload)
		if err != nil {
			return e, p, fmt.Errorf("slot %d: %w", d.Slot, err)
		}
		for _, member := range m.Members {
			e.Detail += fmt.Sprintf("%s=%d(%s) ", member.Region, member.ID, cluster.MemberKind(member.Kind))
		}
		return e, p, nil
	case paxosgroup.KindData:
	default:
		return e, p, nil
	}
	if p, err = entry.Decode(d.Entry.Payload); err != nil {
		return e, p, fmt.Errorf("slot %d: %w", d.Slot, err)
	}
	e.Xid, e.EndLSN, e.Database = p.Header.Xid, p.Header.EndLSN, p.Header.Database
	if !p.Header.CommitTime.IsZero() {
		e.Time = p.Header.CommitTime
	}
	if p.Header.Trace != (entry.Trace{}) {
		e.Trace = fmt.Sprintf("%x", p.Header.Trace.TraceID)
	}
	switch p.Type {
	case entry.TypeMarks:
		e.Kind = "marks"
		for _, m := range p.Marks {
			e.Detail += fmt.Sprintf("%s.%s=%d ", m.Schema, m.Name, m.Value)
		}
	case entry.TypePlacement:
		e.Kind = "placement"
		e.Detail = fmt.Sprintf("shard %s is %s", p.Placement.Shard, p.Placement.Step)
	case entry.TypeReplicationSlot:
		e.Kind, e.Detail = "record", "replication slots"
	case entry.TypeFragment:
		e.Kind = "fragment"
		e.Detail = fmt.Sprintf("fragment %d of attempt %d", p.Fragment, p.Attempt)
	case entry.TypePiece:
		e.Kind = "piece"
		e.Detail = fmt.Sprintf("piece %d of attempt %d, not committed yet", p.Fragment, p.Attempt)
	case entry.TypeGivenUp:
		e.Kind = "given up"
		e.Detail = fmt.Sprintf("the pieces of attempt %d", p.Attempt)
	case entry.TypeCommit:
		e.Kind = "commit"
		e.Detail = diagnosis.Counted(p.Fragment, "fragment")
	case entry.TypeTransaction:
		e.Kind = "transaction"
	}
	return e, p, nil
}

// MayChangeDatabases is a quick test whether a body may have a message with entry.DatabasePrefix.
func MayChangeDatabases(body []byte) bool { return bytes.Contains(body, []byte(entry.DatabasePrefix)) }

// Describe describes an entry of the log in text.
func Describe(d paxosgroup.Delivered, log Log, relations *entry.RelationCache, changes bool) (admin.LogEntry, error) {
	e, p, err := Title(d)
	if err != nil || p.Type != entry.TypeTransaction && p.Type != entry.TypeCommit {
		return e, err
	}
	r := entry.NewReader(relations)
	var totals entry.Totals
	var databases []string // what it does to them
	body := func(b []byte) error {
		if !MayChangeDatabases(b) {
			return totals.AddRows(r, b)
		}
		r.Feed(b)
		for {
			c, ok, err := r.Next()
			if err != nil || !ok {
				return err
			}
			totals.Add(&c)
			if c.Op == entry.Message && c.Prefix == entry.DatabasePrefix {
				change, err := catalog.DecodeDatabaseChange(c.Content)
				if err != nil {
					return err
				}
				if change.Step != catalog.DatabasePart {
					databases = append(databases, fmt.Sprintf("%s database %q (%s)", change.Step, change.Name, change.ID))
				}
			}
		}
	}
	eachBody := func(f func([]byte) error) error { return f(p.Body) }
	if p.Type == entry.TypeCommit {
		if !e.Effective {
			return e, nil
		}
		eachBody = func(f func([]byte) error) error { return Fragments(log, d, p, f) }
		e.Bytes = p.Header.BodyBytes
	}
	err = eachBody(body)
	if _, truncated := errors.AsType[*TruncatedError](err); truncated {
		e.Detail += ", of which the first are truncated"
		return e, nil
	}
	if err != nil {
		return e, fmt.Errorf("slot %d: %w", d.Slot, err)
	}
	if len(databases) > 0 {
		e.Detail = strings.Join(databases, ", ")
	}
	for _, t := range totals.Tables {
		e.Tables = append(e.Tables, admin.TableRows{Table: t.Schema + "." + t.Name, Rows: t.Inserts + t.Updates + t.Deletes})
	}
	if changes {
		e.Changes = func(each func(string) error) error { return eachBody(asLines(entry.NewReader(relations), each)) }
	}
	return e, nil
}

// asLines returns a function that takes the parts of a body, and calls each with every change in them as JSON.
func asLines(r *entry.Reader, each func(line string) error) func([]byte) error {
	return func(part []byte) error {
		r.Feed(part)
		for {
			c, ok, err := r.Next()
			if err != nil || !ok {
				return err
			}
			if err := each(string(c.AppendJSON(nil))); err != nil {
				return err
			}
		}
	}
}
