package console

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"math"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/host/credentials"
	"quorate/sidecar/operator/console/consolepb"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/sidecar/status/admin/adminserver"
	"quorate/sidecar/status/admin/admintest"
	"quorate/tracing/recent"
	"quorate/tracing/wait"
)

// consoleIn returns the console of a region that reaches the regions named, of r1, r2 and r3.
func consoleIn(region, reaches string) http.Handler {
	var status admin.ClusterStatus
	for _, name := range []string{"r1", "r2", "r3"} {
		status.Regions = append(status.Regions, admin.RegionStatus{Name: name, Reachable: strings.Contains(reaches, name)})
	}
	return New(Config{
		Region: region, Regions: func() []string { return []string{"r1", "r2", "r3"} },
		Status: func(context.Context, bool) (admin.ClusterStatus, error) { return status, nil },
		Shards: func(context.Context, *adminpb.ShardListRequest) (*adminpb.ShardListResponse, error) {
			return nil, errors.New("not joined")
		},
		Commits: func() map[string]*recent.Commits { return nil },
		Conn:    func(string) (*grpc.ClientConn, error) { return nil, errors.New("not connected") },
	}).Handler()
}

func request(h http.Handler, method, url string, header ...string) (int, string) {
	r, w := httptest.NewRequest(method, url, nil), httptest.NewRecorder()
	if len(header) > 0 {
		r.Header.Set(header[0], header[1])
	}
	h.ServeHTTP(w, r)
	body, _ := io.ReadAll(w.Body)
	return w.Code, string(body)
}

func TestWhoIsAnswered(t *testing.T) {
	h := consoleIn("r1", "r1")
	for _, tc := range []struct {
		method, url, site string
		want              int
	}{
		{"GET", "http://127.0.0.1:7461/console/", "cross-site", 200}, // a link to it
		{"GET", "http://localhost:7461/console/api/state", "same-origin", 200},
		{"GET", "http://[::1]:7461/console/api/state", "", 200},
		{"GET", "https://r1.example:7461/console/api/state", "", 200},
		{"GET", "http://rebound.example:7461/console/api/state", "same-origin", 403},
		{"GET", "http://localhost.example/console/", "", 403},
		{"GET", "http://127.0.0.1.example/console/", "", 403},
		{"GET", "http://127.0.0.1:7461/console/api/doctor", "cross-site", 403},
		{"POST", "http://127.0.0.1:7461/console/api/state", "", 405},
		{"GET", "http://127.0.0.1:7461/console/api/commit?shard=main&slot=-1", "", 400},
	} {
		if got, body := request(h, tc.method, tc.url, "Sec-Fetch-Site", tc.site); got != tc.want {
			t.Errorf("%+v: %d %.80s", tc, got, body)
		}
	}
}

