package shard

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/globals"
	"quorate/sidecar/cluster"
	"quorate/sidecar/config"
)

// PostgreSQL fires no event trigger for commands on roles and settings. So a region that
// does not lead main cannot refuse them: it ends the session before COMMIT returns, see
// globals.go. It compares its roles with what the leader of main sent last, and sets them back.

const (
	// globalsCompared is the interval between comparisons. Only what two in a row have seen is
	// set back, because replay may repeat a command a moment before the State that goes
	// with it.
	globalsCompared = 3 * time.Second
	// globalsRetry is how often a follower retries what it could not apply.
	globalsRetry = 30 * time.Second
	// strayTold is how long HEALTH mentions what was set back.
	strayTold = 10 * time.Minute
	// strayNamed is how many objects it names.
	strayNamed = 3
)

// globalsFile in data_dir holds what was applied last. It contains password verifiers, as
// the log does.
const globalsFile = "roles.json"

// hasLed is in globalsFile from when a region leads main until it applies a State again.
var hasLed = &catalog.AppliedGlobals{Mark: -1}

// carriedGlobals is what a region knows about replicated roles and settings. Shard.mu
// guards its fields.
type carriedGlobals struct {
	refused  bool                    // a session was ended because it had changed them here: they must be set back
	draining bool                    // the fence is closed for a hand-over, and commits in flight are still sent
	sending  bool                    // a state is being sent
	sentTo   entry.LSN               // behind the last one that was
	applied  *catalog.AppliedGlobals // the last state that was applied here; nil: not known, or this region leads main
	problems []globals.Problem
	stray    strayGlobals
}

// String describes what could not be applied; it is empty if everything was.
func (c *carriedGlobals) String() string {
	if len(c.problems) == 0 {
		return ""
	}
	more := ""
	if n := len(c.problems) - 1; n > 0 {
		more = fmt.Sprintf(", and %d more", n)
	}
	return fmt.Sprintf("some roles or settings differ from the leader's, retrying: %s%s", c.problems[0], more)
}

// strayGlobals are roles and settings that were changed in this region alone.
type strayGlobals struct {
	objects []string
	leader  string // of main, when they were set back
	seen    time.Time
}

func (s *strayGlobals) String() string {
	if len(s.objects) == 0 || time.Since(s.seen) > strayTold {
		return ""
	}
	named, more := s.objects, ""
	if n := len(named) - strayNamed; n > 0 {
		named, more = named[:strayNamed], fmt.Sprintf(", and %d more", n)
	}
	return fmt.Sprintf("roles or settings were changed in this region alone, and are set back to the leader's: %s%s. Run such commands in region %s, which leads main",
		strings.Join(named, ", "), more, s.leader)
}

// add adds what was seen now.
func (s *strayGlobals) add(objects []string, leader string) {
	if time.Since(s.seen) > strayTold {
		s.objects = nil
	}
	s.objects = append(slices.DeleteFunc(s.objects, func(o string) bool { return slices.Contains(objects, o) }), objects...)
	s.leader, s.seen = leader, time.Now()
}

// globalsFollower is what followGlobals remembers.
type globalsFollower struct {
	compared, tried time.Time
	refused         bool                    // it is known that something must be set back
	current         int64                   // the mark that was seen last
	saved           *catalog.AppliedGlobals // what was last written to globalsFile
}

// keepGlobals keeps roles and settings equal to the leader's while this region does not lead
// main.
func (se *session) keepGlobals(ctx context.Context) error {
	if err := se.recallGlobals(ctx); err != nil {
		return endOf(ctx, err)
	}
	var f globalsFollower
	var unreported unreportedSender
	// After seeding, roles that the image lacks are recorded, and no State may come to drop them.
	recorded, err := catalog.ReplicatedRoles(ctx, se.globals)
	if err != nil {
		return endOf(ctx, err)
	}
	se.mu.Lock()
	if applied := se.carried.applied; applied != nil && se.cfg.ReplicateRoles {
		leaders, _ := applied.State.Names()
		f.refused = slices.ContainsFunc(recorded, func(role string) bool { return !slices.Contains(leaders, role) })
	}
	se.mu.Unlock()
	for {
		idle, cancel := context.WithTimeout(ctx, globalsEvery)
		_ = se.await(idle, func() bool { return se.carried.refused }) // or the next comparison is due
		cancel()
		se.mu.Lock()
		leads, settled := se.open && !se.proposing.IsZero(), se.settled
		f.refused, se.carried.refused = (f.refused || se.carried.refused) && !leads, false
		se.mu.Unlock()
		if ctx.Err() != nil {
			return nil
		}
		if leads && f.saved != hasLed {
			if err := saveGlobals(se.cfg, hasLed); err != nil {
				se.log.Warn("cannot note that this region leads: if it is re-seeded, roles that were never acknowledged may stay", "err", err)
			}
			f.saved = hasLed
		}
		if leads {
			se.sendUnreported(ctx, &unreported)
		}
		if leads || f.refused && !settled {
			continue
		}
		if err := se.followGlobals(ctx, &f); err != nil {
			return endOf(ctx, err)
		}
	}
}

