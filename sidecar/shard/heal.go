package shard

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"quorate/paxosgroup"
	"quorate/sidecar/admin"
	"quorate/sidecar/cluster"
	"quorate/sidecar/pgserver"
)

// The database of a region whose replay has stopped holds an exact prefix of the log:
// clients can still read it, but the region does not lead. It loads an image of a
// region that has applied the entry. When the image is complete it replaces the
// database, and replay continues after the entry. Other shards that the region leads are
// written there until then, and handed to other regions first.
const (
	// An entry must have been refused for healAfter, and healTries times, so that
	// temporary errors cause no re-seeding.
	healAfter = 2 * time.Second
	healTries = 2
	// If the connection or the server has failed brokenTries times at the same entry,
	// the entry is taken to be the cause.
	brokenTries = 10
	healLook    = 200 * time.Millisecond
	// A failed load is retried after healRetry, then after twice as long each time, up
	// to healRetryMax.
	healRetry    = time.Second
	healRetryMax = 10 * time.Minute
)

// replacement is the error that ends an incarnation whose image is ready to replace the
// database.
type replacement struct {
	image   loaded
	release func() // returns the permission to load the image
}

func (r *replacement) Error() string {
	return "an image of region " + r.image.from + " is ready to replace the database"
}

// heal watches replay until ctx ends, and then returns nil, or until an image is ready.
func (s *Shard) heal(ctx context.Context, db *pgserver.Server) *replacement {
	if !s.tidyUp(ctx, db) {
		return nil
	}
	failures := 0
	var notBefore time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(healLook):
		}
		wanted, why := s.healDue(time.Now(), notBefore)
		s.setAid(why, false)
		if wanted == nil {
			continue
		}
		ready, err := s.fetchImage(ctx, db, wanted)
		switch {
		case ctx.Err() != nil:
			if ready != nil {
				ready.release()
			}
			return nil
		case ready != nil:
			s.set(func() { s.seedFailed = "" })
			return ready
		case errors.Is(err, errWaits):
			s.setAid(err.Error(), false)
		case err != nil:
			wait := min(healRetry<<min(failures, 20), healRetryMax)
			failures++
			notBefore = time.Now().Add(wait)
			s.log.Warn("re-seeding failed, retrying", "retry_in", wait, "err", err)
			s.set(func() { s.seedFailed = strings.ReplaceAll(err.Error(), "\n", "; ") })
			s.setAid(fmt.Sprintf("re-seeding failed, next attempt in %v", wait), false)
			select {
			case <-ctx.Done():
				return nil
			case <-time.After(wait):
			}
		}
	}
}

// tidyUp drops what an earlier seeding left behind, and retries until the server is
// available. It returns false if ctx ended first.
func (s *Shard) tidyUp(ctx context.Context, db *pgserver.Server) bool {
	for tried := 0; ; tried++ {
		err := db.Tidy(ctx)
		if err == nil {
			return true
		}
		if tried == 0 && ctx.Err() == nil {
			s.log.Warn("cannot drop what an earlier seeding left behind, retrying", "err", err)
		}
		select {
		case <-ctx.Done():
			return false
		case <-time.After(time.Second):
		}
	}
}

// setAid records what is being done about a stop of replay.
func (s *Shard) setAid(aid string, loading bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, s := range s.shards {
		if s.halt.stop != nil && aid != "" {
			s.halt.aid, s.halt.loading = aid, loading
		}
	}
}

// askedInVain says why the copy that an operator asked for is not loaded; "" if it is, or nobody
// did. Where replay has stopped, that is told with the reason of the stop. The caller holds mu.
func (r *Region) askedInVain() string {
	if !r.seedAsked || r.seedFailed == "" {
		return ""
	}
	return "the copy of another region that was asked for cannot be loaded, retrying: " + r.seedFailed
}

// want is an image that should be loaded.
type want struct {
	shard *Shard          // whose replay has stopped
	above paxosgroup.Slot // the image must include all entries up to this slot of its log
	asked bool            // by an operator, even if replay has not stopped
}

// still reports whether the image is still needed. The caller holds mu.
func (w *want) still() bool {
	return w.asked || w.shard.halt.stop != nil && w.shard.halt.stop.Slot == w.above
}

// inMain returns the slot of main's log that the image must include.
func (w *want) inMain() paxosgroup.Slot {
	if w.shard.isMain() {
		return w.above
	}
	return w.shard.known[0].group.Status().Base
}

