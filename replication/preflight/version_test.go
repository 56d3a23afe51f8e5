package preflight

import "testing"

func TestVersions(t *testing.T) {
	for num, want := range map[int]bool{90624: false, 140012: false, 150000: true, 150018: true, 180001: true, 190000: true, 200000: false} {
		problem, ok := checkVersion(num)
		if ok != want || !ok && (!problem.Fatal || problem.Mend == "") {
			t.Errorf("version %d: %v %+v", num, ok, problem)
		}
	}
}

func TestUntestedVersionGetsAWarning(t *testing.T) {
	if found := untestedVersion(180006); len(found) > 0 {
		t.Errorf("a tested version: %v", found)
	}
	if found := untestedVersion(190000); len(found) != 1 || found[0].Fatal {
		t.Errorf("an untested version: %v", found)
	}
}
