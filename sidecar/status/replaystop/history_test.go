package replaystop

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/replay"
)

func TestStoppagesAreKept(t *testing.T) {
	dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
	s := Load(dir, log)
	lasts := Stop{Incarnation: 7, Slot: 12, Region: "r1", Transaction: 800, Problem: "no such role", Since: time.Now()}
	s.Save(lasts)
	ended := lasts
	ended.Ended, ended.How = time.Now(), EndedByLeaving
	s.Save(ended)
	for range stoppagesMax + 10 { // others come and go
		other := Stop{Incarnation: 8, Slot: 13, Ended: time.Now(), How: EndedByImage, From: "r2"}
		s.Save(other)
	}
	again := Load(dir, log)
	list := again.All()
	if len(list) != stoppagesMax || list[0].Slot != 12 || !strings.Contains(list[0].String(), "slot 12 (transaction 800 of region r1): no such role; an operator skipped it") {
		t.Errorf("%d are kept, the first of them: %s", len(list), &list[0])
	}
	if !again.Skips(7, "", 12) || again.Skips(8, "", 12) || again.Skips(7, "", 13) {
		t.Error("what is skipped is not what an operator said")
	}
	if err := os.WriteFile(filepath.Join(dir, stoppagesFile), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if list := Load(dir, log).All(); len(list) != 0 {
		t.Errorf("a damaged file holds %d", len(list))
	}
}

// A single statement causes no delay; if the same one stops replay repeatedly, images
// are taken less and less often.
func TestImagesBecomeSeldom(t *testing.T) {
	now := time.Now()
	var list []Stop
	var waits []time.Duration
	for range 8 {
		next := NextImage(list, now, false)
		if next.After(now) {
			waits = append(waits, next.Sub(now))
			now = next
		}
		now = now.Add(5 * time.Second) // it is loaded
		list = append(list, Stop{How: EndedByImage, Ended: now})
	}
	if len(waits) != 5 || waits[0] != 10*time.Second || waits[4] != 15*time.Minute {
		t.Errorf("the images waited %v", waits)
	}
	if next := NextImage(list, now.Add(imagesWithin), false); !next.IsZero() {
		t.Error("an hour later they still count")
	}
}

func TestRefused(t *testing.T) {
	for _, tc := range []struct {
		name string
		err  error
		want bool
	}{
		{"rows that differ", &replay.ConflictError{Slot: 3}, true},
		{"an internal error of the server", &pgconn.PgError{Code: "XX000"}, true},
		{"a file that is missing", &pgconn.PgError{Code: "58P01"}, true},
		{"a full disk", &pgconn.PgError{Code: "53100"}, false},
		{"a server that goes down", &pgconn.PgError{Code: "57P01"}, false},
		{"a lock", &pgconn.PgError{Code: "55P03"}, false},
		{"a broken connection", errors.New("EOF"), false},
	} {
		if got := Refused(tc.err); got != tc.want {
			t.Errorf("%s: %v, want %v", tc.name, got, tc.want)
		}
	}
}
