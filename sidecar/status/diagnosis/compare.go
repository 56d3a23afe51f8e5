package diagnosis

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"quorate/sidecar/host/fixes"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/machine"
)

// clocksApart is by how much a region's clock may differ from the others'. No promise
// depends on it: leases are counted by the rate of clocks, not by their time.
const clocksApart = time.Second

// Compare returns what is wrong between regions that are each sound by themselves.
func Compare(reports []*diagnosispb.Report) []*diagnosispb.Finding {
	reports = slices.DeleteFunc(slices.Clone(reports), func(r *diagnosispb.Report) bool { return !r.GetExamined() })
	var found []*diagnosispb.Finding
	found = append(found, mixed(reports, checkVersion, "the sidecar", fixes.UpgradeSidecar.Text(), func(r *diagnosispb.Report) string {
		return fmt.Sprintf("version %s (%s)", r.GetVersion(), r.GetCommit())
	})...)
	found = append(found, mixed(reports, "log_level", "the database", "paxosctl status --watch", func(r *diagnosispb.Report) string {
		if r.GetLogLevel() == 0 {
			return ""
		}
		return fmt.Sprintf("log level %d", r.GetLogLevel())
	})...)
	return slices.Concat(found, databaseNames(reports), servers(reports), settings(reports), clocks(reports), typeNumbers(reports))
}

// databaseNames finds the regions whose database has another name than most. Of names that are equally common, the first counts.
func databaseNames(reports []*diagnosispb.Report) (found []*diagnosispb.Finding) {
	usual, count := "", map[string]int{}
	for _, r := range reports {
		if name := r.GetDatabase(); name != "" {
			if count[name]++; count[name] > count[usual] {
				usual = name
			}
		}
	}
	for _, r := range reports {
		for _, p := range machine.Check(machine.Machine{Region: r.GetRegion(), Database: r.GetDatabase()}, machine.Cluster{Database: usual}) {
			found = append(found, &diagnosispb.Finding{Severity: SeverityError, Region: r.GetRegion(), Check: "database_name", Problem: p.Text, Fix: p.Fix})
		}
	}
	return found
}

// servers compares the versions of PostgreSQL. If major versions differ, minor ones do
// not matter.
func servers(reports []*diagnosispb.Report) []*diagnosispb.Finding {
	const check, what = "postgres_version", "the server"
	named := func(version string) string {
		if version == "" {
			return ""
		}
		return "PostgreSQL " + version
	}
	found := mixed(reports, check, what, fixes.UpgradeServerMajor.Text(), func(r *diagnosispb.Report) string {
		major, _, _ := strings.Cut(r.GetPostgres(), ".")
		return named(major)
	})
	if len(found) > 0 {
		return found
	}
	return mixed(reports, check, what, fixes.UpgradeServerMinor.Text(), func(r *diagnosispb.Report) string {
		return named(r.GetPostgres())
	})
}

// mixed finds the regions where something has another version than in most. Regions
// whose version is empty do not count.
func mixed(reports []*diagnosispb.Report, check, what, fix string, version func(*diagnosispb.Report) string) []*diagnosispb.Finding {
	regions := map[string][]string{}
	for _, r := range reports {
		if v := version(r); v != "" {
			regions[v] = append(regions[v], r.GetRegion())
		}
	}
	if len(regions) < 2 {
		return nil
	}
	// Of versions that are equally common, the higher one is where all should be.
	usual := slices.MaxFunc(slices.Collect(maps.Keys(regions)), func(a, b string) int {
		return cmp.Or(cmp.Compare(len(regions[a]), len(regions[b])), cmp.Compare(a, b))
	})
	var found []*diagnosispb.Finding
	for _, r := range reports {
		if v := version(r); v != "" && v != usual {
			found = append(found, &diagnosispb.Finding{Severity: SeverityWarning, Region: r.GetRegion(), Check: check, Fix: fix,
				Problem: fmt.Sprintf("%s has %s, and in %s it has %s", what, v, strings.Join(regions[usual], ", "), usual)})
		}
	}
	return found
}

// clocks finds the regions whose clock is far from the median. A difference that may be
// due to the measurement is none.
func clocks(reports []*diagnosispb.Report) []*diagnosispb.Finding {
	var offsets []Offset
	for _, r := range reports {
		if o, ok := OffsetOf(r.GetClock()); ok {
			offsets = append(offsets, o)
		}
	}
	if len(offsets) < 2 {
		return nil
	}
	slices.SortFunc(offsets, func(a, b Offset) int { return cmp.Compare(a.Ahead, b.Ahead) })
	middle := offsets[len(offsets)/2]
	var found []*diagnosispb.Finding
	for _, r := range reports {
		o, ok := OffsetOf(r.GetClock())
		if o = o.From(middle); !ok || o.Ahead.Abs()-o.Error < clocksApart {
			continue
		}
		direction := "ahead of"
		if o.Ahead < 0 {
			direction = "behind"
		}
		found = append(found, &diagnosispb.Finding{Severity: SeverityWarning, Region: r.GetRegion(), Check: "clock", Fix: "timedatectl set-ntp true",
			Problem: fmt.Sprintf("the clock is %v (± %v) %s the other regions': times in logs and of commits are wrong, and certificates may not be accepted; leases do not depend on it",
				o.Ahead.Abs().Round(time.Millisecond), o.Error.Round(time.Millisecond), direction)})
	}
	return found
}
