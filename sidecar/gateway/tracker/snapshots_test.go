package tracker

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"quorate/replication/sqltext"
	"quorate/sidecar/postgres/pgwire"
)

// However a stream is cut into pieces, exactly those read the snapshot that have the last byte of such a message.
func TestSnapshotsInPieces(t *testing.T) {
	readers := SnapshotReaders{sqltext.RelationOf("horizon"): true}
	texts := map[string]bool{"SELECT pg_current_snapshot()": true, "TABLE Horizon": true, "SELECT 'horizon'": false, "SELECT 1 -- pg_current_snapshot()": false}
	all := slices.Sorted(maps.Keys(texts))
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		track := New(Options{})
		track.WatchSnapshots(func() SnapshotReaders { return readers })
		var stream []byte
		var ends []int // of the messages that read it
		prepared := map[string]bool{}
		for range 20 {
			text, name := all[random.IntN(len(all))], strings.Repeat("s", random.IntN(3))
			reads := texts[text]
			switch random.IntN(4) {
			case 0:
				stream = append(stream, pgwire.Frame(query, []byte(text+"\x00"))...)
			case 1:
				stream, prepared[name] = append(stream, pgwire.Frame(parse, []byte(name+"\x00"+text+"\x00\x00\x00"))...), reads
			case 2:
				stream, reads = append(stream, pgwire.Frame(bind, []byte("\x00"+name+"\x00\x00\x00\x00\x00\x00\x00"))...), prepared[name]
			default:
				stream, reads = append(stream, pgwire.Frame(syncMessage, nil)...), false
			}
			if reads {
				ends = append(ends, len(stream))
			}
		}
		for from := 0; from < len(stream); {
			to := min(len(stream), from+1+random.IntN(1<<random.IntN(8)))
			want := slices.ContainsFunc(ends, func(end int) bool { return from < end && end <= to })
			if got := track.ReadsSnapshot(stream[from:to]); got != want {
				t.Fatalf("seed %d: %q after %q reads the snapshot: %v", seed, stream[from:to], stream[:from], got)
			}
			from += track.Sent(stream[from:to])
		}
	}
}

func TestSnapshotsAmongManyStatements(t *testing.T) {
	track := New(Options{})
	track.WatchSnapshots(func() SnapshotReaders { return nil })
	track.Sent(pgwire.Frame(parse, []byte("first\x00SELECT txid_current_snapshot()\x00\x00\x00")))
	for n := range 3 * preparedUsesMax {
		track.Sent(pgwire.Frame(parse, fmt.Appendf(nil, "s%d\x00SELECT a, b, c, d, e, f, g, h, i FROM t\x00\x00\x00", n)))
	}
	for name, want := range map[string]bool{"first": true, "s1": false} {
		if got := track.ReadsSnapshot(pgwire.Frame(bind, []byte("\x00"+name+"\x00\x00\x00\x00\x00\x00\x00"))); got != want {
			t.Errorf("statement %s reads the snapshot: %v", name, got)
		}
	}
	if s := &track.snapshots; len(s.prepared) > preparedUsesMax || s.names > usedNamesMax {
		t.Errorf("the tracker keeps %d statements with %d names", len(s.prepared), s.names)
	}
}
