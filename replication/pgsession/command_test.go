package pgsession

import (
	"testing"
	"time"
)

func TestLoginOfACommandIsBounded(t *testing.T) {
	for dsn, want := range map[string]time.Duration{"host=db": 15 * time.Second, "host=db connect_timeout=90": 90 * time.Second} {
		cfg, err := ParseForCommand(dsn)
		if err != nil {
			t.Fatal(err)
		}
		if cfg.ConnectTimeout != want {
			t.Errorf("%s: a login may take %s, want %s", dsn, cfg.ConnectTimeout, want)
		}
	}
}
