package catalog_test

import (
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

// appendFormerly stores a batch as versions did that know only quorate.log_batch.
func appendFormerly(t *testing.T, conn *pgx.Conn, batch catalog.LogBatch) {
	t.Helper()
	var packed []map[string]any
	for _, r := range batch.Rows {
		row := map[string]any{"slot": r.Slot, "time": r.Time, "region": r.Region, "tables": r.Tables, "rows": r.Rows, "bytes": r.Bytes}
		for name, v := range map[string]any{"transaction": r.Transaction, "trace": r.Trace, "opening": r.Opening, "gap": r.Gap} {
			if v != uint64(0) && v != "" && v != false {
				row[name] = v
			}
		}
		packed = append(packed, row)
	}
	b, err := json.Marshal(packed)
	if err != nil {
		t.Fatal(err)
	}
	_, err = conn.Exec(ctx(t), `INSERT INTO quorate.log_batch (shard, first_slot, last_slot, packed)
		SELECT b.shard, b.first_slot, b.last_slot, b.packed::jsonb FROM unnest($1::text[], $2::bigint[], $3::bigint[], $4::text[]) b (shard, first_slot, last_slot, packed)
		ON CONFLICT (shard, first_slot) DO UPDATE SET last_slot = excluded.last_slot, written = excluded.written, packed = excluded.packed`,
		[]string{batch.Shard}, []int64{int64(batch.Rows[0].Slot)}, []int64{int64(batch.Rows[len(batch.Rows)-1].Slot)}, []string{string(b)})
	if err != nil {
		t.Fatal(err)
	}
}

func appendLog(t *testing.T, conn *pgx.Conn, batch catalog.LogBatch) {
	t.Helper()
	if err := catalog.AppendLog(ctx(t), conn, batch); err != nil {
		t.Fatal(err)
	}
}

// withRegions returns a database that has heard of r1 and r2.
func withRegions(t *testing.T) *pgx.Conn {
	t.Helper()
	_, own := installed(t)
	state := catalog.State{Shard: "main", Region: "r1", Leader: "r2", Regions: []catalog.RegionState{{Region: "r1"}, {Region: "r2"}}}
	if err := catalog.Publish(ctx(t), own, state); err != nil {
		t.Fatal(err)
	}
	return own
}

// simple returns plain transactions of r2 in the slots from first to last. The xid is 1000
// more than the slot.
func simple(first, last uint64) catalog.LogBatch {
	b := catalog.LogBatch{Shard: "main"}
	for slot := first; slot <= last; slot++ {
		b.Rows = append(b.Rows, catalog.LogRow{Slot: slot, Transaction: 1000 + slot, Time: time.Unix(1_800_000_000, 0), Region: "r2", Incarnation: 1, Tables: []string{"public.t"}, Rows: 1, Bytes: 100})
	}
	return b
}

// What users see of the log does not depend on the version that stored it.
func TestLogIsShownAsFormerVersionsDid(t *testing.T) {
	own := withRegions(t)
	at := time.Date(2026, 12, 21, 10, 0, 0, 123456000, time.UTC)
	batches := []catalog.LogBatch{
		{Shard: "main", Rows: []catalog.LogRow{
			{Slot: 10, Gap: true},
			{Slot: 10, Transaction: 700, Time: at, Region: "r2", Tables: []string{"public.a"}, Rows: 1, Bytes: 120},
			{Slot: 11, Transaction: 701, Time: at.Add(time.Microsecond), Region: "r2", Tables: []string{"public.a", `s."odd, {name}`}, Rows: 3, Bytes: 400},
			{Slot: 12, Transaction: 703, Time: at.Add(-time.Second), Region: "r2", Tables: []string{"public.a"}, Rows: 1, Bytes: 120, Trace: "4bf92f3577b34da6a3ce929d0e0e4736"},
			{Slot: 14, Transaction: 702, Time: at, Region: "r2", Bytes: 99},                                                                 // DDL
			{Slot: 15, Transaction: 704, Time: at, Region: "r2", Tables: []string{"public.a"}, Rows: 5_000_000_000, Bytes: 300_000_000_000}, // too far from the first
			{Slot: 16, Transaction: 705, Time: at.AddDate(1, 0, 0), Region: "r2", Tables: []string{"public.a"}, Rows: 1, Bytes: 120},
		}},
		{Shard: "main", Rows: []catalog.LogRow{
			{Slot: 20, Opening: catalog.OpeningOf("r1", 5)},
			{Slot: 21, Transaction: 5_000_000_700, Time: at, Region: "r1", Tables: []string{"public.a"}, Rows: 1, Bytes: 120},
			{Slot: 5_000_000_000, Transaction: 5_000_000_701, Time: at, Region: "r1", Tables: []string{"public.a"}, Rows: 1, Bytes: 120},
		}},
		{Shard: "eu", Rows: []catalog.LogRow{{Slot: 3, Transaction: 900, Time: at, Region: "r2", Tables: []string{"eu.b"}, Rows: 1, Bytes: 120}}},
	}
	seen := func() string {
		t.Helper()
		all := query[string](t, own, `SELECT string_agg(l::text, E'\n' ORDER BY shard, slot) FROM quorate.log l`)
		for _, id := range []string{
			"r2:0000000000000001:5:700", "r2:0000000000000001:9:704", "r2:0000000000000001:11:703", "r2:0000000000000001:12:703", "r2:0000000000000001:15:704",
			"r1:0000000000000005:19:5000000701", "r2:0000000000000001:10:706", "r2:0000000000000001:9:706", "r2:0000000000000001:8:706", "r1:0000000000000005:15:706",
			"r2:0000000000000001:20:706", "r2:0000000000000001:20:900", "r3:0000000000000001:11:706",
			"r2:0000000000000001:10:701", "r2:0000000000000001:10:702", "r2:0000000000000001:12:704",
		} {
			all += "\n" + id + " " + query[string](t, own, "SELECT quorate.outcome($1) || coalesce(' in ' || log || ' at ' || slot, '') FROM quorate.committed_in($1)", id)
		}
		return all
	}
	for _, b := range batches {
		appendFormerly(t, own, b)
	}
	want := seen()
	if strings.Count(want, "never") < 2 || strings.Count(want, "unknown") < 3 || strings.Count(want, "committed") < 5 || strings.Count(want, "unsettled") < 1 {
		t.Errorf("too few outcomes of a kind:\n%s", want)
	}
	postgrestest.Exec(t, own, "TRUNCATE quorate.log_batch")
	for _, b := range batches {
		appendLog(t, own, b)
	}
	if got := seen(); got != want {
		t.Errorf("%s\nwant\n%s", got, want)
	}
	// Partly from each.
	postgrestest.Exec(t, own, "TRUNCATE quorate.log_columns")
	appendFormerly(t, own, batches[0])
	appendLog(t, own, batches[1])
	appendLog(t, own, batches[2])
	if got := seen(); got != want {
		t.Errorf("half of it stored by a former version:\n%s\nwant\n%s", got, want)
	}
}

// The log goes on where release 0.1 has left it in quorate.log_batch.
func TestLogGoesOnAfterAFormerVersion(t *testing.T) {
	own := withRegions(t)
	shows := func(stage string, end uint64, slots string) {
		t.Helper()
		if got, err := catalog.LogEnd(ctx(t), own, "main"); err != nil || got != end {
			t.Errorf("%s: the log ends at %d, %v, want %d", stage, got, err, end)
		}
		if got := query[string](t, own, "SELECT coalesce(string_agg(slot::text, ' ' ORDER BY slot), '') FROM quorate.log WHERE shard = 'main'"); got != slots {
			t.Errorf("%s: quorate.log has slots %s, want %s", stage, got, slots)
		}
	}
	shows("new", 0, "")
	appendFormerly(t, own, simple(1, 3))
	shows("as upgraded", 3, "1 2 3")
	appendLog(t, own, simple(4, 6))
	appendLog(t, own, catalog.LogBatch{Shard: "eu", Rows: simple(1, 1).Rows})
	shows("upgraded", 6, "1 2 3 4 5 6")
	for id, want := range map[string]string{
		"r2:0000000000000001:1:1002": "committed", "r2:0000000000000001:3:1004": "committed",
	} {
		if got := query[string](t, own, "SELECT quorate.outcome($1)", id); got != want {
			t.Errorf("the outcome of %s is %s, want %s", id, got, want)
		}
	}
	if got := query[int](t, own, "SELECT count(*)::int FROM quorate.log WHERE shard = 'eu'"); got != 1 {
		t.Errorf("%d rows of the other shard, want 1", got)
	}
}

// An attempt to append may succeed although the sidecar does not learn it. Then the next one
// begins at the same slot, and has more.
func TestLogAppendedTwice(t *testing.T) {
	own := withRegions(t)
	appendLog(t, own, simple(1, 3))
	appendLog(t, own, simple(4, 6))
	again := simple(4, 9)
	again.Rows[1].Tables = []string{"public.other"}
	appendLog(t, own, again)
	if got := query[string](t, own, "SELECT string_agg(slot::text, ' ' ORDER BY slot) FROM quorate.log"); got != "1 2 3 4 5 6 7 8 9" {
		t.Errorf("quorate.log has slots %s", got)
	}
}

// Of transactions that were appended at once, all go or none: quorate.outcome would take one
// that is missing between others for one that never was.
func TestLogIsPrunedInWholeBatches(t *testing.T) {
	own := withRegions(t)
	appendFormerly(t, own, simple(1, 100))
	for first := uint64(101); first < 500; first += 100 {
		b := simple(first, first+99)
		for i := range b.Rows {
			b.Rows[i].Tables = []string{fmt.Sprint("public.t", i%7)}
		}
		appendLog(t, own, b)
	}
	first := 1
	for bytes := int64(20_000); bytes >= 0; bytes -= 500 {
		if _, err := catalog.PruneLog(ctx(t), own, time.Hour, bytes); err != nil {
			t.Fatal(err)
		}
		count, now := query[int](t, own, "SELECT count(*)::int FROM quorate.log"), query[int](t, own, "SELECT coalesce(min(slot), 501)::int FROM quorate.log")
		if count != 501-now || now%100 != 1 || now > first+100 {
			t.Errorf("with %d bytes %d transactions are left, the first in slot %d after %d", bytes, count, now, first)
		}
		first = now
	}
	if first != 501 {
		t.Errorf("the first is in slot %d with no bytes at all", first)
	}
}

// BenchmarkAppendLog appends a second of 2000 commits each time. server-ns/tx is the
// processor time of the server process.
func BenchmarkAppendLog(b *testing.B) {
	for _, c := range []struct{ rows, kinds int }{{1, 1}, {2000, 1}, {2000, 5}, {2000, 1000}} {
		b.Run(fmt.Sprintf("rows=%d,kinds=%d", c.rows, c.kinds), func(b *testing.B) {
			s := postgrestest.Start(b, nil)
			own := postgrestest.Connect(b, s, "postgres")
			if err := catalog.Install(b.Context(), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
				b.Fatal(err)
			}
			tables := make([][]string, c.kinds)
			for i := range tables {
				tables[i] = []string{fmt.Sprintf("public.accounts%d", i)}
			}
			slot := uint64(1)
			before := processorTime(b, own.PgConn().PID())
			b.ReportAllocs()
			for b.Loop() {
				batch := catalog.LogBatch{Shard: "main", Rows: make([]catalog.LogRow, c.rows)}
				for i := range batch.Rows {
					batch.Rows[i] = catalog.LogRow{Slot: slot, Transaction: 70000 + slot, Time: time.UnixMicro(1_800_000_000_000_000 + int64(slot)*487),
						Region: "r2", Tables: tables[i%c.kinds], Rows: 1, Bytes: 150 + slot%7}
					slot++
				}
				if err := catalog.AppendLog(b.Context(), own, batch); err != nil {
					b.Fatal(err)
				}
			}
			b.ReportMetric(float64((processorTime(b, own.PgConn().PID())-before).Nanoseconds())/float64(b.N)/float64(c.rows), "server-ns/tx")
		})
	}
}

// processorTime returns how long a process has run.
func processorTime(t testing.TB, pid uint32) time.Duration {
	t.Helper()
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/schedstat", pid))
	if err != nil {
		t.Fatal(err)
	}
	ran, err := strconv.ParseInt(strings.Fields(string(b))[0], 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	return time.Duration(ran)
}
