package patrol

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"quorate/replication/verify"
	"quorate/sidecar/status/fanout"
)

const (
	// One step reads ranges for stepTime, and stepRanges of them at most. Then one call to each region compares them.
	stepTime   = 200 * time.Millisecond
	stepRanges = 64
	// A table's first range has rowsFirst rows. Later ones have more if these take less than rangeTime, so that most
	// readings end before they would give way to a session that waits. None has fewer: the time may go into planning.
	rowsFirst = 1000
	rangeTime = 40 * time.Millisecond
	// failuresMax is in how many turns the pass tries a range, and waitsMax in how many it waits for a region.
	failuresMax = 4
	waitsMax    = 40
)

// step takes the pass further, and reports whether another step may follow in this turn.
func (w *walker) step(ctx context.Context, a attendance) bool {
	pass := w.state.Pass
	if !w.mayGoWithout(a.absent) {
		return false
	}
	if !pass.Schema {
		if err := w.compareSchema(ctx, a, &w.budgets.rows); err != nil && !w.giveUp(ctx, schemaSubject, err) {
			return false
		}
		pass.Schema, w.failures = true, 0
		return true
	}
	if err := w.listTables(ctx); err != nil {
		return false
	}
	parts, failed, err := w.nextRanges(ctx)
	switch {
	case len(parts) > 0:
		return w.compareRanges(ctx, a, parts)
	case err != nil:
		if !w.giveUp(ctx, tableSubject(failed), err) {
			return false
		}
		w.passOver(verify.Part{Table: failed})
		return true
	}
	if pass.Only != nil {
		w.endComputed()
		return w.state.Pass != nil
	}
	if len(pass.Gaps) == 0 && !pass.Unequal && len(w.state.Findings) == 0 {
		w.state.EqualAt = pass.Began
	}
	w.state.Pass, w.state.Gaps = nil, pass.Gaps
	return false
}

// mayGoWithout reports whether the pass has waited long enough for some regions. A restart should leave no gap.
func (w *walker) mayGoWithout(absent map[string]error) bool {
	pass := w.state.Pass
	for _, region := range slices.Sorted(maps.Keys(absent)) {
		if slices.Contains(pass.Without, region) {
			continue
		}
		if w.waited++; w.waited < waitsMax {
			return false
		}
		pass.Without = append(pass.Without, region)
		pass.leaveOut("region "+region, absent[region])
	}
	return true
}

// giveUp reports whether the pass goes on without something that it could not compare. A pass with many gaps tries
// nothing twice, so that it ends.
func (w *walker) giveUp(ctx context.Context, what string, why error) bool {
	if ctx.Err() != nil {
		return false
	}
	_, skipped := errors.AsType[*verify.SkippedError](why)
	if w.failures++; w.failures < failuresMax && !skipped && !errors.Is(why, errOtherMajor) && len(w.state.Pass.Gaps) < gapsMax {
		w.tables = nil // the table may be gone
		return false
	}
	w.state.Pass.leaveOut(what, why)
	return true
}

// passOver moves the pass behind a range.
func (w *walker) passOver(p verify.Part) {
	pass := w.state.Pass
	if pass.Table, pass.After, w.failures, w.waited = p.Table, p.Through, 0, 0; p.Through == nil {
		pass.Done++
	}
}

// nextRanges reads the next ranges in this region, all in one database. It stops at a table that it cannot read, and
// returns that.
func (w *walker) nextRanges(ctx context.Context) (parts []verify.Part, failed *verify.Table, err error) {
	var at int
	var after []string
	if pass := w.state.Pass; pass.Table != nil {
		var exists bool
		switch at, exists = slices.BinarySearchFunc(w.tables, *pass.Table, byName); {
		case exists && pass.After == nil:
			at++
		case exists && pass.Table.Equal(&w.tables[at]): // with another key it is begun again
			after = pass.After
		}
	}
	for began := time.Now(); at < len(w.tables) && len(parts) < stepRanges && time.Since(began) < stepTime; {
		if only := w.state.Pass.Only; only != nil && !slices.Contains(only, nameOf(&w.tables[at])) {
			at++
			continue
		}
		if len(parts) > 0 && parts[0].In() != w.tables[at].Database {
			break
		}
		if after == nil || w.rowsMax == 0 {
			w.rowsMax = rowsFirst
		}
		reading := time.Now()
		p, err := w.all.Next(ctx, w.tables[at], after, w.rowsMax)
		if err != nil {
			return parts, &w.tables[at], err
		}
		w.rowsMax = min(max(int(time.Duration(w.rowsMax)*rangeTime/max(time.Since(reading), time.Millisecond)), rowsFirst), verify.RowsMax)
		if parts, after = append(parts, p), p.Through; after == nil {
			at++
		}
	}
	return parts, nil, nil
}

// compareRanges has the other regions read the ranges, and follows up those that differ.
func (w *walker) compareRanges(ctx context.Context, a attendance, parts []verify.Part) bool {
	answers := fanout.Ask(ctx, a.present(), fanout.OwnLimit, func(ctx context.Context, region string) ([]verify.Reading, error) {
		return w.all.Look(ctx, region, parts...)
	})
	seen, absent := answers.ByRegion(), map[string]error{}
	for _, answer := range answers.All {
		if answer.Err != nil {
			absent[answer.Region] = answer.Err
		}
	}
	if ctx.Err() != nil || !w.mayGoWithout(absent) || len(seen) == 0 {
		return false
	}
	for i, p := range parts {
		var unequal []string
		var problem error
		for _, region := range slices.Sorted(maps.Keys(seen)) {
			if r := seen[region][i]; r.Problem != "" {
				problem = problemOf(region, r)
			} else if r.Count != p.Count || r.Digest != p.Digest {
				unequal = append(unequal, region)
			}
		}
		if err := w.followUp(ctx, p, unequal); err != nil {
			problem = err
		}
		if problem == nil {
			w.passOver(p)
			continue
		}
		if !w.giveUp(ctx, tableSubject(p.Table), problem) {
			return false
		}
		w.passOver(verify.Part{Table: p.Table}) // its other ranges would fare no better
		return true
	}
	return len(absent) == 0
}

// followUp judges a range whose digests differ in some regions.
func (w *walker) followUp(ctx context.Context, p verify.Part, regions []string) error {
	if len(regions) == 0 {
		return nil
	}
	known := w.state.finding(tableSubject(p.Table))
	if known != nil && (known.Unproven == "" || w.judged == known.subject()) || known == nil && len(w.state.Findings) >= findingsMax {
		w.state.Pass.Unequal = true
		return nil
	}
	found, err := w.rows(ctx, p, regions, nil)
	if err != nil {
		return fmt.Errorf("its digests differ, and no more is known: %w", err)
	}
	if found != nil {
		w.state.record(*found)
		w.judged = found.subject()
	}
	return nil
}
