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
		Changes:     e.Changes,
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
