package adminserver

import (
	"google.golang.org/protobuf/types/known/timestamppb"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
)

func entryToProto(e admin.LogEntry) *adminpb.LogEntry {
	p := &adminpb.LogEntry{
		Slot:        uint64(e.Slot),
		Kind:        e.Kind,
		TermCounter: e.Term.Counter,
		TermReplica: uint32(e.Term.Replica),
		Number:      e.Number,
		Region:      e.Region,
		Incarnation: uint64(e.Incarnation),
		Verdict:     e.Verdict(),
		Xid:         e.Xid,
		EndLsn:      uint64(e.EndLSN),
		Bytes:       e.Bytes,
		Trace:       e.Trace,
		Detail:      e.Detail,
	}
	p.Database, p.DatabaseName = uint64(e.Database), e.DatabaseName
	if !e.Time.IsZero() {
		p.Time = timestamppb.New(e.Time)
	}
	for _, t := range e.Tables {
		p.Tables = append(p.Tables, &adminpb.TableRows{Table: t.Table, Rows: t.Rows})
	}
	return p
}

// changesBytesMax is how many bytes of changes one message has, unless a single row is larger.
const changesBytesMax = 4 << 20

// sendEntry sends an entry in as many messages as its changes need.
func sendEntry(e admin.LogEntry, send func(*adminpb.LogEntry) error) error {
	part, size := entryToProto(e), 0
	if e.Changes == nil {
		return send(part)
	}
	err := e.Changes(func(line string) error {
		if size > 0 && size+len(line) > changesBytesMax {
			part.More = true
			if err := send(part); err != nil {
				return err
			}
			part, size = &adminpb.LogEntry{}, 0
		}
		part.Changes, size = append(part.Changes, line), size+len(line)
		return nil
	})
	if err != nil {
		return err
	}
	return send(part)
}