// The proxy presents the operator's certificate, which the admin port requires for the console
// as for all else, and lends it for nothing but the console.
func TestProxy(t *testing.T) {
	dir := t.TempDir()
	ca, err := credentials.NewAuthority(dir, "demo")
	if err != nil {
		t.Fatal(err)
	}
	keeper := func(name string, holder credentials.Identity) *credentials.Keeper {
		files, err := ca.Issue(dir, name, holder, nil, time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		k, err := credentials.Open(files)
		if err != nil {
			t.Fatal(err)
		}
		return k
	}
	sidecar := func(region string, console http.Handler) Sidecar {
		s, err := adminserver.New(adminserver.Config{Address: "127.0.0.1:0", Keeper: keeper(region, credentials.Identity{Region: region}), Console: console,
			Backend: &admintest.Region{}, Gatherer: prometheus.NewRegistry(), Logger: slog.New(slog.DiscardHandler)})
		if err = errors.Join(err, s.Listen()); err != nil {
			t.Fatal(err)
		}
		ended := make(chan error)
		go func() { ended <- s.Run(t.Context()) }()
		t.Cleanup(func() { <-ended })
		return Sidecar{region, s.Addr().String()}
	}
	closed, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	sidecars := []Sidecar{{"r3", closed.Addr().String()}, sidecar("old", nil), sidecar("r1", consoleIn("r1", "r1")), sidecar("r2", consoleIn("r2", "r2 r3"))}
	closed.Close()
	proxy := func(role credentials.Role) http.Handler {
		p := &Proxy{Sidecars: sidecars, Credentials: keeper(string(role), credentials.Identity{Role: role}).ClientTransport(credentials.AnyRegion, false)}
		h, disconnect := p.Handler()
		t.Cleanup(disconnect)
		return h
	}

	h := proxy(credentials.RoleRead)
	for range 2 { // r1 is cut off
		if code, body := request(h, "GET", "http://localhost/console/api/state"); code != 200 || !strings.Contains(body, `"source":"r2"`) {
			t.Errorf("want the view of r2: %d %s", code, body)
		}
	}
	for url, want := range map[string]int{
		"http://localhost/console/":               200,
		"http://localhost/console/main.js":        200,
		"http://localhost/metrics":                404,
		"http://localhost/console/%2e%2e/metrics": 404,
		"http://rebound.example/console/":         403,
	} {
		if code, body := request(h, "GET", url); code != want {
			t.Errorf("%s: %d %.80s, want %d", url, code, body, want)
		}
	}
	if code, body := request(proxy(credentials.RoleFeed), "GET", "http://localhost/console/api/state"); code != 403 && code != 502 || strings.Contains(body, "regions") {
		t.Errorf("role feed: %d %s", code, body)
	}
}

// committing returns a memory in which n commits were confirmed at an interval, the last at end.
func committing(n int, every time.Duration, end time.Time, latency func(slot int) time.Duration) *recent.Commits {
	commits := recent.New(recent.SizeBeside)
	for slot := 1; slot <= n; slot++ {
		at := end.Add(time.Duration(slot-n) * every)
		commits.Chosen(&paxosgroup.Delivered{Slot: paxosgroup.Slot(slot)}, entry.Header{EndLSN: entry.LSN(slot)}, at)
		commits.Confirmed(paxosgroup.Slot(slot), &wait.Commit{
			Header: entry.Header{EndLSN: entry.LSN(slot)}, Committed: at.Add(-latency(slot)), Received: at, Confirmed: at,
		})
	}
	return commits
}

func TestActivity(t *testing.T) {
	now := time.Now()
	always := func(d time.Duration) func(int) time.Duration { return func(int) time.Duration { return d } }
	a := merge(map[string]*consolepb.ActivityReply{
		"r1": activityOf(map[string]*recent.Commits{
			"busy": committing(20000, 200*time.Microsecond, now, always(10*time.Millisecond)), // forgets within the window
			"idle": committing(10, time.Second, now.Add(-time.Hour), always(time.Minute)),
		}, now),
		"r2": activityOf(map[string]*recent.Commits{
			"main": committing(1000, 10*time.Millisecond, now.Add(-time.Millisecond), func(slot int) time.Duration {
				if slot == 7 { // before the window of the rate
					return time.Second
				}
				return 80 * time.Millisecond
			}),
		}, now),
		"r3": activityOf(nil, now),
	})
	if math.Abs(a.PerSecond-5100) > 5 || a.Regions["r2"].PerSecond != 100 || a.Regions["r3"].P50MS != nil {
		t.Errorf("%v commits a second, want 5100; by region %+v", a.PerSecond, a.Regions)
	}
	if *a.P50MS != 10 || *a.P99MS != 80 { // r2 has 2 % of the commits
		t.Errorf("median %v ms, p99 %v ms", *a.P50MS, *a.P99MS)
	}
	if c := a.Slowest[0]; c.Region != "r2" || c.Slot != 7 || c.LatencyMS != 1000 || len(a.Slowest) != listedMax {
		t.Errorf("slowest: %+v", a.Slowest)
	}
	if c := a.Newest[0]; c.Shard != "busy" || c.Slot != 20000 {
		t.Errorf("newest: %+v", a.Newest)
	}
}
