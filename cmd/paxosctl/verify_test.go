package main

import (
	"bytes"
	"encoding/json"
	"io"
	"strings"
	"testing"

	"quorate/sidecar/checks/compare/verifypb"
	"quorate/sidecar/status/admin"
)

func each(left []*verifypb.TableResult) func() (*verifypb.TableResult, error) {
	return func() (*verifypb.TableResult, error) {
		if len(left) == 0 {
			return nil, io.EOF
		}
		next := left[0]
		left = left[1:]
		return next, nil
	}
}

// With many tables, what differs must not drown in one reason.
func TestWhyARegionIsLeftOutIsPrintedOnce(t *testing.T) {
	down := []*verifypb.RegionResult{{Region: "r2", Compared: true, Equal: true}, {Region: "r3", Problem: "it does not answer: connection refused"}}
	var out bytes.Buffer
	err := printVerified(&out, formatTable, each([]*verifypb.TableResult{{Table: "schema", Rows: 1, Regions: down}, {Table: "public.t", Regions: down}}))
	const want = `schema (1 object)  r2: equal  r3: not compared
  r3: it does not answer: connection refused
public.t (0 rows)  r2: equal  r3: not compared
`
	if out.String() != want || exitCode(err) != exitError {
		t.Errorf("%v, got\n%s\nwant\n%s", err, out.String(), want)
	}
}

// Scripts read the comparison line by line, while it goes on.
func TestEveryTableIsALineOfJSON(t *testing.T) {
	results := []*verifypb.TableResult{
		{Table: "schema", Rows: 38, Regions: []*verifypb.RegionResult{{Region: "r2", Compared: true, Equal: true}}},
		{Table: "public.orders", Rows: 2, Regions: []*verifypb.RegionResult{{Region: "r2", Compared: true,
			Differences: []*verifypb.Difference{{Key: []string{"1"}, What: "missing"}}}}},
	}
	var out bytes.Buffer
	err := printVerified(&out, formatJSON, each(results))
	if exitCode(err) != exitDifferent {
		t.Errorf("regions that differ: %v", err)
	}
	lines := strings.Split(strings.TrimSpace(out.String()), "\n")
	if len(lines) != len(results) {
		t.Fatalf("%d lines for %d tables:\n%s", len(lines), len(results), out.String())
	}
	for i, line := range lines {
		var v admin.VerifiedView
		if err := json.Unmarshal([]byte(line), &v); err != nil || v.Table != results[i].Table {
			t.Errorf("line %d: %v, %s", i+1, err, line)
		}
	}
}
