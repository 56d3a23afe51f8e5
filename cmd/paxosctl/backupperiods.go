package main

import (
	"strings"
	"time"

	"quorate/backup"
	"quorate/sidecar/status/admin"
)

// describePeriods describes the periods that the archive covers. Only a verified restore shows that they are restorable.
func describePeriods(periods []admin.PeriodView, verified bool) string {
	if len(periods) == 0 {
		return "no moment can be restored"
	}
	texts := make([]string, len(periods))
	for i, p := range periods {
		texts[i] = "from " + p.From.UTC().Add(time.Second-1).Format(time.DateTime) + " to " + backup.FormatTime(p.To)
		if p.From.Add(time.Second - 1).Truncate(time.Second).After(p.To) { // shorter than its rounding
			texts[i] = "at " + p.To.UTC().Format("2006-01-02 15:04:05.000000 UTC")
		}
	}
	if verified {
		return "restorable " + strings.Join(texts, ", and ")
	}
	return "the archive covers the time " + strings.Join(texts, ", and ")
}
