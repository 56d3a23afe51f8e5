package features

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"quorate/test/cluster"
)

// TestFeatures runs every feature on the leader's own server, and expects all regions
// to be equal afterwards.
func TestFeatures(t *testing.T) {
	c := cluster.Start(t, cluster.Options{Regions: 3})
	Run(t, func() string { return c.DSN(c.Leader()) })
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	if err := c.Differences(ctx, 30*time.Second); err != nil {
		t.Error(err)
	}
}

// TestSubscriber reads all changes of a table from one region, as subscribers of
// PostgreSQL's logical replication do, while each region leads in turn.
func TestSubscriber(t *testing.T) {
	c := cluster.Start(t, cluster.Options{Regions: 3})
	c.Exec(c.Leader(), "CREATE TABLE item (id int PRIMARY KEY)")
	c.AwaitEqual()
	slot := func(args ...string) *exec.Cmd {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
		t.Cleanup(cancel)
		return exec.CommandContext(ctx, "pg_recvlogical", append(args, "--slot", "subscriber", "--dbname", c.GatewayAt(c.Names[1], "gateway_read", ""))...)
	}
	if out, err := slot("--create-slot", "--plugin", "test_decoding").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	path := filepath.Join(t.TempDir(), "changes")
	var complaints strings.Builder
	reader := slot("--start", "--no-loop", "--fsync-interval", "0", "--file", path)
	reader.Stderr = &complaints
	if err := reader.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- reader.Wait() }()

	var want []string
	for i, region := range append(c.Names, c.Names[0]) {
		if out, err := exec.Command(filepath.Join(cluster.Binaries(t), "paxosctl"), "leader", "transfer", "--to", region, "--dir", c.Dir).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		c.Exec(region, fmt.Sprintf("INSERT INTO item VALUES (%d)", i))
		want = append(want, fmt.Sprintf("table public.item: INSERT: id[integer]:%d", i))
	}
	c.Eventually(30*time.Second, "all changes arrive once, in their order", func(context.Context) error {
		select {
		case err := <-ended:
			t.Fatalf("the subscriber ended: %v: %s", err, complaints.String())
		default:
		}
		changes, err := os.ReadFile(path)
		var got []string
		for line := range strings.Lines(string(changes)) {
			if strings.HasPrefix(line, "table public.item") {
				got = append(got, strings.TrimSpace(line))
			}
		}
		if err == nil && strings.Join(got, "\n") != strings.Join(want, "\n") {
			err = fmt.Errorf("got %q, want %q", got, want)
		}
		return err
	})
	if err := reader.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	<-ended
}

// TestPage checks that the table of the manual has a row for each feature, in this
// order.
func TestPage(t *testing.T) {
	page, err := os.ReadFile("../../docs/reference/replication.md")
	if err != nil {
		t.Fatal(err)
	}
	var rows, want []string
	for line := range strings.Lines(string(page)) {
		cells := strings.Split(line, "|")
		if len(cells) != 5 {
			continue
		}
		way := Way(strings.TrimSpace(cells[2]))
		if way == Replicated || way == Refused || way == Local {
			rows = append(rows, strings.TrimSpace(cells[1])+": "+string(way))
		}
	}
	for _, f := range All {
		want = append(want, f.Name+": "+string(f.Way))
	}
	if got, want := strings.Join(rows, "\n"), strings.Join(want, "\n"); got != want {
		t.Errorf("docs/reference/replication.md has the rows\n%s\nwant\n%s", got, want)
	}
}
