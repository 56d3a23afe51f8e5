package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"quorate/paxosgroup"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/admintest"
)

var rewrite = flag.Bool("rewrite", false, "write new golden files to testdata")

// run executes paxosctl in this process.
func run(t *testing.T, args ...string) (out string, err error) {
	t.Helper()
	return runContext(t, t.Context(), args...)
}

func runContext(t *testing.T, ctx context.Context, args ...string) (string, error) {
	t.Helper()
	var out bytes.Buffer
	root := newRootCommand()
	root.SetOut(&out)
	root.SetErr(&out)
	root.SetArgs(args)
	err := root.ExecuteContext(ctx)
	return out.String(), err
}

// sandboxOf writes the description of a sandbox whose sidecars are c's.
func sandboxOf(t *testing.T, c *admintest.Cluster, names ...string) string {
	t.Helper()
	type region struct {
		Name  string         `json:"name"`
		Ports map[string]int `json:"ports"`
	}
	var regions []region
	for _, name := range names {
		_, port, err := net.SplitHostPort(c.Region(name).Address)
		if err != nil {
			t.Fatal(err)
		}
		n, err := strconv.Atoi(port)
		if err != nil {
			t.Fatal(err)
		}
		regions = append(regions, region{name, map[string]int{"admin": n}})
	}
	text, err := json.Marshal(map[string]any{"version": 1, "cluster": "demo", "regions": regions})
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "sandbox.json"), text, 0o644); err != nil {
		t.Fatal(err)
	}
	return dir
}

