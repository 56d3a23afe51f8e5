package shard

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestAnUrgentTransferGoesFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q turns
		var order []string
		turn, done, _ := q.take(t.Context(), false)
		queue := func(name string, urgent bool) {
			go func() {
				_, done, _ := q.take(t.Context(), urgent)
				order = append(order, name)
				done()
			}()
			synctest.Wait()
		}
		if queue("automatic", false); turn.Err() != nil {
			t.Error("an automatic transfer has interrupted another")
		}
		if queue("urgent", true); !errors.Is(context.Cause(turn), errOvertaken) || order != nil {
			t.Errorf("the first transfer was told %v, and %v ran beside it", context.Cause(turn), order)
		}
		bounded, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, _, err := q.take(bounded, true); err == nil {
			t.Error("two transfers have the turn")
		}
		done()
		if synctest.Wait(); !slices.Equal(order, []string{"urgent", "automatic"}) {
			t.Errorf("the order is %v", order)
		}
	})
}
