package pools

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// The styles in which a client writes, and the values of quorate.keep_session, which also name the roles.
const (
	statements, transactions = "statements", "transactions"
	safe, always             = "safe", "always"
	password                 = "secret"
)

// client is one program, with what it has been told.
type client struct {
	kind        kind
	mode, style string
	tap         *tap
	program     program

	failovers, spares int // These count the warm sessions and the spare sessions that have met a failover.
	warmUps           int // warmUps counts the statements of all warm-ups, so that no two are equal.

	mu        sync.Mutex
	succeeded []int          // succeeded has the rows for which the program has reported success.
	errors    map[string]int // errors counts the program's answers that were no success.
}

func (c *client) name() string { return c.kind.name + "/" + c.mode + "/" + c.style }

func (c *client) tenant(n int) string { return fmt.Sprint("t", n%c.kind.tenants) }

// lacking returns how many more statements the session in use must run before a failover. Under safe, a
// session with transactions ends in nearly every failover. It never grows old, and gets a hundredth.
func (c *client) lacking() int {
	if c.mode == safe && c.style == transactions {
		return max(1, *warmUp/100) - c.tap.warmth()
	}
	return *warmUp - c.tap.warmth()
}

// pace tells all clients how to work. Between two failovers they write slowly, and warm new sessions up.
type pace struct{ busy, stopped atomic.Bool }

// work gives the program commands until it is stopped.
func (c *client) work(ctx context.Context, p *pace) error {
	for n := 1; !p.stopped.Load(); {
		command, pause := fmt.Sprintf("write %d %s", n, c.tenant(n)), time.Second
		lacking := c.lacking()
		warms := lacking > 0 && !p.busy.Load()
		if warms {
			command = "run " + c.different(min(lacking, 2500))
		}
		answer, err := c.program(command)
		if err != nil {
			return err
		}
		c.mu.Lock()
		if answer != "ok" {
			c.errors[particulars.ReplaceAllString(answer, "…")]++
		} else if !warms {
			c.succeeded = append(c.succeeded, n)
		}
		c.mu.Unlock()
		if !warms && !strings.HasPrefix(answer, "error 40001 ") && !strings.Contains(answer, notCommitted) {
			n++
		}
		if p.busy.Load() || warms {
			pause = 20 * time.Millisecond
		}
		select {
		case <-time.After(rand.N(pause)):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// different returns statements without rows, each with a name and a value that no other has. The values
// have words after dots and before parentheses, as calls of routines do.
func (c *client) different(count int) string {
	var text strings.Builder
	for range count {
		c.warmUps++
		fmt.Fprintf(&text, "SELECT 'a.b%d c%[1]d(' AS d%[1]d WHERE false;", c.warmUps)
	}
	return text.String()
}

func (c *client) progress() (successes int, errors string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.succeeded), fmt.Sprint(c.errors)
}

// meetFailover counts the sessions that are open when the leader is killed.
func (c *client) meetFailover() {
	if c.lacking() <= 0 {
		c.failovers++
	}
	for _, s := range c.tap.seen() {
		if !s.used && s.closedBy == nobody {
			c.spares++
		}
	}
}
