package main

import (
	"testing"
	"time"

	"quorate/sidecar/status/admin"
)

func TestOnlyVerifiedBackupsAreCalledRestorable(t *testing.T) {
	from := time.Date(2026, 12, 27, 4, 41, 44, 0, time.UTC)
	periods := []admin.PeriodView{{From: from, To: from.Add(time.Hour)}}
	for verified, want := range map[bool]string{false: "the archive covers the time", true: "restorable"} {
		want += " from 2026-12-27 04:41:44 to 2026-12-27 05:41:44 UTC"
		if got := describePeriods(periods, verified); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
