package history

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"quorate/sidecar/status/history/historypb"
)

var quiet = slog.New(slog.DiscardHandler)

const transfer = "/quorate.admin.v1.Admin/Transfer"

// arrived returns the context in which a sidecar serves the calls of one run of a command.
func arrived(command, reason string) context.Context {
	md, _ := metadata.FromOutgoingContext(Describe(context.Background(), "alice@laptop", command, reason))
	return metadata.NewIncomingContext(context.Background(), md)
}

// startRegions runs the histories of some regions, and adds one that is down.
func startRegions(t *testing.T, names ...string) map[string]*History {
	t.Helper()
	regions, conns := map[string]*History{}, map[string]*grpc.ClientConn{}
	for _, name := range names {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		if conns[name], err = grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy()); err != nil {
			t.Fatal(err)
		}
		regions[name] = Open(Config{
			Cluster: "c", Region: name, DataDir: t.TempDir(), Logger: quiet,
			Others: func() []string {
				return append(slices.DeleteFunc(slices.Clone(names), func(n string) bool { return n == name }), "down")
			},
			Conn: func(region string) (*grpc.ClientConn, error) {
				if conns[region] == nil {
					return nil, errors.New("no route")
				}
				return conns[region], nil
			},
		})
		server := grpc.NewServer(grpc.WaitForHandlers(true))
		regions[name].Register(server)
		go server.Serve(l)
		t.Cleanup(func() { conns[name].Close(); server.Stop() })
	}
	for _, h := range regions {
		ended := make(chan error)
		go func() { ended <- h.Run(t.Context()) }()
		t.Cleanup(func() { <-ended })
	}
	return regions
}

func TestActsReachAllRegions(t *testing.T) {
	regions := startRegions(t, "r1", "r2", "r3")
	create := arrived("paxosctl shard create eu", "new\ncustomer\x00\xff")
	regions["r1"].Record(create, "/quorate.admin.v1.Shards/Place")(nil)
	regions["r1"].Record(create, "/quorate.admin.v1.Shards/Place")(errors.New("a foreign key joins"))
	regions["r2"].Record(context.Background(), transfer)(nil)
	want := []string{
		"r1|alice@laptop|paxosctl shard create eu|new customer \ufffd|failed|a foreign key joins",
		"r2||Admin/Transfer||done|",
	}
	for name, h := range regions {
		var got, silent []string
		for end := time.Now().Add(time.Minute); time.Now().Before(end) && !(slices.Equal(got, want) && slices.Equal(silent, []string{"down"})); {
			reply, err := adminService{history: h}.List(t.Context(), &historypb.ListRequest{})
			if err != nil {
				t.Fatal(err)
			}
			acts, _ := Decode(reply.Acts)
			got, silent = nil, reply.Silent
			for _, a := range acts {
				got = append(got, strings.Join([]string{a.Region, a.Client, a.Command, a.Reason, string(a.Outcome), a.Error}, "|"))
			}
		}
		if !slices.Equal(got, want) || !slices.Equal(silent, []string{"down"}) {
			t.Errorf("%s lists %q without %v, want %q", name, got, silent, want)
		}
	}
}

func TestActIsSavedBeforeItBegins(t *testing.T) {
	cfg := Config{Cluster: "c", Region: "r1", DataDir: t.TempDir(), Logger: quiet}
	Open(cfg).Record(arrived("paxosctl replay skip", ""), transfer) // and the process ends
	if acts := Open(cfg).Newest(0); len(acts) != 1 || acts[0].Outcome != Unknown {
		t.Errorf("after a restart: %+v", acts)
	}
}

func TestActOutlastsAFailedDisk(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "missing")
	s := openStore(dir, "r1", quiet)
	s.end(s.begin(Act{ID: "a", Region: "r1"}), Done, "")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	s.retry()
	if acts, err := ReadFile(s.path); err != nil || len(acts) != 1 {
		t.Errorf("saved %+v, %v", acts, err)
	}
}

func TestDamagedFileIsSetAside(t *testing.T) {
	path := filepath.Join(t.TempDir(), File)
	if err := os.WriteFile(path, []byte(`[{"id":`), 0o600); err != nil {
		t.Fatal(err)
	}
	if acts := openStore(filepath.Dir(path), "r1", quiet).newest(0); len(acts) != 0 {
		t.Errorf("read %+v", acts)
	}
	if _, err := os.Stat(path + ".damaged"); err != nil {
		t.Error(err)
	}
}

