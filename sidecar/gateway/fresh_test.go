package gateway

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// While requests have a bound, none but the first waits. The looks end with the requests.
func TestBoundIsKeptInTheBackground(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const bound = time.Second
		var looks atomic.Int32
		f := &freshness{look: func(context.Context) error {
			looks.Add(1)
			time.Sleep(300 * time.Millisecond)
			return nil
		}}
		f.keepWithin(bound, nil)
		if err := f.await(t.Context(), time.Now().Add(-bound)); err != nil {
			t.Fatal(err)
		}
		for pause := time.Millisecond; pause < keptFor; pause += pause / 8 {
			time.Sleep(pause)
			if f.keepWithin(bound, nil); !f.shows(time.Now().Add(-bound)) {
				t.Fatalf("a request waits after a pause of %v", pause)
			}
		}
		time.Sleep(keptFor + 2*bound)
		before := looks.Load()
		if time.Sleep(time.Hour); looks.Load() != before {
			t.Error("the looks go on without requests")
		}
	})
}

func TestFreshness(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var looks atomic.Int32
		var broken atomic.Bool
		f := &freshness{look: func(context.Context) error {
			looks.Add(1)
			time.Sleep(30 * time.Millisecond)
			if broken.Load() {
				return errors.New("no quorum")
			}
			return nil
		}}
		// Many who ask at the same time share one look, and those who ask while it runs
		// need the next: it may miss what was acknowledged meanwhile.
		var all sync.WaitGroup
		ask := func() {
			all.Go(func() {
				if err := f.await(t.Context(), time.Now()); err != nil {
					t.Error(err)
				}
			})
		}
		for range 50 {
			ask()
		}
		time.Sleep(10 * time.Millisecond)
		late := time.Now()
		for range 50 {
			ask()
		}
		all.Wait()
		if n := looks.Load(); n != 2 {
			t.Errorf("%d looks for two moments", n)
		}
		if took := time.Since(late); took != 50*time.Millisecond {
			t.Errorf("the later ones waited for %v", took)
		}
		// What is new enough needs no look, even if none would succeed.
		broken.Store(true)
		if err := f.await(t.Context(), time.Now().Add(-time.Second)); err != nil || looks.Load() != 2 {
			t.Errorf("%v after %d looks", err, looks.Load())
		}
		if err := f.await(t.Context(), time.Now()); err == nil {
			t.Error("a failed look counts")
		}
		broken.Store(false)
		if err := f.await(t.Context(), time.Now()); err != nil {
			t.Errorf("after a failed look: %v", err)
		}
		short, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		if err := f.await(short, time.Now()); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a client that leaves: %v", err)
		}
		synctest.Wait()
		time.Sleep(time.Second)
	})
}
