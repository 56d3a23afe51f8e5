package migration

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"os/user"
	"sync"
	"time"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
)

const (
	claimEvery  = 2 * time.Second // how often a claim is repeated
	claimWithin = 3 * time.Second // how long the answer may take
)

// Claim waits until no other command moves the shard between logs, and keeps others from
// it until release is called. It gives up when stopped ends.
func (m *Migration) Claim(stopped context.Context) (release func(), err error) {
	m.claimed = &adminpb.Migration{Id: rand.Text(), By: caller()}
	deadline := time.Now().Add(m.Timeout)
	for said := false; ; {
		busy, err := m.claimOnce(false)
		switch {
		case err == nil && busy == "":
			return m.keepClaim(), nil
		case err != nil:
			busy = err.Error()
		}
		if time.Now().After(deadline) {
			return nil, fmt.Errorf("nothing was done, because shard %s is not free: %s. Run this command again later, or with a longer --timeout", m.Shard, busy)
		}
		if !said {
			m.Report("waiting for shard %s: %s", m.Shard, busy)
			said = true
		}
		select {
		case <-time.After(retryEvery):
		case <-stopped.Done():
			return nil, fmt.Errorf("nothing was done: %w", context.Cause(stopped))
		}
	}
}

// keepClaim repeats the claim until release is called.
func (m *Migration) keepClaim() (release func()) {
	ctx, stop := context.WithCancel(context.Background())
	var repeating sync.WaitGroup
	repeating.Go(func() {
		tick := time.NewTicker(claimEvery)
		defer tick.Stop()
		for last := time.Now(); ; {
			select {
			case <-tick.C:
			case <-ctx.Done():
				return
			}
			// A process that was stopped for long may have lost the claim unnoticed.
			again := time.Since(last) < admin.ClaimLasts
			last = time.Now()
			if busy, err := m.claimOnce(again); err == nil && busy != "" {
				m.Report("shard %s was taken by another command: %s", m.Shard, busy)
				return
			}
		}
	})
	return func() {
		stop()
		repeating.Wait()
		_, _ = m.Cluster.Place(claimWithin, &adminpb.ShardPlaceRequest{Name: m.Shard, Step: "release", Migration: m.claimed}) // else it ends by itself
	}
}

func (m *Migration) claimOnce(again bool) (busy string, err error) {
	reply, err := m.Cluster.Place(claimWithin, &adminpb.ShardPlaceRequest{Name: m.Shard, Step: "claim",
		Migration: &adminpb.Migration{Id: m.claimed.Id, By: m.claimed.By, Again: again}})
	return reply.GetBusy(), err
}

// caller names this process for people.
func caller() string {
	name, host := "someone", "an unknown host"
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	if h, err := os.Hostname(); err == nil {
		host = h
	}
	return fmt.Sprintf("%s on %s (process %d)", name, host, os.Getpid())
}