func TestOldestActsAreDropped(t *testing.T) {
	s := openStore(t.TempDir(), "r1", quiet)
	var acts []Act
	for i := range actsMax + 3 {
		acts = append(acts, Act{ID: fmt.Sprint(i), Time: time.Unix(int64(i), 0).UTC(), Outcome: Done})
	}
	s.merge(acts)
	if kept := s.newest(0); len(kept) != actsMax || kept[0].ID != "3" {
		t.Errorf("%d acts are kept, from %s on", len(kept), kept[0].ID)
	}
}

// Regions act, restart, and hear old and new states of each other in any order.
func TestRegionsConverge(t *testing.T) {
	for seed := range uint64(5) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var stores [3]*store
		var open [3][]Act
		for i := range stores {
			stores[i] = openStore(t.TempDir(), fmt.Sprint("r", i), quiet)
		}
		outcomes, states := map[string]Outcome{}, [][]Act{nil}
		for step := range 40 {
			i := rng.IntN(len(stores))
			switch s, what := stores[i], rng.IntN(8); {
			case what < 2:
				a := s.begin(Act{ID: fmt.Sprint(step), Region: s.region, Time: time.Unix(rng.Int64N(20), 0).UTC()})
				open[i], outcomes[a.ID] = append(open[i], a), Running
			case what < 4 && len(open[i]) > 0:
				outcomes[s.end(open[i][0], Done, "").ID], open[i] = Done, open[i][1:]
			case what == 4:
				for _, a := range open[i] {
					outcomes[a.ID] = Unknown
				}
				stores[i], open[i] = openStore(filepath.Dir(s.path), s.region, quiet), nil
			default:
				s.merge(states[rng.IntN(len(states))])
			}
			states = append(states, stores[i].newest(0))
		}
		for _, s := range stores {
			for _, other := range stores {
				s.merge(other.newest(0))
			}
			got := map[string]Outcome{}
			for _, a := range s.newest(0) {
				got[a.ID] = a.Outcome
			}
			if !reflect.DeepEqual(got, outcomes) || !slices.Equal(s.digest(), stores[0].digest()) {
				t.Errorf("seed %d: %s has %v, want %v", seed, s.region, got, outcomes)
			}
		}
	}
}

// A command whose calls have all succeeded is not done unless it says so, if it has further steps or has failed.
func TestCommandConcludesItsAct(t *testing.T) {
	h := startRegions(t, "r1")["r1"]
	for name, tc := range map[string]struct {
		steps   bool
		call    error
		outcome *historypb.ConcludeRequest // nil: the command is killed
		want    string
	}{
		"killed":             {true, nil, nil, "unknown: " + unconcluded},
		"done":               {true, nil, &historypb.ConcludeRequest{}, "done: "},
		"failed later":       {true, nil, &historypb.ConcludeRequest{Failed: true, Error: []byte("late")}, "failed: late"},
		"interrupted":        {true, nil, &historypb.ConcludeRequest{Failed: true, Interrupted: true, Error: []byte("signal")}, "unknown: signal"},
		"refused":            {true, errors.New("no"), &historypb.ConcludeRequest{Failed: true, Error: []byte("refused: no")}, "failed: no"},
		"one call, and fail": {false, nil, &historypb.ConcludeRequest{Failed: true, Error: []byte("late")}, "failed: late"},
	} {
		ctx := Describe(t.Context(), "alice@laptop", name, "")
		if tc.steps {
			ctx = InSteps(ctx)
		}
		md, _ := metadata.FromOutgoingContext(ctx)
		ctx = metadata.NewIncomingContext(t.Context(), md)
		h.Record(ctx, transfer)(tc.call)
		for _, caller := range []context.Context{ctx, arrived(name, "")} { // the second is another run
			if tc.outcome != nil {
				if _, err := (adminService{history: h}).Conclude(caller, tc.outcome); err != nil {
					t.Fatal(err)
				}
				tc.outcome = &historypb.ConcludeRequest{}
			}
		}
		acts := slices.DeleteFunc(h.Newest(0), func(a Act) bool { return a.Command != name })
		if len(acts) != 1 || string(acts[0].Outcome)+": "+acts[0].Error != tc.want {
			t.Errorf("%s: got %+v, want %s", name, acts, tc.want)
		}
	}
}
