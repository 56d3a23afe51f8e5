package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/sidecar/status/admin/adminserver"
	"quorate/sidecar/status/admin/admintest"
)

// placements keeps where the commits of shard eu are ordered, and what was asked for.
type placements struct {
	adminpb.UnimplementedShardsServer

	mu      sync.Mutex
	apart   bool
	steps   []string
	refusal []error  // of the next steps to unfold
	busy    []string // answers to the next claims
	claimed string   // the migration that has the shard
}

func (p *placements) List(context.Context, *adminpb.ShardListRequest) (*adminpb.ShardListResponse, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return &adminpb.ShardListResponse{Shards: []*adminpb.Shard{{Name: "main", Apart: true}, {Name: "eu", Schemas: []string{"eu"}, Apart: p.apart, Leader: "r2", PreferredLeader: "r2"}}}, nil
}

func (p *placements) Place(_ context.Context, r *adminpb.ShardPlaceRequest) (*adminpb.ShardPlaceResponse, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch step := r.GetStep(); {
	case step == "claim" && len(p.busy) > 0:
		busy := p.busy[0]
		p.busy = p.busy[1:]
		return &adminpb.ShardPlaceResponse{Busy: busy}, nil
	case step == "claim":
		p.claimed = r.GetMigration().GetId()
		return &adminpb.ShardPlaceResponse{}, nil
	case r.GetMigration().GetId() != p.claimed:
		return nil, status.Errorf(codes.FailedPrecondition, "%s without its claim", step)
	case step == "release":
		p.claimed = ""
		return &adminpb.ShardPlaceResponse{}, nil
	}
	p.steps = append(p.steps, r.GetStep())
	if r.GetStep() == "unfold" && len(p.refusal) > 0 {
		why := p.refusal[0]
		p.refusal = p.refusal[1:]
		return nil, admin.Refusal(why)
	}
	p.apart = r.GetStep() == "unfold"
	return &adminpb.ShardPlaceResponse{PauseMs: 12}, nil
}

// whereAsked is what a test's cluster adds to the commands in hints: its address differs each time.
var whereAsked = regexp.MustCompile(` --(addr|dir)=\S+`)

func TestMigrate(t *testing.T) {
	inseparable := fmt.Errorf("shard eu %w: foreign key", admin.ErrInseparable)
	for _, tc := range []struct {
		name    string
		folded  bool     // before
		refusal []error  // of steps to unfold
		busy    []string // answers to claims
		stays   bool     // folded afterwards
		args    []string
		code    int
		steps   string
		says    string // on stderr
		fails   string
	}{
		{name: "done", args: []string{"sh", "-c", "echo out; echo err >&2"}, steps: "fold unfold", says: "shard eu is folded; its writes paused for 12 ms\nerr\nshard eu is unfolded; its writes paused for 12 ms\n"},
		{name: "the command fails", args: []string{"sh", "-c", "echo out; exit 42"}, code: 42, steps: "fold unfold", fails: "sh failed"},
		{name: "the command is killed", args: []string{"sh", "-c", "echo out; kill -9 $$"}, code: 128 + 9, steps: "fold unfold", fails: "killed"},
		{name: "folded before", folded: true, stays: true, args: []string{"echo", "out"}, says: "shard eu was folded already, and stays so\n"},
		{name: "unfolded at the second try", refusal: []error{&admin.NotLeaderError{}}, args: []string{"echo", "out"}, steps: "fold unfold unfold"},
		{name: "another one is running", busy: []string{"bob has been migrating it for 3s", "bob has been migrating it for 4s"}, args: []string{"echo", "out"}, steps: "fold unfold", says: "waiting for shard eu: bob has been migrating it for 3s\nshard eu is folded; its writes paused for 12 ms\nshard eu is unfolded; its writes paused for 12 ms\n"},
		{name: "joined with another shard", stays: true, refusal: []error{inseparable}, args: []string{"echo", "out"}, code: exitError, steps: "fold unfold", fails: "paxosctl shard unfold eu"},
		{name: "both fail", stays: true, refusal: []error{inseparable}, args: []string{"sh", "-c", "echo out; exit 42"}, code: 42, steps: "fold unfold", fails: "paxosctl shard unfold eu"},
		{name: "the command finds the leader", args: []string{"sh", "-c", `[ "$PGHOST:$PGPORT/$PGDATABASE $PGOPTIONS" = "127.0.0.1:7464/app -cwork_mem=1MB -cquorate.shard=main" ] && echo out`}, steps: "fold unfold"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			p := &placements{apart: !tc.folded, refusal: tc.refusal, busy: tc.busy}
			out, said, err := migrate(t, p, nil, tc.args...)
			if code := exitCode(err); code != tc.code || tc.fails != "" && !strings.Contains(whereAsked.ReplaceAllString(err.Error(), ""), tc.fails) {
				t.Errorf("exit code %d, want %d: %v", code, tc.code, err)
			}
			if steps := strings.Join(p.steps, " "); steps != tc.steps || p.apart == tc.stays {
				t.Errorf("steps %q, want %q; apart: %v", steps, tc.steps, p.apart)
			}
			if p.claimed != "" {
				t.Error("the shard is still claimed")
			}
			if out != "out\n" || tc.says != "" && said != tc.says {
				t.Errorf("stdout %q, stderr %q", out, said)
			}
		})
	}
}

