package shard

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/paxosgroup"
	"quorate/sidecar/host/config"
)

// TestServerWithoutRoom: when PostgreSQL finds no room on its disk, HEALTH says so and the
// region has a reason to let another one lead, until that has not happened for a while.
func TestServerWithoutRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newMain(&config.Config{})
		s.space.disk.Room = func() (full, low bool) { return false, false }
		now := time.Now()
		full := fmt.Errorf("append: %w", &pgconn.PgError{Code: "53100", Message: "could not extend file"})
		for _, tc := range []struct {
			name string
			err  error
			at   time.Time
			want paxosgroup.Reason
		}{
			{"no error", nil, now, ""},
			{"another error", &pgconn.PgError{Code: "57014"}, now, ""},
			{"no room, a while ago", full, now.Add(-5 * time.Second), ""},
			{"no room", full, now, serverFull},
			{"room for something small", nil, now, serverFull},
		} {
			s.set.health.NoteWrite(tc.err, tc.at)
			if why, says := s.fullDisk(), s.set.health.Report("main", now).String(); why != tc.want || (says != "ok") != (tc.want != "") {
				t.Errorf("%s: gives up leadership because %q; HEALTH: %q", tc.name, why, says)
			}
		}
	})
}

func TestRecycledFilesEndNoShortage(t *testing.T) {
	cfg := &config.Config{}
	cfg.Log.MaxBytes = 64
	sp := &Space{cfg: cfg}
	for _, step := range []struct {
		what                 string
		size, free           int64
		low, exhausted, want bool
	}{
		{"another program fills the disk", 10, 0, true, true, true},
		{"a truncation recycles two files", 8, 2, false, true, true},
		{"that program makes room", 8, 56, false, false, false},
		{"the log itself fills the disk", 64, 0, true, true, true},
		{"the log is truncated", 60, 4, false, true, false},
	} {
		sp.disk = Disk{
			Bytes: func() int64 { return step.size }, Free: func() (free, disk int64) { return step.free, 64 },
			Room: func() (full, low bool) { return false, step.low }, Exhausted: func() bool { return step.exhausted },
		}
		if _, low := sp.reportedRoom(); low != step.want {
			t.Errorf("%s: a shortage is reported: %t, want %t", step.what, low, step.want)
		}
	}
}
