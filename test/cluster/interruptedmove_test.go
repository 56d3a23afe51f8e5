package cluster

import (
	"bufio"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestInterruptedMove presses Ctrl-C while the second of two shards is being folded. Both must get their logs back, and the schemas
// must stay together in one of them.
func TestInterruptedMove(t *testing.T) {
	c := Start(t, Options{Regions: 3, SteadyLeader: true})
	main := c.Leader()
	c.Exec(main, "CREATE SCHEMA eu; CREATE SCHEMA us; CREATE SCHEMA a; CREATE SCHEMA b")
	c.Command("shard", "create", "eu", "--schema", "eu", "--schema", "a", "--schema", "b", "--leader", c.Others(main)[0])
	c.Command("shard", "create", "us", "--schema", "us", "--leader", c.Others(main)[1])

	move := exec.CommandContext(t.Context(), filepath.Join(Binaries(t), "paxosctl"), "shard", "move", "a", "b", "--to", "us", "--dir", c.Dir)
	var said strings.Builder
	move.Stderr = &said
	steps, err := move.StdoutPipe()
	if err == nil {
		err = move.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	first, _ := bufio.NewReader(steps).ReadString('\n') // without a line the next check fails
	_ = move.Process.Signal(os.Interrupt)               // it may have ended
	if err := move.Wait(); !strings.HasPrefix(first, "shard eu is folded") || err != nil && !strings.Contains(said.String(), "shard list") {
		t.Fatalf("its first step is %q, and it ends with %v: %s", first, err, &said)
	}

	const whole = `SELECT count(*) FROM quorate.shards WHERE shard <> 'main' AND apart
		AND EXISTS (SELECT FROM quorate.shards WHERE schemas::text[] @> '{a,b}')`
	c.awaitValue([]string{main}, "both shards have logs, and one has the schemas", whole, 2)
	time.Sleep(2 * time.Second) // The leader of main would complete a fold that was left half done within a second.
	c.awaitValue([]string{main}, "that lasts", whole, 2)
}
