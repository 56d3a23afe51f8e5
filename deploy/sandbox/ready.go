package sandbox

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/status/admin"
	problems "quorate/sidecar/status/health"
)

// waits lists what is waited for, with the regions of which the same is to be said.
type waits []wait

type wait struct{ regions, what string }

func (w *waits) add(region, what string) {
	for i := range *w {
		if same := &(*w)[i]; same.what == what {
			same.regions += ", " + region
			return
		}
	}
	*w = append(*w, wait{region, what})
}

func (w waits) String() string {
	var texts []string
	for _, each := range w {
		texts = append(texts, each.regions+": "+each.what)
	}
	return strings.Join(texts, "; ")
}

// tellWaiting returns what done does, and tells from time to time what is waited for, if
// that has changed.
func tellWaiting(done <-chan error, progress func(string), waiting func() string) error {
	said := ""
	for {
		select {
		case err := <-done:
			return err
		case <-time.After(waitingSaidEvery):
			if what := waiting(); what != "" && what != said {
				progress("waiting for " + what)
				said = what
			}
		}
	}
}

// AwaitReady returns when a leader takes writes and every region has applied
// all that was chosen when it began to. It waits for the first Start to be over, and not for
// regions that were removed from the cluster.
func (s *Supervisor) AwaitReady(ctx context.Context) error {
	ctx, cancel := s.whileUp(ctx)
	defer cancel()
	select {
	case <-s.started: // which has bounds of its own
		if s.startErr != nil {
			return s.startErr
		}
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	// The limit cuts no question short: a leader that could not answer would count as none.
	limit, stop := context.WithTimeout(ctx, readyTimeout)
	defer stop()
	var target paxosgroup.Slot // 0 until there is a leader; its log begins with its opening
	said, saidAt := "", time.Now()
	for {
		var waiting waits
		healths := make([]health, len(s.regions))
		errs := make([]error, len(s.regions))
		var asking sync.WaitGroup
		for i, r := range s.regions {
			if p := r.process(); !p.running() {
				return fmt.Errorf("the sidecar of %s is not running\n%s", r.Name, logTail(r.sidecarLog()))
			}
			asking.Go(func() { healths[i], errs[i] = r.health(ctx) })
		}
		asking.Wait()
		leader := slices.IndexFunc(healths, func(h health) bool { return h.Writable })
		if leader >= 0 && target == 0 {
			target = healths[leader].Chosen
		}
		var late []*region
		for i, r := range s.regions {
			switch h := healths[i]; {
			case leader >= 0 && removed(healths[leader], r.Name):
				continue
			case errs[i] != nil:
				waiting.add(r.Name, errs[i].Error())
			case !h.Healthy && leader < 0 && slices.Index(h.Problems, problems.NoLeader) == 0:
				// told below, once for all
			case !h.Healthy:
				waiting.add(r.Name, strings.TrimSuffix(h.State+", "+h.Health, ", "))
			case leader < 0:
				continue
			case h.State == admin.StateStarting || h.State == admin.StateDemoting: // it is about to end sessions that write
				waiting.add(r.Name, h.State)
			case h.Leader != s.regions[leader].Name || h.Applied < target && (r.HasDatabase() || h.Chosen < target):
				waiting.add(r.Name, fmt.Sprintf("%s, applied %d of %d", h.State, h.Applied, target))
			default:
				continue
			}
			late = append(late, r)
		}
		if leader < 0 {
			waiting = append(waiting, wait{"writes", "no region takes them yet"})
			if len(late) == 0 {
				late = s.regions[:1]
			}
		}
		if len(waiting) == 0 {
			return nil
		}
		line := "waiting for " + waiting.String()
		if line != said && time.Since(saidAt) >= waitingSaidEvery {
			s.progress(line)
			said, saidAt = line, time.Now()
		}
		select {
		case <-limit.Done():
			if leader >= 0 && errors.Is(limit.Err(), context.DeadlineExceeded) {
				return fmt.Errorf("%w: %s", ErrLate, waiting)
			}
			var tails strings.Builder
			for _, r := range late {
				tails.WriteString("\n" + logTail(r.sidecarLog()))
			}
			return fmt.Errorf("not ready: %s: %w%s", waiting, limit.Err(), tails.String())
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// removed reports whether the region that leads names members, and this one is none of them.
func removed(leader health, region string) bool {
	return len(leader.Members) > 0 && !slices.Contains(leader.Members, region)
}
