package applications

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"quorate/test/eventually"
)

// errAccepted is part of the error of a request that the program has accepted before something else went wrong.
var errAccepted = errors.New("the request was accepted")

// users work with one program, and remember what it has told them. They repeat no request.
type users struct {
	application

	working sync.WaitGroup
	resting atomic.Bool

	mu       sync.Mutex
	asked    int
	accepted []int
	errors   []error
}

// work has two users send requests until rest is called, or the test ends.
func (u *users) work(t *testing.T) {
	u.resting.Store(false)
	for range 2 {
		u.working.Go(func() {
			for !u.resting.Load() && t.Context().Err() == nil {
				u.ask(t.Context())
				time.Sleep(rand.N(300 * time.Millisecond))
			}
		})
	}
}

func (u *users) rest() {
	u.resting.Store(true)
	u.working.Wait()
}

func (u *users) ask(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, hangsAfter)
	defer cancel()
	u.mu.Lock()
	u.asked++
	n := u.asked
	u.mu.Unlock()
	err := u.request(ctx, n)
	u.mu.Lock()
	defer u.mu.Unlock()
	if err == nil || errors.Is(err, errAccepted) {
		u.accepted = append(u.accepted, n)
	}
	if err != nil {
		u.errors = append(u.errors, err)
	}
}

func (u *users) acceptedSoFar() []int {
	u.mu.Lock()
	defer u.mu.Unlock()
	return slices.Clone(u.accepted)
}

// takeErrors returns the errors since the last call.
func (u *users) takeErrors() (taken []error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	taken, u.errors = u.errors, nil
	return taken
}

// goOn waits until the program has accepted five more requests.
func (u *users) goOn(t *testing.T) {
	want := len(u.acceptedSoFar()) + 5
	eventually.NoError(t, hangsAfter, "more requests are accepted", func(context.Context) error {
		u.mu.Lock()
		defer u.mu.Unlock()
		if len(u.accepted) < want {
			return fmt.Errorf("%d are missing; the last errors are %v", want-len(u.accepted), u.errors[max(0, len(u.errors)-3):])
		}
		return nil
	})
}

// check waits until the program shows every request that it has accepted. It may show no request twice.
func (u *users) check(t *testing.T) {
	accepted := u.acceptedSoFar()
	copies := map[string]int{}
	eventually.NoError(t, 2*time.Minute, "all that was accepted is shown", func(ctx context.Context) error {
		shown, err := u.shown(ctx)
		if err != nil {
			return err
		}
		clear(copies)
		for _, n := range shown {
			copies[n]++
		}
		if missing := slices.DeleteFunc(slices.Clone(accepted), func(n int) bool { return copies[fmt.Sprint(n)] > 0 }); len(missing) > 0 {
			return fmt.Errorf("of %d requests, these are missing: %v", len(accepted), missing)
		}
		return nil
	})
	for n, count := range copies {
		if count > 1 {
			t.Errorf("request %s is shown %d times", n, count)
		}
	}
	t.Logf("%d requests were accepted, and %d are shown", len(accepted), len(copies))
}
