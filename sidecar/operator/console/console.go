package console

import (
	"context"
	"embed"
	"encoding/json"
	"io/fs"
	"net/http"
	"slices"
	"time"

	"google.golang.org/grpc"

	"quorate/sidecar/consumers/archiver/archiverpb"
	"quorate/sidecar/consumers/replicationslots/slotspb"
	"quorate/sidecar/host/link"
	"quorate/sidecar/operator/console/consolepb"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/fanout"
	"quorate/sidecar/status/history"
	"quorate/sidecar/status/outage"
	"quorate/sidecar/status/site"
	"quorate/tracing/recent"
)

// Path is where the page is.
const Path = admin.ConsolePath

//go:embed assets
var assets embed.FS

// Config is where a Console gets what it shows.
type Config struct {
	Region  string          // this one
	Regions func() []string // all, this one included
	Feed    bool            // the change feed is enabled

	Status  func(ctx context.Context, all bool) (admin.ClusterStatus, error)
	Shards  func(context.Context, *adminpb.ShardListRequest) (*adminpb.ShardListResponse, error)
	Examine func(context.Context, *diagnosispb.ExamineRequest) (*diagnosispb.ExamineReply, error)
	Trace   func(context.Context, *diagnosispb.TraceRequest) (*diagnosispb.TraceReply, error)
	Backups func(context.Context, *archiverpb.StatusRequest) (*archiverpb.StatusReply, error)
	Slots   func(context.Context, *slotspb.ListRequest) (*slotspb.ListReply, error)
	History func(limit int) []history.Act     // nil: the sidecar has not opened its history
	Commits func() map[string]*recent.Commits // of this region, by shard
	Conn    func(region string) (*grpc.ClientConn, error)

	Link     func(region string) link.State                 // may be nil
	Events   *Events                                        // may be nil
	Capacity func(context.Context) *consolepb.CapacityReply // of this region; may be nil
}

// Console serves the page, and answers the consoles of other regions.
type Console struct{ cfg Config }

// New returns a Console. It starts nothing.
func New(cfg Config) *Console { return &Console{cfg} }

// Register lets other regions ask this one.
func (c *Console) Register(server grpc.ServiceRegistrar) {
	consolepb.RegisterConsoleServer(server, peerService{console: c})
}

// Handler returns the handler of everything below Path.
func (c *Console) Handler() http.Handler {
	files, _ := fs.Sub(assets, "assets") // fails only for an invalid name
	mux := http.NewServeMux()
	mux.Handle("GET "+Path, http.StripPrefix(Path, http.FileServerFS(files)))
	mux.Handle("GET "+Path+"api/state", c.stateHandler())
	mux.Handle("GET "+Path+"api/round-trips", shared(3*time.Second, c.roundTrips))
	mux.Handle("GET "+Path+"api/links", shared(time.Second, c.links))
	mux.Handle("GET "+Path+"api/doctor", shared(findingsMaxAge, c.doctor))
	mux.Handle("GET "+Path+"api/services", shared(time.Second, c.services))
	mux.Handle("GET "+Path+"api/capacity", shared(5*time.Second, c.capacity))
	mux.HandleFunc("GET "+Path+"api/commit", c.serveCommit)
	viewer := Viewer{Program: "paxosctl"}
	if instance := site.Here().Instance; instance != "" {
		viewer.Flags = " --instance=" + instance
	}
	mux.Handle("GET "+Path+"api/viewer", viewer)
	return guard(mux)
}

// shared serves what load returns, as cached does.
func shared[T any](maxAge time.Duration, load func(context.Context) (T, error)) http.HandlerFunc {
	get := cached(maxAge, load)
	return func(w http.ResponseWriter, r *http.Request) {
		v, err := get(r.Context())
		reply(w, v, err)
	}
}

// cached wraps load. One load runs at a time, and its result answers all calls that begin within maxAge of its end.
func cached[T any](maxAge time.Duration, load func(context.Context) (T, error)) func(context.Context) (T, error) {
	var (
		token    = make(chan struct{}, 1) // guards the others
		loadedAt time.Time
		value    T
	)
	return func(ctx context.Context) (none T, err error) {
		select {
		case token <- struct{}{}:
		case <-ctx.Done():
			return none, ctx.Err()
		}
		defer func() { <-token }()
		if time.Since(loadedAt) > maxAge {
			loaded, err := load(ctx)
			if err == nil {
				err = ctx.Err() // a cancelled load finds all other regions unreachable
			}
			if err != nil {
				return none, err
			}
			value, loadedAt = loaded, time.Now()
		}
		return value, nil
	}
}

func reply(w http.ResponseWriter, v any, err error) {
	if err != nil {
		http.Error(w, outage.Reason(err), http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(v) // an error means that the client has gone
}

// askRegions calls ask for all other regions at once, and returns the answers that arrived
// in time, by region.
func askRegions[T any](ctx context.Context, c *Console, within time.Duration, ask func(context.Context, *grpc.ClientConn) (T, error)) map[string]T {
	others := slices.DeleteFunc(slices.Clone(c.cfg.Regions()), func(region string) bool { return region == c.cfg.Region })
	return fanout.Ask(ctx, others, within, func(ctx context.Context, region string) (answer T, err error) {
		conn, err := c.cfg.Conn(region)
		if err != nil {
			return answer, err
		}
		return ask(ctx, conn)
	}).ByRegion() // the status reports a region that does not answer
}

// peerService implements consolepb.ConsoleServer.
type peerService struct {
	consolepb.UnimplementedConsoleServer
	console *Console
}

func (s peerService) Activity(context.Context, *consolepb.ActivityRequest) (*consolepb.ActivityReply, error) {
	return activityOf(s.console.cfg.Commits(), time.Now()), nil
}

func (s peerService) RoundTrips(ctx context.Context, _ *consolepb.RoundTripsRequest) (*consolepb.RoundTripsReply, error) {
	return s.console.measure(ctx), nil
}

func milliseconds[D time.Duration | int64](d D) float64 {
	return float64(time.Duration(d).Microseconds()) / 1000
}