// healDue returns the image to load now. If there is none, it returns nil and, where
// there is one, the reason.
func (s *Shard) healDue(now, notBefore time.Time) (wanted *want, why string) {
	base := s.group.Status().Base
	s.mu.Lock()
	defer s.mu.Unlock()
	stopped := s
	for _, other := range s.shards {
		if stopped.halt.stop == nil {
			stopped = other
		}
	}
	h := &stopped.halt
	if s.divergent != "" || len(s.tenures()) > 0 {
		s.seedAsked = false
	}
	switch {
	case s.divergent != "" || !stopped.proposing.IsZero():
		return nil, ""
	case s.seedAsked:
		return &want{shard: s, above: base, asked: true}, ""
	case h.stop == nil:
		return nil, ""
	case !s.cfg.Replay.Heal:
		return nil, "replay.heal is off: resolve this with paxosctl replay"
	case h.refused && (h.tries < healTries || now.Sub(h.stop.Since) < healAfter) || !h.refused && h.tries < brokenTries:
		return nil, ""
	case now.Before(notBefore):
		return nil, ""
	}
	if next := nextImage(s.stoppages.all(), now); now.Before(next) {
		return nil, fmt.Sprintf("replay has stopped too often lately, so that the next re-seeding is not before %s: some statement that recurs on the leader cannot be replayed, please report it", next.Format(time.TimeOnly))
	}
	return &want{shard: stopped, above: h.stop.Slot}, ""
}

// errWaits: the image is not loaded yet, although nothing is wrong.
var errWaits = errors.New("waiting to be re-seeded")

// fetchImage loads an image. It returns nil and no error if replay has resumed by
// itself in the meantime.
func (s *Shard) fetchImage(ctx context.Context, db *pgserver.Server, wanted *want) (*replacement, error) {
	release, err := s.permit(ctx)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errWaits, err)
	}
	ready := &replacement{release: release}
	kept := false
	defer func() {
		if !kept {
			release()
		}
	}()
	// After the image, replay continues from this region's own logs.
	for _, shard := range s.all() {
		from := shard.group.Status().Base
		if shard.isMain() {
			from = wanted.inMain()
		}
		unhold, err := shard.hold(from)
		if err != nil {
			return nil, err
		}
		defer unhold()
	}
	// Stop loading if replay resumes in the meantime, for instance because someone
	// fixed the cause.
	loading, cancel := context.WithCancel(ctx)
	defer cancel()
	var watch sync.WaitGroup
	defer watch.Wait()
	defer cancel()
	watch.Go(func() {
		if s.await(loading, func() bool { return !wanted.still() }) == nil {
			cancel()
		}
	})
	begun := time.Now()
	ready.image, err = s.loadAny(loading, db, wanted.inMain())
	if err == nil && !ready.image.includes(wanted) {
		err = fmt.Errorf("the image of region %s lacks slot %d of shard %s", ready.image.from, wanted.above, wanted.shard.name)
	}
	if err == nil {
		err = s.relieve(loading)
	}
	if err == nil {
		// Replay is between two attempts here, and makes no further one.
		if err = wanted.shard.lockApplying(loading); err == nil {
			s.set(func() { kept = wanted.still(); wanted.shard.halt.replaced = kept })
			wanted.shard.unlockApplying()
		}
	}
	switch {
	case kept:
		s.log.Info("copy of another region is complete: ending sessions and replacing the database", "peer_region", ready.image.from, "slot", ready.image.base.Slot, "took", time.Since(begun))
		return ready, nil
	case loading.Err() != nil:
		return nil, nil
	}
	return nil, err
}

// relieve hands the shards that this region leads to others, because its database is about
// to be replaced.
func (s *Shard) relieve(ctx context.Context) error {
	s.mu.Lock()
	led := s.tenures()
	s.mu.Unlock()
	var g errgroup.Group
	for _, t := range led {
		g.Go(func() error {
			if !t.transferToAny(ctx, t.group.Status().Membership, "its database is about to be replaced by a copy of another region's") {
				return fmt.Errorf("no other region takes over shard %s", t.name)
			}
			return nil
		})
	}
	return g.Wait()
}

// includes reports whether an image goes as far as is wanted.
func (l *loaded) includes(w *want) bool {
	bases, err := l.bases()
	return err == nil && bases[w.shard.groupID].Slot >= w.above
}

// loadAny loads an image from the first region that can supply one at the given slot or
// later.
func (s *Shard) loadAny(ctx context.Context, db *pgserver.Server, above paxosgroup.Slot) (loaded, error) {
	seeder := s.seeder(db, nil)
	var errs []error
	for _, region := range seeder.sources(ctx, above) {
		s.setAid(fmt.Sprintf("loading an image of region %s; until it is complete, reads see the state before this entry", region), true)
		image, err := seeder.load(ctx, region, above)
		if err == nil || ctx.Err() != nil {
			return image, err
		}
		errs = append(errs, fmt.Errorf("from region %s: %w", region, err))
	}
	if errs == nil {
		return loaded{}, fmt.Errorf("no region that answers has applied slot %d", above)
	}
	return loaded{}, errors.Join(errs...)
}

// exchange replaces the database by a loaded image, after its incarnation has ended.
func (s *Shard) exchange(ctx context.Context, db *pgserver.Server, member *cluster.Member, r *replacement) error {
	defer r.release()
	s.set(func() { s.state, s.health = admin.StateSeeding, "" })
	if err := s.seeder(db, member).place(ctx, r.image); err != nil {
		return err
	}
	s.metrics.healed.Inc()
	for _, s := range s.all() {
		s.endHalt(endedByImage, r.image.from)
	}
	bases, err := r.image.bases()
	if err != nil {
		return err
	}
	return s.restartAll(ctx, member, bases)
}
