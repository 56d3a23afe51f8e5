package cluster

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestInterruptedMove presses Ctrl-C at several moments of a move. Both shards must get their logs back, and the schemas must stay
// together in one of them.
func TestInterruptedMove(t *testing.T) {
	c := Start(t, Options{Regions: 3, SteadyLeader: true})
	main := c.Leader()
	c.Exec(main, "CREATE SCHEMA eu; CREATE SCHEMA us; CREATE SCHEMA a; CREATE SCHEMA b")
	c.Command("shard", "create", "eu", "--schema", "eu", "--schema", "a", "--schema", "b", "--leader", c.Others(main)[0])
	c.Command("shard", "create", "us", "--schema", "us", "--leader", c.Others(main)[1])
	const holder = "(SELECT shard::text FROM quorate.shards WHERE schemas::text[] @> '{a,b}')"
	for _, moment := range []struct {
		steps int // that the command has reported: two folds, and then two definitions
		later time.Duration
	}{{1, 30 * time.Millisecond}, {1, 100 * time.Millisecond}, {2, 10 * time.Millisecond}, {3, 0}} {
		to := map[string]string{"eu": "us", "us": "eu"}[query[string](c, main, "SELECT "+holder)]
		interruptMove(t, c, moment.steps, moment.later, "a", "b", "--to", to)
		c.Eventually(2*time.Minute, "the command has ended in the cluster", func(context.Context) error {
			_, err := c.Paxosctl("shard", "move", "us", "--to", "us", "--dry-run")
			return err
		})
		c.awaitValue([]string{main}, fmt.Sprintf("after Ctrl-C at %+v both shards have logs, and one has the schemas", moment),
			"SELECT count(*) FROM quorate.shards WHERE shard <> 'main' AND apart AND leader = preferred_leader AND "+holder+" IS NOT NULL", 2)
	}
}

// interruptMove sends SIGINT to paxosctl shard move, some time after it has reported some steps.
func interruptMove(t *testing.T, c *Cluster, steps int, later time.Duration, args ...string) {
	t.Helper()
	move := exec.CommandContext(t.Context(), filepath.Join(Binaries(t), "paxosctl"), append([]string{"shard", "move", "--dir", c.Dir}, args...)...)
	var said strings.Builder
	move.Stderr = &said
	out, err := move.StdoutPipe()
	if err == nil {
		err = move.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	for lines := bufio.NewScanner(out); steps > 0 && lines.Scan(); {
		steps--
	}
	time.Sleep(later)
	_ = move.Process.Signal(os.Interrupt) // it may have ended
	if err := move.Wait(); steps > 0 || move.ProcessState.ExitCode() > 0 && !strings.Contains(said.String(), "shard list") {
		t.Fatalf("%d steps are missing, and the command ends with %v: %s", steps, err, &said)
	}
}
