package shard

import (
	"errors"
	"fmt"
	"io"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/replay"
)

// A restart of PostgreSQL ends the session in which replay applies an entry. It is no stop of
// replay, which would be told for a week, but a server that ends twice at the same entry is.
func TestARestartIsNoStopOfReplay(t *testing.T) {
	for _, tc := range []struct {
		name string
		err  error
		want bool
	}{
		{"a restart", &pgconn.PgError{Code: "57P01"}, true},
		{"a crash", fmt.Errorf("replay slot 4: %w", io.ErrUnexpectedEOF), true},
		{"a crash between two batches", fmt.Errorf("database south: %w", replay.ErrClosed), true},
		{"a full disk", &pgconn.PgError{Code: "53100"}, false},
		{"a cancelled statement", &pgconn.PgError{Code: "57014"}, false},
		{"an entry that cannot be read", errors.New("unknown kind of entry"), false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s, _ := withShard()
			if got := s.stops.interrupted(tc.err, 4); got != tc.want {
				t.Errorf("only the session ended: %v, want %v", got, tc.want)
			}
			if s.stops.interrupted(tc.err, 4) {
				t.Error("the second time in a row is no stop either")
			}
			if got := s.stops.interrupted(tc.err, 9); got != tc.want {
				t.Errorf("at a later entry: %v, want %v", got, tc.want)
			}
		})
	}
}
