package restore

import (
	"testing"
	"time"
	_ "time/tzdata" // a machine of the tests may have no zones
)

func TestParseTime(t *testing.T) {
	want := time.Date(2026, 12, 25, 19, 14, 0, 0, time.UTC)
	for _, text := range []string{
		"2026-12-25T19:14:00Z", "2026-12-25 20:14:00+01", "2026-12-25 19:14 UTC", "2026-12-25 19:14:00.000000 UTC", "2026-12-26 00:44:00+05:30", "2026-12-25 14:14:00 -0500",
		"2026-12-25 20:14:00.000 CET", "2026-12-25 16:14:00.000 -03", "2026-12-25 19:14:00 GMT", "2026-12-26 00:59:00.000 +0545", "2026-12-25 15:44:00 NST",
		"2026-12-26 05:14:00 ChST", "2026-12-25 20:14 Europe/Berlin", "2026-12-25 16:14 Etc/GMT+3", "25.12.2026 20:14:00 CET", "Fri Dec 25 14:14:00.0 2026 EST", "Fri 25 Dec 20:14:00 2026 CET",
	} {
		if got, err := ParseTime(text); err != nil || !got.Equal(want) {
			t.Errorf("%s: %v, %v", text, got, err)
		}
	}
	for _, text := range []string{
		"2026-12-25 19:14:00", "yesterday", "", "2026-12-25 13:14:00 CST", "2026-12-26 00:44:00 IST", "2026-12-25 20:14 XYZ", "2026-12-25 20:14 Local", "2026-12-25 20:14 UTC+1",
		"2026-12-25 07:14:00 PM UTC", "12/11/2026 19:14:00 UTC", "2026-10-25 02:30 Europe/Berlin", "2026-03-29 02:30 Europe/Berlin",
	} {
		if got, err := ParseTime(text); err == nil {
			t.Errorf("%q is taken for %v", text, got)
		}
	}
}
