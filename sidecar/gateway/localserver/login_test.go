package localserver

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"quorate/sidecar/gateway/refusal"
)

// The log complains of a server only when somebody waited for its answer, and not for each who did.
func TestUnanswered(t *testing.T) {
	gone, leave := context.WithCancel(t.Context())
	leave()
	late, cancel := context.WithDeadline(t.Context(), time.Now())
	defer cancel()
	for _, tc := range []struct {
		ctx  context.Context
		want int
	}{{gone, 0}, {late, 1}, {t.Context(), 1}} {
		var log strings.Builder
		h := Server{log: slog.New(slog.NewTextHandler(&log, nil)), region: "r1"}
		for range 3 {
			if r := h.unanswered(tc.ctx, errors.New("i/o timeout")); r.Code != refusal.CodeCannotConnectNow || r.Hint == "" {
				t.Errorf("refused with %s", r.Code)
			}
		}
		if got := strings.Count(log.String(), "i/o timeout"); got != tc.want {
			t.Errorf("%v: logged %d times, want %d", tc.ctx.Err(), got, tc.want)
		}
	}
}