// severalShards has the placements of shards by their names, and reports a failure when it has folded one of them.
type severalShards struct {
	adminpb.UnimplementedShardsServer
	of      map[string]*placements
	refuses string
}

func (s *severalShards) List(context.Context, *adminpb.ShardListRequest) (*adminpb.ShardListResponse, error) {
	list := &adminpb.ShardListResponse{Shards: []*adminpb.Shard{{Name: "main", Apart: true}}}
	for name, p := range s.of {
		p.mu.Lock()
		list.Shards = append(list.Shards, &adminpb.Shard{Name: name, Schemas: []string{name}, Apart: p.apart})
		p.mu.Unlock()
	}
	return list, nil
}

func (s *severalShards) Place(ctx context.Context, r *adminpb.ShardPlaceRequest) (*adminpb.ShardPlaceResponse, error) {
	reply, err := s.of[r.GetName()].Place(ctx, r)
	if r.GetStep() == "fold" && r.GetName() == s.refuses {
		return nil, status.Error(codes.FailedPrecondition, "main's leader has changed")
	}
	return reply, err
}

func TestMigrateAll(t *testing.T) {
	for _, tc := range []struct {
		name, refuses, out, steps string
		code, lines               int
	}{
		{name: "done", out: "out\n", steps: "[] [fold unfold] [fold unfold]", code: 7, lines: 3},
		{name: "the last fold fails", refuses: "us", steps: "[] [fold unfold] [fold unfold]", code: exitError},
	} {
		s := &severalShards{of: map[string]*placements{"asia": {}, "eu": {apart: true}, "us": {apart: true}}, refuses: tc.refuses}
		out, said, err := migrateAt(t, s, []string{"--all", "-o", "json"}, "sh", "-c", "echo out; exit 7")
		if steps := fmt.Sprint(s.of["asia"].steps, s.of["eu"].steps, s.of["us"].steps); out != tc.out || steps != tc.steps || exitCode(err) != tc.code {
			t.Errorf("%s: stdout %q, steps %s, and %v", tc.name, out, steps, err)
		}
		if lines := strings.Count(said, `"exit_code":7`); lines != tc.lines {
			t.Errorf("%s: stderr %q", tc.name, said)
		}
		for name, p := range s.of {
			if p.claimed != "" {
				t.Errorf("%s: shard %s is still claimed", tc.name, name)
			}
		}
	}
}

func TestMigrateGivesUp(t *testing.T) {
	p := &placements{apart: true, busy: slices.Repeat([]string{"bob has been migrating it for 3s"}, 100)}
	out, said, err := migrate(t, p, []string{"--timeout", "600ms"}, "echo", "out")
	if out != "" || exitCode(err) != exitError || !strings.Contains(err.Error(), "nothing was done, because shard eu is not free: bob has been migrating it") || len(p.steps) > 0 {
		t.Errorf("%v, stdout %q, stderr %q, steps %v", err, out, said, p.steps)
	}
}

// A signal goes to the command, and the shard is unfolded after its end.
func TestMigrateInterrupted(t *testing.T) {
	for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGHUP} {
		p := &placements{apart: true}
		begun := t.TempDir() + "/begun"
		go func() {
			for {
				if _, err := os.Stat(begun); err == nil || t.Context().Err() != nil {
					break
				}
				time.Sleep(10 * time.Millisecond)
			}
			_ = syscall.Kill(os.Getpid(), signal)
		}()
		out, said, err := migrate(t, p, []string{"-o", "json"}, "sh", "-c", "trap 'echo asked; exit 5' TERM HUP; touch "+begun+"; while :; do sleep 0.05; done")
		var v admin.MigratedView
		if json.Unmarshal([]byte(said), &v) != nil || v.ExitCode != 5 || exitCode(err) != 5 || v.FoldPauseMS == nil || v.UnfoldPauseMS == nil {
			t.Errorf("%v: stderr %s, %v", signal, said, err)
		}
		if out != "asked\n" || !p.apart {
			t.Errorf("%v: stdout %q, apart: %v", signal, out, p.apart)
		}
	}
}

