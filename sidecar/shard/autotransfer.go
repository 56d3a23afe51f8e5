package shard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/cluster/succession"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
	"quorate/tick"
)

const (
	drainedReason = "its region is drained"
	// drainAttempt bounds one attempt to hand over, most of which is the wait for open transactions.
	drainAttempt = 2 * time.Minute
	// After a failed attempt the next one waits for drainWaitMin, then twice as long each time up to drainWaitMax.
	drainWaitMin = time.Second
	drainWaitMax = 30 * time.Second
)

// handOverWhileDrained gives the shard to another region whenever this one leads it and is drained. It
// ends no transaction. If no other region takes the shard, this one goes on leading.
//
// A region that was drained before it led may have taken over from a stalled leader. It does not give the shard back to a
// region that still rests, because the two would take turns for as long as the stall returns.
func (tr *Transfers) handOverWhileDrained(ctx context.Context) error {
	cause := succession.Drain
	for wait := drainWaitMin; ; {
		_, log, moved := tr.shard.set.route(tr.shard.name)
		recorded := tr.shard.cfg.Changed()
		var elected <-chan struct{}
		var again <-chan time.Time
		// The group of a folded shard orders no commits, so its leader may go at any time.
		if tr.shard.cfg.Record().Drained(tr.shard.cfg.Region) && log == tr.shard {
			elected = tr.shard.group.StatusChanged()
		}
		leads := tr.shard.group.Status().Role == paxosgroup.Leader
		if elected == nil {
			cause = succession.Drain
			tr.drained.Store(nil)
		} else if !leads {
			cause = succession.StandIn
		}
		tr.standsIn.Store(cause == succession.StandIn)
		if elected == nil || !leads {
			wait = drainWaitMin
			tr.drainFailure.Store(nil)
		} else if err := tr.attemptDrain(ctx); err != nil && ctx.Err() == nil {
			tr.shard.log.Warn("drained region cannot hand over, retrying", "retry_in", wait, "err", err)
			tr.drainFailure.Store(&err)
			elected, again, wait = nil, time.After(wait), min(2*wait, drainWaitMax)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-recorded:
		case <-moved:
		case <-elected:
		case <-again:
		}
	}
}

// attemptDrain is one attempt to hand over that the region makes by itself. It holds no client, and only waits for a gap between transactions.
func (tr *Transfers) attemptDrain(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, drainAttempt)
	defer cancel()
	tr.shard.mu.Update(func() { tr.draining = true })
	defer tr.shard.mu.Update(func() { tr.draining = false })
	return tr.handOverGently(ctx, admin.TransferOptions{})
}

// handOverGently makes a planned transfer to the first successor that takes it.
func (tr *Transfers) handOverGently(ctx context.Context, how admin.TransferOptions) error {
	cause := succession.Drain
	if tr.standsIn.Load() {
		cause = succession.StandIn
	}
	d := tr.decide(cause, tr.shard.group.Status().Membership)
	var errs []error
	for _, region := range d.Successors {
		if tr.shard.group.Status().Role != paxosgroup.Leader || !tr.shard.cfg.Record().Drained(tr.shard.cfg.Region) {
			return nil
		}
		pause, err := tr.transferFor(ctx, cause, region.Name, drainedReason, how)
		if err == nil {
			tr.drained.Store(&sidecarpb.HandOverReply_Shard{Name: tr.shard.name, To: region.Name, PauseNs: int64(pause.Total)})
		}
		_, paused := errors.AsType[pausedError](err)
		if errs = append(errs, err); err == nil || paused || ctx.Err() != nil {
			return err
		}
	}
	if len(d.PassedOver) > 0 {
		errs = append(errs, errors.New(d.Objections()))
	}
	return cmp.Or(errors.Join(errs...), errors.New("no other voter has a database"))
}