// followGlobals compares roles and settings, when that is due, with what the leader has
// sent. It sets back what was changed here, and retries what could not be applied.
func (se *session) followGlobals(ctx context.Context, f *globalsFollower) error {
	se.mu.Lock()
	applied, failed := se.carried.applied, len(se.carried.problems) > 0
	se.mu.Unlock()
	if applied == nil || applied == f.saved && time.Since(f.compared) < globalsCompared && !f.refused {
		return nil
	}
	recorded, current, err := catalog.GlobalsMarks(ctx, se.globals)
	if err != nil {
		return err
	}
	if recorded != applied.Mark { // replay has not committed it yet
		return nil
	}
	if applied != f.saved {
		if err := saveGlobals(se.cfg, applied); err != nil {
			se.log.Warn("cannot save the leader's roles and settings: changes made while no sidecar runs may not be noticed", "err", err)
		}
		f.saved = applied
	}
	if time.Since(f.compared) < globalsCompared && !f.refused {
		return nil
	}
	f.compared = time.Now()
	changed := current != recorded && current == f.current || f.refused
	f.current, f.refused = current, false
	if !changed && !(failed && time.Since(f.tried) > globalsRetry) {
		return nil
	}
	f.tried = time.Now()
	return se.applyGlobalsAgain(ctx)
}

// applyGlobals applies the roles and settings of another region's leader to this
// server.
func (se *session) applyGlobals(ctx context.Context, conn *pgx.Conn, content []byte) error {
	want, err := globals.Decode(content)
	if err != nil {
		return err
	}
	want.WithoutRoles = want.WithoutRoles || !se.cfg.ReplicateRoles
	return se.applyState(ctx, conn, want)
}

// applyGlobalsAgain applies the last state once more, between two batches of replay.
func (se *session) applyGlobalsAgain(ctx context.Context) error {
	if err := se.lockApplying(ctx); err != nil {
		return err
	}
	defer se.unlockApplying()
	se.mu.Lock()
	applied, due := se.carried.applied, se.settled && se.proposing.IsZero()
	se.mu.Unlock()
	if !due || applied == nil {
		return nil
	}
	err := pgx.BeginFunc(ctx, se.globals, func(tx pgx.Tx) error { return se.applyState(ctx, tx, applied.State) })
	if err != nil {
		se.log.Warn("cannot apply the leader's roles and settings, retrying", "err", err)
	}
	return nil
}

func (se *session) applyState(ctx context.Context, conn globals.Conn, want globals.State) error {
	se.mu.Lock()
	before := se.carried.applied
	se.mu.Unlock()
	applied, outcome, err := catalog.ApplyGlobals(ctx, conn, want, before, true)
	if err != nil {
		return err
	}
	leader := cmp.Or(se.leaderRegion(), "LEADER")
	se.mu.Lock()
	news := !slices.Equal(outcome.Problems, se.carried.problems)
	se.carried.applied, se.carried.problems = &applied, outcome.Problems
	if len(outcome.Stray) > 0 {
		se.carried.stray.add(outcome.Stray, leader)
	}
	se.mu.Unlock()
	if !news && len(outcome.Problems) > 0 {
		return nil
	}
	for _, object := range outcome.Stray {
		se.log.Warn("role or setting was changed in this region alone, setting it back to the leader's: run the command where main is led", "object", object, "leader", leader)
	}
	for _, p := range outcome.Problems {
		se.log.Warn("cannot apply a role or setting of the leader, retrying", "object", p.What, "err", p.Why)
	}
	return nil
}

// recallGlobals reads what was applied last, before the sidecar started or the database was
// replaced.
func (se *session) recallGlobals(ctx context.Context) error {
	recorded, _, err := catalog.GlobalsMarks(ctx, se.globals)
	if err != nil {
		return err
	}
	se.mu.Lock()
	last := se.carried.applied
	se.mu.Unlock()
	if last != nil && last.Mark == recorded {
		return nil
	}
	b, err := os.ReadFile(filepath.Join(se.cfg.DataDir, globalsFile))
	var saved catalog.AppliedGlobals
	if err == nil {
		err = json.Unmarshal(b, &saved)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		se.log.Warn("cannot read the leader's roles and settings: what was changed here alone is noticed after their next change", "err", err)
	}
	se.mu.Lock()
	defer se.mu.Unlock()
	if se.carried.applied != last { // replay has applied another one by now
		return nil
	}
	se.carried.applied = nil
	if err == nil && saved.Mark == recorded {
		se.carried.applied = &saved
	}
	return nil
}

func saveGlobals(cfg *config.Config, applied *catalog.AppliedGlobals) error {
	b, err := json.Marshal(applied)
	if err != nil {
		return err
	}
	return cluster.WriteDurably(filepath.Join(cfg.DataDir, globalsFile), b)
}

// rolesOfLeader returns all roles of a server whose region led main last, and none otherwise. It
// has sent them all, so those that the next leader lacks were never acknowledged. The database
// that would tell is closed when it is replaced.
func rolesOfLeader(ctx context.Context, cfg *config.Config, conn *pgx.Conn) (roles []string, err error) {
	var saved catalog.AppliedGlobals
	b, err := os.ReadFile(filepath.Join(cfg.DataDir, globalsFile))
	if err != nil || json.Unmarshal(b, &saved) != nil || saved.Mark != hasLed.Mark || !cfg.ReplicateRoles {
		return nil, nil
	}
	err = conn.QueryRow(ctx, "SELECT ARRAY(SELECT rolname::text FROM pg_catalog.pg_roles WHERE oid >= 16384)").Scan(&roles)
	return roles, err
}
