package sqlviews

import (
	"encoding/hex"
	"errors"
	"fmt"
	"slices"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/shardlog"
)

// logRowsMax bounds how many transactions are added to quorate.log at once.
const logRowsMax = 20_000

// logRows reads the judged entries from next on, and advances next.
func logRows(s *shard.Shard, db entry.Database, next *logEnd) ([]catalog.LogRow, error) {
	learned := s.Snapshot().Learned
	log := shardlog.SmallReads{Log: s.Group()}
	var rows []catalog.LogRow
	describe := describer{log: log, database: db, reader: entry.NewReader(s.Commits().Relations())}
	for next.next <= learned && len(rows) < logRowsMax {
		batch, err := log.Read(next.next, shardlog.SmallReadBytes)
		if errors.Is(err, runner.ErrCompacted) { // truncated before it could be shown
			next.skip(s.Group().Status().Base + 1)
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("transaction log: read slot %d: %w", next.next, err)
		}
		if next.gap {
			rows = append(rows, catalog.LogRow{Slot: uint64(next.next), Gap: true})
			next.gap = false
		}
		rows = slices.Grow(rows, len(batch))
		for i := range batch {
			d := &batch[i]
			if d.Slot > learned {
				break
			}
			next.next = d.Slot + 1
			if d.Verdict != paxosgroup.Effective {
				continue
			}
			switch d.Entry.Kind {
			case paxosgroup.KindOpening:
				rows = append(rows, catalog.LogRow{Slot: uint64(d.Slot), Opening: catalog.OpeningOf(d.Entry.Region, uint64(d.Entry.Incarnation))})
			case paxosgroup.KindData:
				row, ok, err := describe.row(d)
				if err != nil {
					s.Logger().Error("entry missing from quorate.log: cannot decode it", "slot", d.Slot, "err", err)
					rows = append(rows, catalog.LogRow{Slot: uint64(d.Slot), Gap: true}) // or quorate.outcome would say "never" of it
				} else if ok {
					rows = append(rows, row)
				}
			}
		}
	}
	return rows, nil
}

// describer describes transactions as quorate.log shows them. Most are like the one before,
// and then share the names of its tables.
type describer struct {
	log      shardlog.Log
	database entry.Database // the tables of others are not named
	reader   *entry.Reader
	totals   entry.Totals
	tables   []string // names of totals.Tables
}

// row returns false for an entry that is no transaction.
func (s *describer) row(d *paxosgroup.Delivered) (catalog.LogRow, bool, error) {
	p, err := entry.Decode(d.Entry.Payload)
	if err != nil || p.Type != entry.TypeTransaction && p.Type != entry.TypeCommit {
		return catalog.LogRow{}, false, err
	}
	row := catalog.LogRow{Slot: uint64(d.Slot), Transaction: p.Header.Xid, Time: p.Header.CommitTime, Region: d.Entry.Region, Incarnation: uint64(d.Entry.Incarnation), Bytes: uint64(len(d.Entry.Payload))}
	if p.Header.Trace != (entry.Trace{}) {
		row.Trace = hex.EncodeToString(p.Header.Trace.TraceID[:])
	}
	if p.Type == entry.TypeCommit {
		row.Bytes = p.Header.BodyBytes
	}
	if row.Elsewhere = p.Header.Database != s.database; row.Elsewhere { // quorate.outcome needs its id
		return row, true, nil
	}
	s.reader.Reset()
	s.totals.Tables = s.totals.Tables[:0]
	body := func(b []byte) error { return s.totals.AddRows(s.reader, b) }
	if p.Type == entry.TypeTransaction {
		err = body(p.Body)
	} else {
		err = shardlog.Fragments(s.log, *d, p, body)
	}
	if err != nil {
		return catalog.LogRow{}, false, err
	}
	row.Tables, row.Rows = s.names(), s.totals.Rows()
	return row, true, nil
}

// names returns the names of the transaction's tables.
func (s *describer) names() []string {
	tables := s.totals.Tables
	same := slices.EqualFunc(s.tables, tables, func(name string, t entry.TableTotals) bool {
		return len(name) == len(t.Schema)+1+len(t.Name) && name[:len(t.Schema)] == t.Schema && name[len(t.Schema)] == '.' && name[len(t.Schema)+1:] == t.Name
	})
	if !same {
		s.tables = nil
		for _, t := range tables {
			s.tables = append(s.tables, t.Schema+"."+t.Name)
		}
	}
	return s.tables
}
