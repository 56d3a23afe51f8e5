package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox"
)

// recorded is a test whose errors and cleanups are kept for the real test to look at.
type recorded struct {
	testing.TB
	errors   []string
	cleanups []func()
}

func (r *recorded) Error(args ...any) { r.errors = append(r.errors, fmt.Sprint(args...)) }
func (r *recorded) Cleanup(f func())  { r.cleanups = append(r.cleanups, f) }

// end runs the cleanups and returns the errors.
func (r *recorded) end() string {
	for _, f := range slices.Backward(r.cleanups) {
		f()
	}
	r.cleanups = nil
	return strings.Join(r.errors, "\n")
}

// TestGuard has one follower stop and another take a new copy, and hides both as well as a test
// could by accident. The test that has started the cluster must fail all the same.
func TestGuard(t *testing.T) {
	t.Parallel()
	inner := &recorded{TB: t}
	t.Cleanup(func() { inner.end() })
	c := Start(inner, Options{Regions: 3})
	leader := c.Leader()
	stops, copies := c.Others(leader)[0], c.Others(leader)[1]
	c.Exec(leader, "CREATE TABLE kept (id int PRIMARY KEY)")
	c.AwaitEqual()
	if err := c.guard.check(); err != nil {
		t.Fatalf("a healthy cluster: %v", err)
	}

	c.AllowCopy(stops)
	c.byHand(stops, "INSERT INTO kept VALUES (1)")
	c.Exec(leader, "INSERT INTO kept VALUES (1), (2)")
	c.AwaitEqual()
	c.Do("wipe "+stops, func(ctx context.Context) error { return c.Wipe(ctx, stops) })
	c.StartAgain(stops)
	c.AwaitEqual()
	c.awaitVotes()

	c.loseSlot(copies)
	c.StartAgain(copies)
	c.Eventually(2*time.Minute, "a new copy", func(context.Context) error {
		if c.logged(copies, "database seeded") == 0 {
			return errors.New("the log has none")
		}
		return nil
	})
	c.AwaitEqual()
	c.AllowCopy(copies) // This comes too late.
	for _, region := range c.Names {
		c.KillNow(region, sandbox.Both)
	}

	said := inner.end()
	for _, want := range []string{"region " + stops + " could not apply an entry", "region " + copies + " needed a new copy"} {
		if !strings.Contains(said, want) {
			t.Errorf("the guard does not say %q", want)
		}
	}
	if n := strings.Count("\n"+said, "\nregion "); n != 2 || t.Failed() || strings.Contains(said, "cannot tell") {
		t.Errorf("the guard has %d objections, want 2:\n%s", n, said)
	}
}

func TestGuardReadsEvidence(t *testing.T) {
	const (
		started  = `{"level":"INFO","msg":"started"}` + "\n"
		stopped  = `{"level":"ERROR","msg":"replay stopped: cannot apply an entry to this database","shard":"main","slot":7}` + "\n"
		mismatch = `{"level":"ERROR","msg":"database does not match the log: repairing it"}` + "\n"
		lost     = `{"level":"ERROR","msg":"database does not match the log","reason":"1 transaction committed here had not reached a majority when another region took over"}` + "\n"
		byLog    = `{"level":"WARN","msg":"cannot repair the database row by row","err":"repair to slot 9: at slot 8: cannot be repaired row by row: the schema was changed"}` + "\n"
		byOwn    = `{"level":"WARN","msg":"cannot repair the database row by row","err":"repair to slot 9: transaction 7: at slot 0: cannot be repaired row by row: the schema was changed"}` + "\n"
		loading  = `{"level":"INFO","msg":"seeding","step":"loading an image from region r2"}` + "\n"
		seeded   = `{"level":"INFO","msg":"database seeded","incarnation":"0000000000000009"}` + "\n"
	)
	for _, tc := range []struct {
		name, log, file, content string
		allowed                  incidentKind
		losesSchemaChanges       bool
		want                     string
	}{
		{name: "healthy", log: started},
		{name: "repaired rows", log: started + mismatch},
		{name: "former leader overtaken by a schema change", log: lost + byLog + loading + seeded},
		{name: "former leader with a lost schema change", log: lost + byOwn + loading + seeded, want: "needed a new copy"},
		{name: "allowed loss of a schema change", log: lost + byOwn + loading + seeded, losesSchemaChanges: true},
		{name: "another copy beside that allowance", log: mismatch + byOwn + loading + seeded, losesSchemaChanges: true, want: "needed a new copy"},
		{name: "follower that differs", log: mismatch + byLog + loading + seeded, want: "needed a new copy"},
		{name: "one stop reported twice", log: started + stopped + started + stopped, allowed: replayStop},
		{name: "one copy in two attempts", log: loading + loading + seeded, allowed: newCopy},
		{name: "second copy", log: loading + seeded + loading + seeded, allowed: newCopy, want: "needed a new copy"},
		{name: "unfinished copy", log: loading, allowed: replayStop, want: "needed a new copy"},
		{name: "copy not begun", log: started + mismatch, file: "identity.json", content: `{"replace":"the slot is gone"}`, want: "needed a new copy"},
		{name: "no log", want: "cannot tell"},
		{name: "log in text format", log: "level=INFO msg=started\n", want: "cannot tell"},
		{name: "damaged list of stops", log: started, file: "stoppages.json", content: "[", want: "cannot tell"},
		{name: "damaged identity", log: started, file: "identity.json", content: "{", want: "cannot tell"},
		{name: "stop that the log lacks", log: started, file: "stoppages.json", content: `[{"slot":7}]`, want: "a stop that the log lacks"},
		{name: "copy that the log lacks", log: started, file: "identity.json", content: `{"footings":[{"incarnation":9,"seeded":true}]}`, want: "a copy that the log lacks"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			inner := &recorded{TB: t}
			c := &Cluster{t: inner, Dir: t.TempDir(), Names: []string{"r1"}}
			c.watch()
			if tc.losesSchemaChanges {
				c.AllowLostSchemaChanges()
			}
			if tc.allowed != "" {
				c.allow(tc.allowed, c.Names)
			}
			for name, content := range map[string]string{"log/quorate.log": tc.log, "quorate/" + tc.file: tc.content} {
				if content == "" {
					continue
				}
				path := filepath.Join(c.Dir, "r1", name)
				if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(content), 0o644)); err != nil {
					t.Fatal(err)
				}
			}
			if said := inner.end(); !strings.Contains(said, tc.want) || tc.want == "" && said != "" {
				t.Errorf("the guard says %q, want %q", said, tc.want)
			}
		})
	}
}