// migrate runs paxosctl shard migrate eu in a cluster of one region.
func migrate(t *testing.T, p *placements, flags []string, command ...string) (stdout, stderr string, err error) {
	t.Helper()
	return migrateAt(t, p, append([]string{"eu"}, flags...), command...)
}

func migrateAt(t *testing.T, p adminpb.ShardsServer, flags []string, command ...string) (stdout, stderr string, err error) {
	t.Helper()
	for _, name := range []string{"PGHOST", "PGSERVICE"} {
		t.Setenv(name, "")
	}
	t.Setenv("PGOPTIONS", "-cwork_mem=1MB")
	c := admintest.StartWith(t, func(cfg *adminserver.Config) {
		cfg.Register = func(s *grpc.Server) { adminpb.RegisterShardsServer(s, p) }
	}, "r1")
	var out, said bytes.Buffer
	root := newRootCommand()
	root.SetOut(&out)
	root.SetErr(&said)
	root.SetArgs(append(append([]string{"shard", "migrate", "--addr", c.Region("r1").Address}, flags...), append([]string{"--"}, command...)...))
	err = root.ExecuteContext(t.Context())
	return out.String(), said.String(), err
}

func TestMigrateIsGivenWhatToRun(t *testing.T) {
	p := &placements{apart: true}
	c := admintest.StartWith(t, func(cfg *adminserver.Config) {
		cfg.Register = func(s *grpc.Server) { adminpb.RegisterShardsServer(s, p) }
	}, "r1")
	for _, tc := range []struct{ args, says string }{
		{"eu", "what is to be run?"},
		{"eu psql", "what is to be run?"},
		{"eu psql -f change.sql", "go behind --"},
		{"-- psql", "which shard"},
		{"eu -- no-such-program", "nothing was done"},
		{"asia -- true", "no shard"},
		{"main -- true", "main is never folded"},
	} {
		args := append([]string{"shard", "migrate", "--addr", c.Region("r1").Address}, strings.Fields(tc.args)...)
		if out, err := run(t, args...); exitCode(err) != exitUsage || !strings.Contains(err.Error(), tc.says) {
			t.Errorf("%s: %v, %s", tc.args, err, out)
		}
	}
	if len(p.steps) > 0 {
		t.Errorf("it was %v", p.steps)
	}
}

func TestCreateAShardThatIsThere(t *testing.T) {
	for _, tc := range []struct {
		apart  bool
		leader string
		says   string
	}{
		{false, "r2", "It is folded: its tables are written where main is led.\nTo have region r2 take its writes, run: paxosctl shard unfold eu"},
		{true, "r2", "It has a log of its own, and region r2 takes its writes"},
		{true, "r3", "run: paxosctl leader transfer --shard eu --to r3"},
	} {
		p := &placements{apart: tc.apart}
		c := admintest.StartWith(t, func(cfg *adminserver.Config) {
			cfg.Register = func(s *grpc.Server) { adminpb.RegisterShardsServer(s, p) }
		}, "r1")
		out, err := run(t, "shard", "create", "eu", "--schema", "eu", "--leader", tc.leader, "--addr", c.Region("r1").Address)
		if exitCode(err) != exitError || !strings.Contains(err.Error(), "there is a shard eu already") || !strings.Contains(whereAsked.ReplaceAllString(err.Error(), ""), tc.says) {
			t.Errorf("%+v: %v, %s", tc, err, out)
		}
		if len(p.steps) > 0 {
			t.Errorf("%+v: it was %v", tc, p.steps)
		}
	}
}

func TestReachable(t *testing.T) {
	for _, tc := range []struct{ listen, admin, want string }{
		{"127.0.0.1:7464", "127.0.0.1:7461", "127.0.0.1:7464"},
		{"0.0.0.0:7464", "db1:7461", "db1:7464"},
		{":7464", "[::1]:7461", "[::1]:7464"},
		{"10.0.0.1:7464", "10.0.0.1:7461", "10.0.0.1:7464"},
		{"127.0.0.1:7464", "10.0.0.1:7461", ""},
		{"", "127.0.0.1:7461", ""},
	} {
		host, port, err := reachable(tc.listen, tc.admin)
		got := ""
		if err == nil {
			got = net.JoinHostPort(host, port)
		}
		if got != tc.want {
			t.Errorf("%q asked at %s: %q, want %q (%v)", tc.listen, tc.admin, got, tc.want, err)
		}
	}
}
