package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/test/eventually"
)

// testDoctor breaks a healthy cluster, follows the advice of paxosctl doctor, and
// expects a healthy cluster again. It kills a region.
func testDoctor(t *testing.T, c *Cluster) {
	type finding struct{ Severity, Region, Check, Problem, Fix string }
	await := func(want ...string) (findings []finding) {
		t.Helper()
		eventually.NoError(t, time.Minute, fmt.Sprintf("the findings %q", want), func(context.Context) error {
			out, ended := c.Paxosctl("doctor", "-o", "json")
			var told struct{ Findings []finding }
			if err := json.NewDecoder(strings.NewReader(out)).Decode(&told); err != nil { // after it, stderr
				return fmt.Errorf("%w: %s", err, out)
			}
			findings = told.Findings
			var got []string
			for _, f := range findings {
				got = append(got, f.Region+" "+f.Check)
			}
			code := 0
			if failed, ok := errors.AsType[*exec.ExitError](ended); ok {
				code = failed.ExitCode()
			}
			if !slices.Equal(got, want) || code != map[bool]int{true: 0, false: 8}[len(want) == 0] {
				return fmt.Errorf("exit code %d, %s", code, out)
			}
			return nil
		})
		return findings
	}
	await()
	leader := c.Leader()
	others := c.without(leader)
	c.Exec(others[0], "SELECT pg_create_physical_replication_slot('old_standby', true)")
	c.Exec(others[1], "ALTER SYSTEM SET max_slot_wal_keep_size = '1GB'", "SELECT pg_reload_conf()")
	// HEALTH has the second problem too, which adds no finding.
	for _, f := range await(others[0]+" wal_kept", others[1]+" max_slot_wal_keep_size") {
		for statement := range strings.SplitSeq(strings.TrimSuffix(f.Fix, ";"), "; ") {
			c.Exec(f.Region, statement)
		}
	}
	await()
	c.Exec(leader, "CREATE VIEW locking AS SELECT pg_try_advisory_lock(1)")
	if found := await(leader + " kept_sessions"); !strings.Contains(found[0].Problem, "locking") {
		t.Errorf("the finding does not name the view: %s", found[0].Problem)
	}
	c.Exec(leader, "DROP VIEW locking")
	await()

	// A check that waits is no failure, and with more time it is made.
	holder := c.Connect(others[0])
	if _, err := holder.Exec(t.Context(), "BEGIN; LOCK pg_catalog.pg_stat_archiver"); err != nil {
		t.Fatal(err)
	}
	if f := await(others[0] + " postgres")[0]; f.Severity != "warning" || !strings.Contains(f.Problem, "the archiving of WAL; ") || !strings.Contains(f.Fix, "--timeout 5m0s") {
		t.Errorf("a check that waits for a lock: %+v", f)
	}
	var unlocking sync.WaitGroup
	unlocking.Go(func() { // outlasts the usual wait for a lock
		if _, err := holder.Exec(t.Context(), "SELECT pg_sleep(10); ROLLBACK"); err != nil {
			t.Error(err)
		}
	})
	out, _ := c.Paxosctl("doctor", "--timeout", "5m", "--addr", c.desc.Regions[slices.Index(c.Names, leader)].Address("admin"))
	if unlocking.Wait(); !strings.Contains(out, "3 of 3 regions examined") || strings.Contains(out, "not examined") {
		t.Errorf("with --timeout: %s", out)
	}

	c.KillNow(others[1], sandbox.Both)
	await(others[1]+" reachable", " quorum")
}
