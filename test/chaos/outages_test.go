package chaos

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"quorate/sidecar/operator/recovery"
	"quorate/sidecar/status/health"
)

// standstillMax is how long a cluster whose machines all run may take no write, while no copy or replay advances.
const standstillMax = 30 * time.Second

// operatorCodes are the only codes of HEALTH that excuse a standstill. The suite then runs their printed fix.
var operatorCodes = []health.Kind{health.NoSoundDatabase}

// progress remembers how far the regions have come during an outage. What they only repeat is no progress.
type progress struct {
	highest map[string]uint64
	since   time.Time // nothing has advanced
}

// note takes in measures that grow while a region works toward its service.
func (p *progress) note(now time.Time, measures map[string]uint64) {
	for name, value := range measures {
		if before, known := p.highest[name]; !known || value > before {
			p.highest[name], p.since = value, now
		}
	}
}

// measure returns how far each region is with replay and with a copy, and in which state it is.
func (r *run) measure(ctx context.Context) (measures map[string]uint64, allRun bool) {
	measures, allRun = map[string]uint64{}, true
	for _, s := range r.databases(ctx) {
		allRun = allRun && s.SidecarPID != 0 && s.PostgresPID != 0
		life := fmt.Sprint(s.Region, " ", s.SidecarPID, " ", s.PostgresPID)
		measures[life+" "+s.State], measures[life+" applied"] = 0, s.Applied
		var copied uint64
		if s.State == "seeding" && r.maintenance(ctx, s.Region, `SELECT coalesce(sum(pg_database_size(oid)), 0)::bigint FROM pg_database WHERE datname LIKE '%quorate\_seed%'`, &copied) == nil {
			measures[life+" copied"] = copied
		}
	}
	return measures, allRun
}

// writesSince reports whether each shard has acknowledged a write since then.
func (r *run) writesSince(then time.Time) bool {
	return !slices.ContainsFunc(r.shards, func(s *run) bool { return s.lastAcknowledged().Before(then) })
}

