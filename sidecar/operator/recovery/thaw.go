package recovery

import (
	"context"
	"encoding/json"
	"sync"
	"time"

	"quorate/sidecar/operator/recovery/recoverypb"
	"quorate/tick"
)

// An adoption that calls nobody lost can be interrupted while regions are frozen, and some of them may have sound databases.
// They must not wait for an operator. The adopted region is frozen before all others, and switches before them, but only when
// all have sealed their new logs. So a region that has sealed none can leave the attempt alone, which then never switches.
// So can the adopted region at any time before its switch, and the others follow it.

const (
	// adoptedSilentMax is how long such a region stays frozen while the adopted one does not answer.
	adoptedSilentMax = 10 * time.Second
	// idleMax is how long it does without a sign of the coordinator, whose own sidecar may need restartPatience to start again.
	idleMax = restartPatience + time.Minute
	// aliveEvery is how often a coordinator gives that sign.
	aliveEvery = 20 * time.Second
)

// followCancellation lets a region that is frozen for an adoption go on in the old cluster, if the adopted region does, or if the
// attempt is abandoned. heard is when the adopted region has last answered.
func (r *Region) followCancellation(ctx context.Context, heard *time.Time) error {
	s, _ := r.now()
	if !r.apart || s.Phase != frozen && s.Phase != prepared || s.FromDatabase == "" {
		return nil
	}
	attempt := &recoverypb.Target{ClusterId: s.ClusterID, Attempt: s.Attempt}
	if s.FromDatabase == r.cfg.Region.Region {
		*heard = time.Now()
	} else if there := r.surveyOf(ctx, s.FromDatabase); there != nil {
		if *heard = time.Now(); there.ClusterID == s.ClusterID && there.Phase == running {
			return r.cancel(attempt)
		}
	}
	if ctx.Err() != nil || !s.mayLeave() || time.Since(*heard) < adoptedSilentMax && r.idle() < idleMax {
		return nil
	}
	return r.step(attempt, func(s state, _ Log) error {
		if !s.mayLeave() || time.Since(*heard) < adoptedSilentMax && r.idle() < idleMax { // a step was running
			return nil
		}
		r.cfg.Logger.Warn("recovery: the adoption was interrupted, and this region leaves it", "from_database", s.FromDatabase)
		return r.thaw()
	})
}

// mayLeave reports whether no region can have switched in this attempt or in an earlier one.
func (s state) mayLeave() bool {
	decides := s.Phase == prepared && s.FromDatabase == s.Next.Region && s.Next.Recovered.FromDatabase == s.Next.Region
	return (s.Phase == frozen || decides) && len(s.Lost) == 0 && len(s.Abandoned) == 0
}

// keepAlive tells the survivors that the attempt goes on, until stop is called. One of them may take long to write its logs.
func (a *attempt) keepAlive(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var telling sync.WaitGroup
	for _, name := range a.survivors {
		telling.Go(func() {
			for tick.Sleep(ctx, aliveEvery) == nil {
				asking, done := context.WithTimeout(ctx, aliveEvery)
				_, _ = a.client().Survey(asking, &recoverypb.SurveyRequest{Target: a.target(name)}) // the next step finds a region that is gone
				done()
			}
		})
	}
	return func() { cancel(); telling.Wait() }
}

// surveyOf returns nil if the region does not answer.
func (r *Region) surveyOf(ctx context.Context, name string) *report {
	conn, err := r.cfg.Peers.Conn(name)
	if err != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, askWithin)
	defer cancel()
	reply, err := recoverypb.NewRecoveryClient(conn).Survey(ctx, &recoverypb.SurveyRequest{})
	there := &report{}
	if err != nil || json.Unmarshal(reply.Report, there) != nil {
		return nil
	}
	return there
}

// noteStep records that a coordinator has just been at work.
func (r *Region) noteStep() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stepped = time.Now()
}

func (r *Region) idle() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	return time.Since(r.stepped)
}
