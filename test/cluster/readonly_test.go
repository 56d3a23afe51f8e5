package cluster

import (
	"context"
	"fmt"
	"syscall"
	"testing"
	"time"

	"quorate/test/eventually"
)

// TestReadOnlyByDefault: drivers that need a writable server find the leader by its
// default for transactions, whichever region leads. If the setting is not configured, a
// cluster keeps the value with which it was created.
func TestReadOnlyByDefault(t *testing.T) {
	t.Parallel() // it mostly waits
	a, b := leaderAndFollower(t)
	elsewhere := "on"
	leads := func(leader, other *site) {
		t.Helper()
		for s, want := range map[*site]string{leader: "off", other: elsewhere} {
			eventually.NoError(t, 30*time.Second, fmt.Sprintf("transactions of %s to be read-only by default: %s", s.name, want), func(ctx context.Context) error {
				is, err := queryIn[string](ctx, s.server.DSN("app"), "SHOW default_transaction_read_only")
				if err == nil && is != want {
					err = fmt.Errorf("it is %s", is)
				}
				return err
			})
		}
	}
	leads(a, b)
	transfer(t, a, b)
	leads(b, a)

	// A sidecar was killed when it had noted that its region leads, and not yet said so
	// to the drivers. It leads on, since no other region has led.
	a.kill()
	b.kill()
	runOn(t, b.server.DSN("app"), "SET default_transaction_read_only = off", "ALTER SYSTEM SET default_transaction_read_only = on")
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := b.server.Stop(ctx, syscall.SIGQUIT); err != nil {
		t.Fatal(err)
	}
	if _, err := b.server.Start(ctx); err != nil {
		t.Fatal(err)
	}
	delete(b.config, "consensus")
	firstLeads(b, a)
	a.start()
	b.start()
	lead(t, b, a, b)
	leads(b, a)

	// It is given.
	given := func(value any) {
		for _, s := range []*site{a, b} {
			s.kill()
			s.config["postgres"] = map[string]any{"dsn": s.server.DSN("app"), "default_read_only": value}
			s.start()
		}
		lead(t, b, a, b)
		leads(b, a)
	}
	elsewhere = "off"
	given(false)
	elsewhere = "on"
	given(true)
	given(nil)
}