// comeBack ends all faults, and reports whether the cluster then takes writes again.
func (r *run) comeBack(ctx context.Context) bool {
	ctx, cancel := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel(nil)
	watching.Go(func() { cancel(r.watchOutage(ctx)) })

	mendCtx, cancelMend := context.WithTimeout(ctx, 2*time.Minute)
	err := r.mendAll(mendCtx)
	cancelMend()
	if err != nil {
		r.fail("not everything starts again: %v", errors.Join(context.Cause(ctx), err))
		return false
	}
	mended := time.Now()
	r.note("all is mended")
	for ; !r.writesSince(mended); sleep(ctx, 10*time.Millisecond) {
		if ctx.Err() != nil {
			r.fail("%v", context.Cause(ctx))
			return false
		}
		if fixed := r.begun.Add(time.Duration(r.fixed.Load())); time.Since(mended) > *within && time.Since(fixed) > *within {
			r.fail("some shard has acknowledged no write within %v after all faults had ended: %s", *within, r.states(ctx))
			return false
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.recovered = append(r.recovered, time.Since(mended))
	return true
}

// watchOutage returns an error at a standstill that nothing excuses, or whose fix fails. It returns nil when ctx ends.
func (r *run) watchOutage(ctx context.Context) error {
	p := progress{highest: map[string]uint64{}, since: time.Now()}
	for sleep(ctx, 2*time.Second); ctx.Err() == nil; sleep(ctx, 2*time.Second) {
		measures, allRun := r.measure(ctx)
		if p.note(time.Now(), measures); time.Since(p.since) < standstillMax || r.writesSince(p.since) {
			continue
		}
		states := r.states(ctx)
		switch fix := r.printedFix(); {
		case fix != "":
			r.note("the operator runs %q, because %s", fix, states)
			if err := r.runFix(fix); err != nil {
				return fmt.Errorf("the fix that HEALTH prints has failed: %w; %s", err, states)
			}
			p = progress{highest: map[string]uint64{}, since: time.Now()}
		case allRun:
			return fmt.Errorf("all machines run, and for %v nothing was written and no copy or replay has advanced: %s", standstillMax, states)
		}
	}
	return nil
}

// printedFix returns what paxosctl doctor advises for one of operatorCodes; "" if it finds none of them.
func (r *run) printedFix() string {
	out, _ := r.Paxosctl("doctor", "-o", "json") // it fails if it has findings
	var told struct{ Findings []struct{ Code, Fix string } }
	_ = json.NewDecoder(strings.NewReader(out)).Decode(&told) // an error: it has no advice
	for _, f := range told.Findings {
		if slices.Contains(operatorCodes, health.Kind(f.Code)) {
			return f.Fix
		}
	}
	return ""
}

// voidRisk is in the warning of a plan whose database may have commits that were called lost.
const voidRisk = "clients were told that they had failed"

// runFix runs a command paxosctl recover plan, and applies the plan. No fault restores a server, so an acknowledged
// commit must stay whatever the plan warns of.
func (r *run) runFix(fix string) error {
	args, ok := strings.CutPrefix(fix, "paxosctl ")
	if !ok || !strings.HasPrefix(args, "recover plan ") {
		return fmt.Errorf("the suite cannot run %q", fix)
	}
	note := func() { r.fixed.Store(int64(time.Since(r.begun))) }
	note()
	defer note()
	text, err := r.Paxosctl(strings.Fields(args)...)
	if err != nil {
		return fmt.Errorf("%w: %s", err, text)
	}
	readable, _, _ := strings.Cut(text, "\nplan: ")
	r.note("%s", readable)
	plan, err := recovery.ParseSummary([]byte(text))
	if err != nil {
		return err
	}
	apply := []string{"recover", "apply", filepath.Join(r.Dir, "plan")}
	if plan.Loss() != "" {
		apply = append(apply, "--accept-data-loss")
	}
	if strings.Contains(plan.Loss(), voidRisk) {
		if len(r.shards) == 1 && !r.copies.expects(wiped) {
			r.fail("the database that has led last may have void commits, although there is one shard and no region was wiped: %s", r.states(r.t.Context()))
		}
		r.warnedOfVoid.Store(true)
	}
	if err := os.WriteFile(apply[2], []byte(text), 0o600); err != nil {
		return err
	}
	if text, err = r.Paxosctl(apply...); err != nil {
		return fmt.Errorf("%w: %s", err, text)
	}
	r.count("fixes run by the operator", 1)
	return nil
}

// noteClusterID finds out whether the cluster has adopted a database since the last call. Every database follows or leads.
func (r *run) noteClusterID(ctx context.Context) error {
	return r.eventually(ctx, *within, func(context.Context) error {
		id, err := ask[string](r, r.Names[0], `SELECT cluster_id FROM quorate.identity`)
		if err != nil {
			return err
		}
		if r.adoptedInRound, r.clusterID = r.clusterID != "" && id != r.clusterID, id; r.adoptedInRound {
			r.note("the cluster has adopted a database, and has the id %s", id)
			r.count("adoptions", 1)
		}
		return nil
	})
}

// followAdoption does what the manual asks of an operator after a recovery, where the checks depend on it.
func (r *run) followAdoption(ctx context.Context) {
	if r.subscriber != nil {
		r.subscribeAgain(ctx)
	}
	if r.features.has(withBackups) { // the new archive begins with an image
		for _, s := range r.shards {
			workloadOf[*moments](s).taken = nil
		}
		r.Backup(true)
	}
}

// TestRepetitionIsNoProgress has a region go round in circles, and then advance.
func TestRepetitionIsNoProgress(t *testing.T) {
	p := progress{highest: map[string]uint64{}}
	for second, step := range []struct {
		state    string
		copied   uint64
		advances bool
	}{
		{"seeding", 0, true}, {"seeding", 0, false}, {"seeding", 5, true}, {"starting", 0, true},
		{"seeding", 3, false}, {"starting", 0, false}, {"seeding", 5, false}, {"seeding", 6, true},
	} {
		now := time.Unix(int64(second), 0)
		if p.note(now, map[string]uint64{step.state: 0, "copied": step.copied}); p.since.Equal(now) != step.advances {
			t.Errorf("step %d: want progress = %t", second, step.advances)
		}
	}
}
