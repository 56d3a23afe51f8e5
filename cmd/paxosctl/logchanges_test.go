package main

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/admintest"
)

// Both the transaction and its largest row exceed what gRPC takes in one message by default.
func TestLogReadPrintsALargeTransaction(t *testing.T) {
	rows := []string{strings.Repeat("x", 5<<20)}
	for n := range 50_000 {
		rows = append(rows, fmt.Sprintf(`{"id": "%0100d"}`, n))
	}
	c := admintest.Start(t, "r1")
	c.Append(admin.LogEntry{Kind: "commit", Changes: admintest.Changes(rows...)}, admin.LogEntry{Kind: "transaction", Changes: admintest.Changes("last")})
	read := func(format string) []string {
		out, err := run(t, "log", "read", "--changes", "--limit", "2", "-o", format, "--addr", c.Region("r1").Address)
		if err != nil {
			t.Fatal(err)
		}
		return slices.Collect(strings.Lines(out))
	}
	if lines := read("table"); len(lines) != len(rows)+4 || strings.TrimSpace(lines[len(lines)-1]) != "last" {
		t.Errorf("the table has %d lines, want a heading, two entries and their %d rows", len(lines), len(rows)+1)
	}
	var first admin.EntryView
	lines := read("json")
	if err := json.Unmarshal([]byte(lines[0]), &first); err != nil || len(lines) != 2 || !slices.Equal(first.Changes, rows) {
		t.Errorf("JSON has %d lines, and the first has %d of %d rows: %v", len(lines), len(first.Changes), len(rows), err)
	}
}
