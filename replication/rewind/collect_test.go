package rewind

import (
	"testing"

	"quorate/replication/capture"
	"quorate/replication/entry"
)

// Only what replay wrote in the same shard stands in the way of undoing a commit by rows.
func TestReplayedOnTop(t *testing.T) {
	c := &Collector{
		Judge: func(b capture.Begin) (string, bool) { return b.Schema, false },
		LogOf: func(schema string) string { return schema }, BytesMax: 100,
	}
	if d := c.Begin(capture.Begin{Schema: "eu"}); d != capture.Propose {
		t.Fatalf("disposition %d of a divergent commit", d)
	}
	if err := c.Entry(t.Context(), entry.Payload{Type: entry.TypeTransaction, Header: entry.Header{EndLSN: 10}, Body: []byte("rows")}); err != nil {
		t.Fatal(err)
	}
	if c.Replayed("us", true); c.Followed {
		t.Error("an entry of another shard stands in the way")
	}
	if c.Replayed("eu", true); !c.Followed {
		t.Error("an entry of the same shard does not stand in the way")
	}
}

// What a shard's own log has replayed does not become main's when the shard is folded.
func TestReplayedBeforeAFold(t *testing.T) {
	for _, tc := range []struct {
		undone, replayed    string
		secondary, followed bool
	}{
		{"public", "eu", true, false},
		{"eu", "eu", true, true},
		{"public", "eu", false, true},
	} {
		c := &Collector{
			Judge: func(capture.Begin) (string, bool) { return "main", false }, BytesMax: 100,
			LogOf:   func(string) string { return "main" },
			ShardOf: func(schema string) string { return map[string]string{"public": "main", "eu": "eu"}[schema] },
		}
		c.Begin(capture.Begin{Schema: tc.undone})
		if err := c.Entry(t.Context(), entry.Payload{Type: entry.TypeTransaction, Header: entry.Header{EndLSN: 10}, Body: []byte("rows")}); err != nil {
			t.Fatal(err)
		}
		if c.Replayed(tc.replayed, tc.secondary); c.Followed != tc.followed {
			t.Errorf("%+v: followed is %t", tc, c.Followed)
		}
	}
}
