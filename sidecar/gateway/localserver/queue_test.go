package localserver

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/test/skip"
)

// TestQueue: clients have their turns in the order in which they came.
func TestQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := make(queue, 1)
		done, err := q.await(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		turns := make(chan int, 3)
		for i := range 3 {
			go func() {
				done, err := q.await(t.Context())
				if err != nil {
					t.Error(err)
					return
				}
				turns <- i
				done.end()
			}()
			synctest.Wait()
		}
		gone, leave := context.WithCancel(t.Context())
		leave()
		if _, err := q.await(gone); !errors.Is(err, context.Canceled) {
			t.Errorf("a client that has gone: %v", err)
		}
		if len(turns) != 0 {
			t.Error("somebody did not wait")
		}
		done.end()
		for want := range 3 {
			if got := <-turns; got != want {
				t.Errorf("client %d has its turn, want %d", got, want)
			}
		}
	})
}

// TestSlowLogin: a log-in that takes long holds up nobody for long, once the server has begun it.
func TestSlowLogin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := make(queue, 1)
		slow, err := q.await(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		if _, err := q.await(ctx); err == nil {
			t.Error("another one has its turn before the server has begun the first")
		}
		slow.begun()
		slow.begun()
		began := time.Now()
		next, err := q.await(t.Context())
		if took := time.Since(began); err != nil || took != loginSlow {
			t.Fatalf("the next one waited for %s (%v), want %s", took, err, loginSlow)
		}
		slow.end() // has made room already
		if len(q) != 1 {
			t.Errorf("%d have their turn, want 1", len(q))
		}
		next.end()
	})
}

// TestSlowDial: a connection that takes long is waited for while the server answers other
// log-ins, and no longer than dialSilent after that.
func TestSlowDial(t *testing.T) {
	skip.Unless(t, skip.Long) // It waits for more than ten seconds.
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0") // never answers the request for TLS
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	db, err := pgserver.New(pgserver.Config{Shard: "main", Logger: slog.New(slog.DiscardHandler),
		Postgres: config.Postgres{DSN: "postgres://postgres@" + l.Addr().String() + "/app?sslmode=require"}})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	h := &Server{db: db}
	failed := make(chan error, 1)
	go func() {
		_, err := h.dial(t.Context(), db.ClientAddresses()[0])
		failed <- err
	}()
	for until := time.Now().Add(dialSilent + time.Second); time.Now().Before(until); {
		h.answers.Add(1)
		select {
		case err := <-failed:
			t.Fatalf("gave up while the server answers others: %v", err)
		case <-time.After(10 * time.Millisecond):
		}
	}
	if err := <-failed; err == nil || !strings.Contains(err.Error(), "no sign of life") {
		t.Errorf("got %v, want that the server gave no sign of life", err)
	}
}