// HandOverDrained is an operator's attempt to hand over all shards that this drained region leads. It may hold new
// transactions once, and fails only if that pause was in vain. StillLed tells of other obstacles.
func (set *Set) HandOverDrained(ctx context.Context, pauseMax time.Duration) (*sidecarpb.HandOverReply, error) {
	var g errgroup.Group
	for _, s := range set.All() {
		if !s.leadsWrites() {
			continue
		}
		g.Go(func() error {
			err := s.transfers.handOverGently(ctx, admin.TransferOptions{PauseMax: pauseMax})
			if err == nil || !s.leadsWrites() {
				return nil
			}
			s.transfers.drainFailure.Store(&err)
			if _, paused := errors.AsType[pausedError](err); !paused {
				return nil
			}
			return fmt.Errorf("%w, because shard %s stays here after a pause: %s", admin.ErrNotTransferred, s.name,
				strings.TrimPrefix(err.Error(), admin.ErrNotTransferred.Error()+", because "))
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	reply := &sidecarpb.HandOverReply{Done: len(set.StillLed()) == 0}
	for _, s := range set.All() {
		if reply.Done { // the region's own attempt may still wait for its successor to take writes
			_ = set.mu.Await(ctx, func() bool { return !s.transfers.draining })
		}
		if handed := s.transfers.drained.Swap(nil); handed != nil {
			reply.Shards = append(reply.Shards, handed)
		}
	}
	return reply, nil
}

// leadsWrites reports whether the shard's writes would pause if this region were switched off now.
func (s *Shard) leadsWrites() bool {
	now := s.Snapshot()
	return now.Writable || now.Apart && s.group.Status().Role == paxosgroup.Leader
}

// StillLed lists, in words, the shards whose writes would pause if this region were switched off now.
func (set *Set) StillLed() (led []string) {
	for _, s := range set.All() {
		if !s.leadsWrites() {
			continue
		}
		text := "it leads shard " + s.name
		if err := s.transfers.drainFailure.Load(); err != nil {
			text += fmt.Sprintf(" (%v)", *err)
		}
		led = append(led, text)
	}
	return led
}

// After a failed attempt to hand leadership back, the next one waits for
// handBackWaitMin, then twice as long each time up to handBackWaitMax.
const (
	handBackWaitMin = 15 * time.Second
	handBackWaitMax = 15 * time.Minute
	handBackLook    = time.Second
)

// leadsBetterThan reports whether this region keeps the leadership although the preferred region could take it.
// The stall for which that region gave way may return with the load, and a server at risk may fail.
func (tr *Transfers) leadsBetterThan(preferred admin.RegionStatus) bool {
	set := tr.shard.set
	handicaps := set.handicapsByName(preferred.Name) | reportedHandicaps(preferred, preferred.Applied)
	return !succession.Decide(succession.HandBack, set.OwnHandicaps(), []succession.Region{{Name: preferred.Name, Handicaps: handicaps}}).GivesWay
}

// handBack hands leadership to the preferred region when the consensus group says that a hand-back is due. It is a
// planned transfer like one that an operator starts, because the fence must close and commits in flight must
// become effective first; a hand-over by the consensus group alone would leave unchosen commits behind.
func (tr *Transfers) handBack(ctx context.Context) error {
	wait := handBackWaitMin
	for {
		changed := tr.shard.group.StatusChanged()
		tr.shard.mu.Lock()
		rests := !tr.shard.Apart()
		tr.shard.mu.Unlock()
		if tr.shard.group.Status().HandBackDue == 0 || rests || tr.leadsBetterThan(tr.shard.others.Heard(tr.shard.Preferred())) {
			select {
			case <-ctx.Done():
				return ctx.Err()
			case <-changed:
			case <-tick.After(handBackLook): // a secondary shard may have got a log of its own
			}
			continue
		}
		pause, err := tr.transferFor(ctx, succession.HandBack, tr.shard.Preferred(), "the preferred region, "+tr.shard.Preferred()+", is fit to lead again",
			admin.TransferOptions{})
		if err == nil {
			tr.shard.log.Info("leadership handed back to the preferred region", "peer_region", tr.shard.Preferred(), "drain", pause.Drain, "took", pause.Total)
			wait = handBackWaitMin
			continue
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		tr.shard.log.Warn("cannot hand leadership back to the preferred region, retrying", "peer_region", tr.shard.Preferred(), "retry_in", wait, "err", err)
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(wait):
		}
		wait = min(2*wait, handBackWaitMax)
	}
}

// roomInterval is the interval between checks for free space in a log that grows. After a failed
// attempt to hand leadership over, the next one waits for roomWait, because each
// attempt blocks writes for a moment.
const (
	roomInterval = 100 * time.Millisecond // for main; the other logs are written less, and there may be hundreds
	roomBeside   = 500 * time.Millisecond
	roomWait     = 10 * time.Second
	roomHandOver = 5 * time.Second
)

// handOverWhileDiskFull hands leadership over while PostgreSQL has no room for what clients write,
// or this region's log has none for its next file. The rest of the last file is kept for
// commits in flight: when that is full too, this replica gives up leadership at once and
// learns no more chosen entries, so that a client still waiting in COMMIT here would wait
// until there is room. If no other region takes over, this one leads as long as it can.
func (tr *Transfers) handOverWhileDiskFull(ctx context.Context) error {
	interval := roomInterval
	if !tr.shard.IsMain() {
		interval = roomBeside
	}
	var next time.Time
	for {
		_, written := tr.shard.group.Chosen()
		if err := tick.WaitIdle(ctx, interval, written); err != nil {
			return err
		}
		if time.Now().Before(next) {
			continue
		}
		why := tr.shard.fullDisk()
		if why == "" {
			continue
		}
		st := tr.shard.group.Status()
		if st.Role != paxosgroup.Leader {
			continue
		}
		attempt, cancel := context.WithTimeout(ctx, roomHandOver)
		given := tr.transferToAny(attempt, succession.FullDisk, st.Membership, why)
		if !given && why == serverFull {
			// A hand-over writes too: it closes the fence. Clients get nothing but errors
			// here, and another region can serve them.
			tr.resignToReady(attempt, st.Membership, why)
		}
		cancel()
		if !given {
			next = time.Now().Add(roomWait)
		}
	}
}

const serverFull paxosgroup.Reason = "the disk of its PostgreSQL is full"

// resignToReady resigns to the first successor that answers that it could take over, if there is one.
func (tr *Transfers) resignToReady(ctx context.Context, among paxosgroup.Membership, why paxosgroup.Reason) {
	for _, region := range tr.decide(succession.FullDisk, among).Successors {
		if unready(tr.shard.others.Ask(ctx, region.Name, tr.shard.set.clusterID)) == "" {
			tr.shard.group.ResignTo(region.ID, why)
			return
		}
	}
}

// fullDisk says which disk keeps this region from leading well; "" if none does.
func (s *Shard) fullDisk() paxosgroup.Reason {
	if _, low := s.space.disk.Room(); low {
		return "the disk of its log is nearly full"
	}
	if len(s.set.health.Current(health.ServerDiskFull, time.Now())) > 0 {
		return serverFull
	}
	return ""
}