func golden(t *testing.T, name, got string) {
	t.Helper()
	path := filepath.Join("testdata", name)
	if *rewrite {
		if err := os.MkdirAll("testdata", 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if got != string(want) {
		t.Errorf("%s: got\n%s\nwant\n%s", path, got, want)
	}
}

func filled(t *testing.T) *admintest.Cluster {
	t.Helper()
	c := admintest.Start(t, "r1", "r2", "r3")
	term := paxosgroup.Ballot{Counter: 1, Replica: 1}
	at := time.Date(2026, 11, 23, 3, 4, 5, 678_900_000, time.UTC)
	c.Append(
		admin.LogEntry{Kind: "opening", Term: term, Region: "r1", Incarnation: 0xabc, Effective: true},
		admin.LogEntry{Kind: "transaction", Term: term, Number: 1, Region: "r1", Incarnation: 0xabc, Effective: true, Time: at, Xid: 4711, EndLSN: 0x1_0000_00ff,
			Tables: []admin.TableRows{{Table: "public.accounts", Rows: 2}, {Table: "public.history", Rows: 1}}, Bytes: 321,
			Trace: "4bf92f3577b34da6a3ce929d0e0e4736", Changes: admintest.Changes("UPDATE public.accounts id=1 balance=5", "INSERT public.history id=9")},
		admin.LogEntry{Kind: "marks", Term: term, Number: 2, Region: "r1", Incarnation: 0xabc, Effective: true, Bytes: 40, Detail: "public.history_id_seq: 64"},
		admin.LogEntry{Kind: "noop"},
	)
	c.Change("r2", func(s *admin.RegionStatus) {
		s.Applied, s.CaughtUp, s.LagSlots, s.Lag = 2, false, 0, 1500*time.Millisecond
		s.Healthy, s.Health = false, "replay of slot 3 waits for a lock of pid 77; end it"
	})
	return c
}

func TestCommandsAreNamedAsCalled(t *testing.T) {
	t.Cleanup(func() { called = "paxosctl" })
	called = "bin/paxosctl"
	for text, want := range map[string]string{
		"paxosctl status": "bin/paxosctl status",
		"start it with `paxosctl dev up --dir /tmp`": "start it with `bin/paxosctl dev up --dir /tmp`",
		"run: bin/paxosctl status":                   "run: bin/paxosctl status",
		"give paxosctl a certificate with --cert":    "give paxosctl a certificate with --cert",
	} {
		if got := asCalled(text); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	c := filled(t)
	if out, err := run(t, "status", "--dir", sandboxOf(t, c, "r1", "r2")); err != nil || !strings.Contains(out, "what to do: bin/paxosctl doctor --dir") {
		t.Errorf("%v\n%s", err, out)
	}
}

// Commands in hints ask the same cluster, and can be pasted.
func TestHintsNameTheCluster(t *testing.T) {
	for _, tc := range []struct{ asked, text, want string }{
		{"status --dir=/tmp/a", "no region leads: see paxosctl status", "no region leads: see paxosctl status --dir=/tmp/a"},
		{"status --dir=/tmp/a", "no shard x: paxosctl shard list names them", "no shard x: paxosctl shard list --dir=/tmp/a names them"},
		{"status --dir=/tmp/a", "paxosctl leader transfer --shard eu --to r2; paxosctl dev status", "paxosctl leader transfer --dir=/tmp/a --shard eu --to r2; paxosctl dev status --dir=/tmp/a"},
		{"status --dir=/tmp/a", "start it with `paxosctl dev up --dir /tmp/b`", "start it with `paxosctl dev up --dir /tmp/b`"},
		{"status --dir=/tmp/a", "paxosctl cert show r1.crt", "paxosctl cert show r1.crt"},
		{"status --addr=r1:7461 --cert=a.crt", "paxosctl replay list; paxosctl dev status", "paxosctl replay list --addr=r1:7461 --cert=a.crt; paxosctl dev status"},
		{"dev status --dir=/tmp/a", "paxosctl status", "paxosctl status --dir=/tmp/a"},
		{"shard list --dir=/tmp/x*y", "paxosctl status", "paxosctl status --dir='/tmp/x*y'"},
		{"leader", "paxosctl status", "paxosctl status"},
		{"dev wipe --dir=/tmp/a", "Usage: paxosctl dev wipe REGION... [flags]", "Usage: paxosctl dev wipe REGION... [flags]"},
	} {
		cmd, args, err := newRootCommand().Find(strings.Fields(tc.asked))
		if err == nil {
			err = cmd.ParseFlags(args)
		}
		if err != nil {
			t.Fatal(err)
		}
		for range 2 { // an error may have gone through it before
			if tc.text = again(cmd, tc.text); tc.text != tc.want {
				t.Errorf("%s: %s, want %s", tc.asked, tc.text, tc.want)
			}
		}
	}
}

func TestMemberApplyNamesTheFile(t *testing.T) {
	c := admintest.Start(t, "r1", "r2")
	if out, err := run(t, "member", "apply", "--dir", sandboxOf(t, c, "r1", "r2")); err != nil || out != "nothing to change: the membership matches the leader's region.yaml, that of region r1\n" {
		t.Errorf("%v, %s", err, out)
	}
}

func TestMemberListShowsRemoved(t *testing.T) {
	c := admintest.Start(t, "r1", "r2")
	c.Change("r2", func(s *admin.RegionStatus) { s.ReplicaID = 7 })
	out, err := run(t, "member", "list", "--dir", sandboxOf(t, c, "r1", "r2"))
	if err != nil || !strings.Contains(out, "r1      1        voter  ok") || !strings.Contains(out, "r2      7        -      ok") {
		t.Errorf("got %v and\n%s", err, out)
	}
}

func TestPrints(t *testing.T) {
	c := filled(t)
	dir := sandboxOf(t, c, "r1", "r2", "r3")
	c.Stop("r3")
	for _, tc := range []struct {
		file string
		args []string
	}{
		{"status.txt", []string{"status"}},
		{"status.json", []string{"status", "-o", "json"}},
		{"member_list.txt", []string{"member", "list"}},
		{"leader.txt", []string{"leader"}},
		{"leader.json", []string{"leader", "-o", "json"}},
		{"log.txt", []string{"log", "read"}},
		{"log.json", []string{"log", "read", "-o", "json"}},
		{"log_one_with_changes.txt", []string{"log", "read", "--from", "2", "--limit", "1", "--changes"}},
		{"log_one_with_changes.json", []string{"log", "read", "--from", "2", "--limit", "1", "--changes", "-o", "json"}},
	} {
		t.Run(tc.file, func(t *testing.T) {
			out, err := run(t, append(tc.args, "--dir", dir)...)
			if err != nil {
				t.Fatal(err)
			}
			golden(t, tc.file, whereAsked.ReplaceAllString(out, ""))
		})
	}
}

// One address is asked for all regions, and tells the same.
func TestOneAddress(t *testing.T) {
	c := filled(t)
	addr := c.Region("r2").Address
	out, err := run(t, "leader", "--addr", addr)
	if err != nil || out != "r1\n" {
		t.Errorf("leader: got %q, %v", out, err)
	}
	out, err = run(t, "status", "--addr", addr, "-o", "json")
	var v admin.ClusterStatus
	if err != nil || json.Unmarshal([]byte(out), &v) != nil {
		t.Fatalf("status: got %q, %v", out, err)
	}
	if len(v.Regions) != 3 || v.Leader != "r1" || v.Regions[1].LagSlots != 2 {
		t.Errorf("status: got %+v", v)
	}
}

func TestLeaderOfAShard(t *testing.T) {
	c := admintest.Start(t, "r1", "r2", "r3")
	c.SetShard("eu", "r3")
	for _, where := range [][]string{{"--dir", sandboxOf(t, c, "r1", "r2", "r3")}, {"--addr", c.Region("r2").Address}} {
		if out, err := run(t, append([]string{"leader", "--shard", "eu"}, where...)...); err != nil || out != "r3\n" {
			t.Errorf("leader: %q, %v", out, err)
		}
		if out, err := run(t, append([]string{"status", "--shard", "eu"}, where...)...); err != nil || !strings.HasPrefix(out, "cluster demo, shard eu: leader r3,") {
			t.Errorf("status: %q, %v", out, err)
		}
		if out, err := run(t, append([]string{"leader", "--shard", "asia"}, where...)...); exitCode(err) != exitError || !strings.Contains(err.Error(), "no such shard") {
			t.Errorf("an unknown one: %q, %v", out, err)
		}
	}
}

func TestVersion(t *testing.T) {
	c := admintest.Start(t, "r1", "r2")
	dir := sandboxOf(t, c, "r1", "r2")
	c.Stop("r2")
	out, err := run(t, "version", "--dir", dir, "-o", "json")
	var v admin.VersionView
	if err != nil || json.Unmarshal([]byte(out), &v) != nil {
		t.Fatalf("got %q, %v", out, err)
	}
	want := admin.BuildView{Region: "r1", Version: "v1.2.3", Commit: "0123456789ab", GoVersion: "go1.26.0", Protocol: 1, Postgres: "15.18"}
	if len(v.Sidecars) != 1 || v.Sidecars[0] != want || v.Paxosctl.GoVersion == "" {
		t.Errorf("got %+v", v)
	}
}

// A region that believes that it leads under an older ballot does not lead, because a
// quorum has promised the newer one. So whichever majority of the regions answers, at
// least one of them reports the newer ballot.
func TestDeposedLeaderIsNoLeader(t *testing.T) {
	c := admintest.Start(t, "r1", "r2", "r3")
	c.Change("r3", func(s *admin.RegionStatus) {
		s.Role, s.Writable, s.Ballot = admin.RoleLeader, true, paxosgroup.Ballot{Counter: 9, Replica: 3}
	})
	c.Change("r2", func(s *admin.RegionStatus) { s.Ballot = paxosgroup.Ballot{Counter: 9, Replica: 3} })
	for _, names := range [][]string{{"r1", "r2", "r3"}, {"r3", "r2", "r1"}} {
		out, err := run(t, "leader", "--dir", sandboxOf(t, c, names...))
		if err != nil || out != "r3\n" {
			t.Errorf("%v: got %q, %v", names, out, err)
		}
	}
}

// The tests' sidecars may take their time to answer on a busy machine.
func TestMain(m *testing.M) {
	answerWait = time.Minute
	m.Run()
}

func TestTransfer(t *testing.T) {
	c := admintest.Start(t, "r1", "r2", "r3")
	c.TransferPause = 50 * time.Millisecond
	// The leader stands last: the request must find its way to it.
	dir := sandboxOf(t, c, "r3", "r2", "r1")
	out, err := run(t, "leader", "transfer", "--to", "r2", "--dir", dir, "-o", "json")
	var v admin.TransferView
	if err != nil || json.Unmarshal([]byte(out), &v) != nil {
		t.Fatalf("got %q, %v", out, err)
	}
	if v.From != "r1" || v.To != "r2" || v.PauseMS == nil || *v.PauseMS != 50 {
		t.Errorf("got %s", out)
	}
	if out, err := run(t, "leader", "--dir", dir); err != nil || out != "r2\n" {
		t.Errorf("leader afterwards: %q, %v", out, err)
	}
	out, err = run(t, "leader", "transfer", "--to", "r2", "--dir", dir)
	if err != nil || out != "r2 is the leader already\n" {
		t.Errorf("again: %q, %v", out, err)
	}
	out, err = run(t, "leader", "transfer", "--to", "r3", "--dir", dir)
	if err != nil || !strings.HasPrefix(out, "r3 leads now, after r2; writes paused for ") {
		t.Errorf("on: %q, %v", out, err)
	}
}

// noticing is an output that calls a function when it gets its first text.
type noticing struct {
	text  bytes.Buffer
	first func()
}

func (n *noticing) Write(p []byte) (int, error) {
	if n.text.Len() == 0 {
		n.first()
	}
	return n.text.Write(p)
}

// An entry that is appended after the last one was printed is printed too.
func TestFollow(t *testing.T) {
	c := filled(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	printed := &noticing{first: func() { c.Append(admin.LogEntry{Kind: "opening", Region: "r2"}) }}
	root := newRootCommand()
	root.SetOut(printed)
	root.SetArgs([]string{"log", "read", "--follow", "--from", "4", "--limit", "2", "-o", "json", "--addr", c.Region("r1").Address})
	if err := root.ExecuteContext(ctx); err != nil {
		t.Fatal(err)
	}
	out := printed.text.String()
	lines := strings.Split(strings.TrimSpace(out), "\n")
	if len(lines) != 2 || !strings.Contains(lines[0], `"slot":4`) || !strings.Contains(lines[1], `"slot":5`) {
		t.Errorf("got %s", out)
	}
}

// A region that is starting or being seeded answers, but cannot read its log.
func TestLogOfAnotherRegion(t *testing.T) {
	c := filled(t)
	c.Region("r1").LogFails = "loading an image from region r2"
	dir := sandboxOf(t, c, "r1", "r2", "r3")
	for range 5 { // whichever answers first
		if out, err := run(t, "log", "read", "--limit", "1", "--dir", dir); err != nil || strings.Count(out, "\n") != 2 {
			t.Fatalf("got %q, %v", out, err)
		}
	}
	_, err := run(t, "log", "read", "--addr", c.Region("r1").Address)
	if exitCode(err) != exitError || !strings.Contains(fmt.Sprint(err), "loading an image") {
		t.Errorf("asked of that region only: %v", err)
	}
}

func TestExitCodes(t *testing.T) {
	c := filled(t)
	c.Compact(2)
	dir := sandboxOf(t, c, "r1", "r2", "r3")
	leaderless := admintest.Start(t, "r1", "r2")
	leaderless.Stop("r1")
	leaderlessDir := sandboxOf(t, leaderless, "r1", "r2")
	closed, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	nobody := closed.Addr().String()
	closed.Close()
	gone := admintest.Start(t, "r1", "r2")
	stopped := sandboxOf(t, gone, "r1", "r2")
	busy := admintest.Start(t, "r1", "r2")
	busy.TransferFails = "2 transactions did not end in time"
	slow := admintest.Start(t, "r1", "r2")
	slow.TransferPause = time.Minute
	slowDir := sandboxOf(t, slow, "r1", "r2")
	gone.Stop("r1")
	gone.Stop("r2")
	for _, tc := range []struct {
		name string
		args string
		want int
		text string
	}{
		{"done", "status --dir " + dir, exitOK, ""},
		{"the version as a flag", "--version", exitOK, ""},
		{"no such command", "stauts", exitUsage, "unknown command"},
		{"another tool's word for a transfer", "switchover --candidate r2", exitUsage, "paxosctl leader transfer --to REGION"},
		{"another tool's word for an election", "failover", exitUsage, "paxosctl leader transfer --to REGION"},
		{"no such flag", "status --colour", exitUsage, "unknown flag"},
		{"JSON by another flag", "status --json", exitUsage, "use -o json"},
		{"no number", "log read --from two", exitUsage, "for \"--from\" flag: must be a non-negative integer"},
		{"a transfer that takes too long", "leader transfer --to r2 --timeout 1ms --dir " + slowDir, exitError, "may have happened all the same"},
		{"no such format", "status -o xml", exitUsage, "use table or json"},
		{"an argument too many", "leader r2", exitUsage, "unknown command"},
		{"an argument too many of a command without others", "status r2", exitUsage, "argument \"r2\" is one too many\nUsage: paxosctl status"},
		{"no such command of a group", "dev strat r1", exitUsage, "there is down, dsn, heal,"},
		{"an address without a port", "status --addr db1", exitUsage, "such as db1:7461"},
		{"an argument too few", "dev start", exitUsage, "Usage: paxosctl dev start REGION"},
		{"no such flag of a command", "shard list --colour", exitUsage, "paxosctl shard list --help"},
		{"an unknown region to be seeded", "replay seed --region r9 --dir " + dir, exitError, "the cluster has r1, r2, r3"},
		{"a sandbox that does not run", "status --dir " + stopped, exitUnreachable, "paxosctl dev up --dir " + stopped},
		{"no region to hand over to", "leader transfer --dir " + dir, exitUsage, "which region becomes the leader?"},
		{"an unknown region to hand over to", "leader transfer --to r9 --dir " + dir, exitError, "no such region: r9; the cluster has r1, r2, r3"},
		{"the same asked of one region", "leader transfer --to r9 --addr " + c.Region("r2").Address, exitError, "the cluster has r1, r2, r3"},
		{"asked of a follower", "leader transfer --to r3 --addr " + c.Region("r2").Address, exitError, "ask region r1"},
		{"a leader that gives up", "leader transfer --to r2 --dir " + sandboxOf(t, busy, "r1", "r2"), exitGivenUp, "not transferred, because 2 transactions"},
		{"no leader", "leader --dir " + leaderlessDir, exitNoLeader, "no region leads"},
		{"no leader to hand over", "leader transfer --to r2 --dir " + leaderlessDir, exitNoLeader, "no region leads"},
		{"nobody answers", "status --addr " + nobody, exitUnreachable, "no sidecar answers"},
		{"nobody's log", "log read --addr " + nobody, exitUnreachable, "no sidecar answers"},
		{"a version needs nobody", "version --addr " + nobody, exitOK, ""},
		{"a slot no longer held", "log read --from 1 --dir " + dir, exitNotHeld, "no longer holds"},
		{"no sandbox there", "status --dir " + filepath.Join(dir, "nothing"), exitError, "no sandbox"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			out, err := run(t, strings.Fields(tc.args)...)
			if got := exitCode(err); got != tc.want {
				t.Errorf("exit code %d, want %d (%v, %s)", got, tc.want, err, out)
			}
			if !strings.Contains(fmt.Sprint(err), tc.text) {
				t.Errorf("error %q lacks %q", err, tc.text)
			}
		})
	}
}

// Without flags and outside a sandbox's directory the sidecar of this machine is asked.
func TestNobodyAtTheUsualAddress(t *testing.T) {
	err := unreachable([]answered[int]{{endpoint: endpoint{Admin: defaultAdminAddress}, err: context.DeadlineExceeded}})
	if exitCode(err) != exitUnreachable || !strings.Contains(err.Error(), "--dir the directory of a sandbox") {
		t.Error(err)
	}
}

func TestAnotherProgramNeedsNoCertificate(t *testing.T) {
	for reason, advised := range map[string]bool{"error reading server preface: http2: frame too large": false, "error reading server preface: EOF": true} {
		err := unreachable([]answered[int]{{endpoint: endpoint{Admin: "127.0.0.1:80"}, err: errors.New(reason)}})
		if strings.Contains(err.Error(), "--cert") != advised {
			t.Errorf("%s: %v", reason, err)
		}
	}
}

// A suspended sidecar accepts connections but does not answer. The others are enough to
// find the leader, and only its own answer is missing.
func TestSilentSidecar(t *testing.T) {
	c := admintest.Start(t, "r1", "r2", "r3")
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	c.Stop("r3")
	c.Region("r3").Address = silent.Addr().String()
	dir := sandboxOf(t, c, "r1", "r2", "r3")
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second) // gRPC gives up on the connection after 20 s
	defer cancel()
	if out, err := runContext(t, ctx, "leader", "--dir", dir); err != nil || out != "r1\n" || ctx.Err() != nil {
		t.Errorf("got %q, %v; the command waited for the silent sidecar: %v", out, err, ctx.Err() != nil)
	}
	silent.Close()
	out, err := run(t, "status", "--dir", dir)
	if err != nil || !strings.Contains(out, "unreachable: its sidecar does not answer") {
		t.Errorf("got %q, %v", out, err)
	}
}

// A command that wants all answers gives up on a silent sidecar after answerWait, and keeps the others'.
func TestSilentSidecarIsGivenUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const silent = "127.0.0.1:1" // no call is made, so nothing connects
		begun := time.Now()
		answers := askOver(t.Context(), []endpoint{{Admin: silent}, {Admin: "127.0.0.1:2"}}, all, func(ctx context.Context, conn *grpc.ClientConn) (string, error) {
			if conn.Target() == silent {
				<-ctx.Done()
			}
			return "here", ctx.Err()
		})
		if waited := time.Since(begun); waited != answerWait || answers[0].err != context.DeadlineExceeded || answers[1].err != nil || answers[1].value != "here" {
			t.Errorf("after %v: %+v", waited, answers)
		}
	})
}
