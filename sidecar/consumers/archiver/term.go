package archiver

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/sidecar/cluster"
)

// term is the archiver's work during one leadership.
type term struct {
	archiver *Archiver
	cfg      *Config
	ballot   paxosgroup.Ballot
	over     <-chan struct{}

	log     *logWriter
	logging turn          // for log
	imaging turn          // for images and expiry
	noting  turn          // for reading and writing notes, so that a survey misses none that is known
	wake    chan struct{} // an image may be due

	mu    sync.Mutex
	facts facts
}

// turn is a lock whose wait ends with a context.
type turn chan struct{}

func (t turn) take(ctx context.Context) error {
	select {
	case t <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (t turn) release() { <-t }

func (a *Archiver) newTerm(ballot paxosgroup.Ballot, over <-chan struct{}) *term {
	t := &term{
		archiver: a, cfg: &a.cfg, ballot: ballot, over: over,
		logging: make(turn, 1), imaging: make(turn, 1), noting: make(turn, 1), wake: make(chan struct{}, 1),
	}
	now := time.Now()
	t.facts = facts{archiver: a.cfg.Region.Region, caughtUp: now.Add(-time.Duration(a.view(now).LagSeconds * float64(time.Second)))}
	t.log = &logWriter{
		archive: a.archive, by: a.writer(), logs: &clusterLogs{cfg: t.cfg}, onHead: t.noteHead, onBreak: t.noteBreak,
		replaced: cluster.DiscontinuityFile{DataDir: a.cfg.Region.DataDir, ClusterID: a.cfg.ClusterID},
	}
	return t
}

// known returns the facts. Their slices and maps are replaced, never changed.
func (t *term) known() facts {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.facts
}

func (t *term) learn(change func(*facts)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	change(&t.facts)
}

// within returns a context that also ends with the term.
func (t *term) within(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	var watch sync.WaitGroup
	watch.Go(func() {
		select {
		case <-t.over:
			cancel(errDeposed)
		case <-ctx.Done():
		}
	})
	return ctx, func() { cancel(nil); watch.Wait() }
}

func (t *term) checkImages() {
	select {
	case t.wake <- struct{}{}:
	default:
	}
}

func (t *term) noteHead(head *backup.LogObject, skipped []backup.Problem) {
	first := false
	t.learn(func(f *facts) {
		if first = f.head == nil; head == nil || !first && !head.End().Covers(f.head.End()) {
			f.surveyed = time.Time{} // the store has lost objects, and perhaps images too
		}
		f.head, f.skipped = head, skipped
	})
	if first || t.known().surveyed.IsZero() {
		t.checkImages()
	}
}

func (t *term) noteBreak(b backup.Break, expected bool) {
	if b.Kind == backup.Gap && !expected {
		t.archiver.gaps.Inc()
	}
	if !expected {
		t.cfg.Logger.Error("backups cannot be restored across part of the log: taking an image", "shard", b.Shard, "after", b.After, "slot", b.Last, "reason", b.Reason)
	}
	t.learn(func(f *facts) { f.recorded = append(slices.Clip(f.recorded), b) })
	t.checkImages()
}

// storeLog runs one round of the log writer.
func (t *term) storeLog(ctx context.Context, force bool) error {
	if err := t.logging.take(ctx); err != nil {
		return err
	}
	defer t.logging.release()
	caughtUp, err := t.log.round(ctx, force)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	var before error
	t.learn(func(f *facts) {
		if before, f.logErr = f.logErr, err; err == nil {
			f.caughtUp = caughtUp
		}
	})
	switch {
	case errors.Is(err, errOtherHistory) && !errors.Is(before, errOtherHistory):
		t.cfg.Logger.Error("archiving has stopped: see paxosctl backup status", "err", err)
	case err != nil && before == nil:
		t.cfg.Logger.Warn("cannot archive the log, retrying", "err", err)
	case err == nil && before != nil:
		t.cfg.Logger.Info("archiving of the log resumed")
	}
	return err
}

func (t *term) keepLog(ctx context.Context) {
	every(ctx, t.cfg.Region.Backup.LogEvery, func() {
		_ = t.storeLog(ctx, false) // which reports it
	})
}

// every calls f at once, and then at an interval until ctx ends.
func every(ctx context.Context, interval time.Duration, f func()) {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for ctx.Err() == nil {
		f()
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
	}
}

// survey reads which images and notes the store has.
func (t *term) survey(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, surveyWithin)
	defer cancel()
	if err := t.noting.take(ctx); err != nil {
		return err
	}
	defer t.noting.release()
	stored := len(t.known().recorded) // these are in the store before it is read
	images, problems, err := t.archiver.archive.Images(ctx)
	if err != nil {
		return err
	}
	notes, badNotes, err := t.archiver.archive.Notes(ctx)
	if err != nil {
		return err
	}
	otherKeys := len(images) > 0 && t.archiver.archive.ForOtherRecipients(&images[len(images)-1])
	t.learn(func(f *facts) {
		f.otherKeys = otherKeys
		f.images, f.unusable, f.notes, f.recorded, f.surveyed = images, append(problems, badNotes...), notes, f.recorded[stored:], time.Now()
	})
	return nil
}
