package adminserver

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

// page is the answer to GET /status. Its field names are stable.
type page struct {
	Cluster string `json:"cluster"`
	Region  string `json:"region"`
	admin.RegionJSON
	Members []string `json:"members"` // the regions that belong to the cluster, as far as this one knows
}

// How long GET /fresh waits by default, and at most.
const (
	freshWithin    = 5 * time.Second
	freshWithinMax = time.Minute
)

// newPages returns the handler for plain HTTP.
func newPages(cfg Config) http.Handler {
	ownIn := func(w http.ResponseWriter, r *http.Request, shard string) (admin.RegionStatus, admin.ClusterStatus, bool) {
		st, err := statusOf(r.Context(), cfg.Backend, shard, false)
		if err != nil {
			code := http.StatusServiceUnavailable
			if errors.Is(err, admin.ErrUnknownShard) {
				code = http.StatusNotFound
			}
			http.Error(w, err.Error(), code)
			return admin.RegionStatus{}, admin.ClusterStatus{}, false
		}
		return st.Own(), st, true
	}
	own := func(w http.ResponseWriter, r *http.Request) (admin.RegionStatus, admin.ClusterStatus, bool) {
		return ownIn(w, r, admin.MainShard)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /status", func(w http.ResponseWriter, r *http.Request) {
		o, st, ok := own(w, r)
		if !ok {
			return
		}
		members := []string{}
		for _, m := range st.Members {
			members = append(members, m.Region)
		}
		w.Header().Set("Content-Type", "application/json")
		encoder := json.NewEncoder(w)
		encoder.SetIndent("", "  ")
		_ = encoder.Encode(page{st.Cluster, st.Region, o.Readable(), members}) // an error means that the client has gone
	})
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, r *http.Request) {
		if _, _, ok := own(w, r); ok {
			fmt.Fprintln(w, "ok")
		}
	})
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, r *http.Request) {
		o, _, ok := own(w, r)
		if !ok {
			return
		}
		works := o.Healthy && o.CaughtUp
		if o.State == admin.StateGateway { // its clients need nothing of it but the way to the leader
			works = o.Leader != ""
		}
		text := fmt.Sprintf("%s, applied %d of %d chosen: %s", o.State, o.Applied, max(o.Chosen, o.Applied), o.Health) // Chosen is published a little late.
		switch {
		case works || o.CaughtUp:
		case o.Lag > admin.CaughtUpWithin: // HEALTH names only a longer lag
			text += fmt.Sprintf("; not ready, because LAG is more than %v", admin.CaughtUpWithin)
		case o.Healthy && o.Applied < o.Chosen:
			text += "; not ready, because it is catching up"
		case o.Healthy && o.State != admin.StateGateway:
			text += "; not ready, because its database is closed, or may be behind in a shard: see paxosctl status --shard NAME"
		}
		answer(w, works && !o.Drained, text)
	})
	mux.HandleFunc("GET /gateway", func(w http.ResponseWriter, r *http.Request) {
		if o, _, ok := own(w, r); ok {
			yes, text := takesClients(o, cfg.Backend.Gateway())
			answer(w, yes, text)
		}
	})
	mux.HandleFunc("GET /leader", func(w http.ResponseWriter, r *http.Request) {
		shard := admin.MainShard
		if q := r.URL.Query(); q.Has("shard") { // an empty one is a mistake, and not main
			shard = q.Get("shard")
		}
		o, st, ok := ownIn(w, r, shard)
		if !ok {
			return
		}
		leader := st.Leader
		if leader == "" {
			leader = "none"
		}
		answer(w, o.Writable, leader)
	})
	mux.HandleFunc("GET /fresh", func(w http.ResponseWriter, r *http.Request) {
		within := freshWithin
		if q := r.URL.Query().Get("within"); q != "" {
			var err error
			if within, err = time.ParseDuration(q); err != nil || within <= 0 || within > freshWithinMax {
				http.Error(w, fmt.Sprintf("within=%q is not a duration up to %v", q, freshWithinMax), http.StatusBadRequest)
				return
			}
		}
		ctx, cancel := context.WithTimeout(r.Context(), within)
		defer cancel()
		slot, err := cfg.Backend.Fresh(ctx)
		if err != nil {
			answer(w, false, err.Error())
			return
		}
		answer(w, true, strconv.FormatUint(uint64(slot), 10))
	})
	// HAProxy's "option httpchk PATH" asks with OPTIONS.
	for _, path := range probePaths {
		mux.HandleFunc("OPTIONS "+path, func(w http.ResponseWriter, r *http.Request) {
			get := r.Clone(r.Context())
			get.Method = http.MethodGet
			mux.ServeHTTP(w, get)
		})
	}
	mux.Handle("GET /metrics", promhttp.HandlerFor(cfg.Gatherer, promhttp.HandlerOpts{}))
	if cfg.Console != nil {
		mux.Handle("GET "+admin.ConsolePath, cfg.Console)
		mux.Handle("GET /{$}", http.RedirectHandler(admin.ConsolePath, http.StatusFound))
	}
	return mux
}

// takesClients reports whether a load balancer should send clients to the member's listen.postgres, and why.
// The member's own database does not matter, because its sessions go to the leader. Neither does an election:
// the gateway holds new clients meanwhile, and a balancer that took all gateways out would turn them away.
func takesClients(own admin.RegionStatus, gateway admin.GatewayInfo) (bool, string) {
	switch {
	case gateway.Address == "":
		return false, "listen.postgres is not set"
	case own.Drained:
		return false, "the region is drained"
	case own.Electing:
		return true, "clients wait for the election"
	case own.Leader == "" || own.Problems.Has(health.NoLeader):
		return false, own.Health
	}
	return true, "clients go to " + own.Leader
}

// probePaths are the pages that answer a load balancer with 200 or 503.
var probePaths = []string{"/healthz", "/readyz", "/gateway", "/leader"}

// probesOf returns the pages that are served without TLS where the others need it.
func probesOf(pages http.Handler) http.Handler {
	mux := http.NewServeMux()
	for _, path := range probePaths {
		mux.Handle(path, pages)
	}
	mux.Handle("GET /metrics", pages)
	return mux
}

// answer returns 200 or 503, as probes and load balancers expect.
func answer(w http.ResponseWriter, yes bool, text string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	if !yes {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	fmt.Fprintln(w, text)
}
