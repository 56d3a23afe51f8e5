package seeding

import (
	"testing"
	"time"

	"quorate/backup"
	"quorate/sidecar/shard/restore"
	"quorate/sidecar/status/admin"
)

func TestPlanMustLeadToThePresent(t *testing.T) {
	now := time.Now()
	current := admin.BackupView{Restorable: []admin.PeriodView{{From: now.Add(-time.Hour), To: now}}}
	hole := func(b backup.Break) []backup.Break {
		b.Kind, b.Group, b.Last = backup.Hole, backup.MainGroup, b.After+1
		return []backup.Break{b}
	}
	for name, tc := range map[string]struct {
		complete time.Time
		view     admin.BackupView
		breaks   []backup.Break
		ok       bool
	}{
		"the whole log":                        {now, current, nil, true},
		"a hole before the image":              {now, current, hole(backup.Break{After: 9}), true},
		"a refused entry after the image":      {now, current, hole(backup.Break{After: 10}), false},
		"damage, or an old copy of the store":  {now.Add(-time.Second), current, nil, false},
		"the leader can restore nothing":       {now, admin.BackupView{}, nil, false},
		"the leader knows of a break, unnoted": {now, admin.BackupView{Restorable: current.Restorable, OpenBreaks: 1}, nil, false},
	} {
		plan := &restore.Plan{Image: backup.Image{Logs: []backup.ImageLog{{Group: backup.MainGroup, Slot: 10}}}, Complete: tc.complete}
		if err := leadsToPresent(plan, tc.view, tc.breaks); (err == nil) != tc.ok {
			t.Errorf("%s: %v", name, err)
		}
	}
}
