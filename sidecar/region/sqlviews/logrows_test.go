package sqlviews

import (
	"encoding/binary"
	"reflect"
	"testing"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/sidecar/shard/shardlog"
)

// transaction is an entry that inserts rows into tables of one column.
func transaction(t testing.TB, slot paxosgroup.Slot, trace byte, rows map[string]int, order ...string) paxosgroup.Delivered {
	t.Helper()
	b := entry.NewBuilder()
	b.Begin()
	for i, table := range order {
		id := binary.BigEndian.AppendUint32(nil, uint32(100+i))
		relation := append(append([]byte{'R'}, id...), "public\x00"+table+"\x00d\x00\x01\x01id\x00\x00\x00\x00\x17\xff\xff\xff\xff"...)
		if err := b.Define(relation); err != nil {
			t.Fatal(err)
		}
		for range rows[table] {
			if err := b.Add(append(append([]byte{'I'}, id...), "N\x00\x01t\x00\x00\x00\x0242"...)); err != nil {
				t.Fatal(err)
			}
		}
	}
	p := entry.Payload{Type: entry.TypeTransaction, Body: b.Body(), Header: entry.Header{Xid: 700 + uint64(slot), CommitTime: time.UnixMicro(int64(slot)).UTC(), Trace: entry.Trace{TraceID: [16]byte{trace}}}}
	return paxosgroup.Delivered{Slot: slot, Verdict: paxosgroup.Effective, Entry: paxosgroup.Entry{Kind: paxosgroup.KindData, Region: "r2", Payload: p.Append(nil)}}
}

// quorate.log says the same of a transaction as paxosctl log read.
func TestLogRowAgreesWithReadLog(t *testing.T) {
	relations := entry.NewRelationCache()
	describe := describer{reader: entry.NewReader(relations)}
	var before catalog.LogRow
	for i, d := range []paxosgroup.Delivered{
		transaction(t, 1, 0, map[string]int{"a": 1}, "a"),
		transaction(t, 2, 7, map[string]int{"a": 3}, "a"),
		transaction(t, 3, 0, map[string]int{"a": 1, "b": 2}, "a", "b"),
		transaction(t, 4, 0, map[string]int{"a": 1, "b": 2}, "b", "a"),
		transaction(t, 5, 0, nil),
	} {
		e, err := shardlog.Describe(d, nil, relations, true)
		if err != nil {
			t.Fatal(err)
		}
		want := catalog.LogRow{Slot: uint64(e.Slot), Transaction: e.Xid, Time: e.Time, Region: e.Region, Incarnation: uint64(d.Entry.Incarnation), Bytes: e.Bytes, Trace: e.Trace}
		for _, table := range e.Tables {
			want.Tables, want.Rows = append(want.Tables, table.Table), want.Rows+table.Rows
		}
		got, ok, err := describe.row(&d)
		if err != nil || !ok || !reflect.DeepEqual(got, want) {
			t.Errorf("%+v, %v, %v\nwant %+v", got, ok, err, want)
		}
		if i == 1 && &got.Tables[0] != &before.Tables[0] {
			t.Error("a transaction like the one before has its own copy of the tables' names")
		}
		before = got
	}
	marks := entry.Payload{Type: entry.TypeMarks}
	if _, ok, err := describe.row(&paxosgroup.Delivered{Entry: paxosgroup.Entry{Kind: paxosgroup.KindData, Payload: marks.Append(nil)}}); ok || err != nil {
		t.Errorf("marks are shown as a transaction: %v", err)
	}
}

func BenchmarkLogRow(b *testing.B) {
	relations := entry.NewRelationCache()
	describe := describer{reader: entry.NewReader(relations)}
	d := transaction(b, 1, 0, map[string]int{"accounts": 1}, "accounts")
	b.ReportAllocs()
	for b.Loop() {
		if _, _, err := describe.row(&d); err != nil {
			b.Fatal(err)
		}
	}
}
