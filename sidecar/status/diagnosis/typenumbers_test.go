package diagnosis

import (
	"strings"
	"testing"

	"quorate/sidecar/status/diagnosis/diagnosispb"
)

func TestTypeNumbers(t *testing.T) {
	type oids = map[string]uint32
	reports := []*diagnosispb.Report{
		{Region: "behind", Examined: true, TypeOids: oids{"s.a": 1, "s.dropped": 9}},
		{Region: "leader", Examined: true, Leads: true, TypeOids: oids{"s.a": 1, "s.a[]": 2, "s.b": 3, "s.b[]": 4, "s.c": 5}},
		{Region: "other", Examined: true, TypeOids: oids{"s.a": 1, "s.a[]": 7, "s.b": 8, "s.b[]": 9, "s.c": 5}},
		{Region: "witness", Examined: true},
	}
	found := Compare(reports)
	if got := told(found); got != "warning other type_oids" || !strings.HasSuffix(found[0].GetProblem(), ": s.a, s.b") {
		t.Errorf("got %v", found)
	}
	reports[1].Leads = false
	if found := Compare(reports); len(found) > 0 {
		t.Errorf("without a leader: got %v", found)
	}
}
