package console

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"path"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/credentials"

	"quorate/sidecar/status/admin"
)

const (
	// A sidecar that hangs must not keep the page from showing who leads instead.
	stateWithin    = 1500 * time.Millisecond
	otherWithin    = 10 * time.Second
	answerBytesMax = 16 << 20
)

// Viewer is what the page needs to know about the operator's side.
type Viewer struct {
	Program string            `json:"program"` // how paxosctl is called
	Flags   string            `json:"flags"`   // with which it finds the cluster, each after a space
	Jaeger  string            `json:"jaeger"`  // URL of Jaeger's UI; empty: not known
	Sandbox bool              `json:"sandbox"`
	Places  map[string]string `json:"places"` // by region
}

func (v Viewer) ServeHTTP(w http.ResponseWriter, _ *http.Request) { reply(w, v, nil) }

// Proxy serves the console of the first sidecar that answers, and nothing else of it.
type Proxy struct {
	Sidecars    []string                         // listen.admin of each
	Credentials credentials.TransportCredentials // as for gRPC, which shares the port
	Viewer      Viewer
	Fix         func(fix, region string) string // adapts a finding's fix to the operator's side

	current atomic.Int64 // index of the sidecar to ask first
}

// Handler returns the handler, and a function that closes its connections.
func (p *Proxy) Handler() (http.Handler, func()) {
	transport := &http.Transport{
		Protocols:   new(http.Protocols),
		HTTP2:       &http.HTTP2Config{SendPingTimeout: 5 * time.Second, PingTimeout: 5 * time.Second},
		DialContext: p.dial,
	}
	transport.Protocols.SetUnencryptedHTTP2(true) // dial does the encrypting
	mux := http.NewServeMux()
	mux.Handle("GET /{$}", http.RedirectHandler(Path, http.StatusFound))
	mux.Handle("GET "+Path+"api/viewer", p.Viewer)
	mux.HandleFunc("GET "+Path, func(w http.ResponseWriter, r *http.Request) { p.forward(w, r, transport) })
	return guard(mux), transport.CloseIdleConnections
}

func (p *Proxy) dial(ctx context.Context, network, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, otherWithin)
	defer cancel()
	raw, err := new(net.Dialer).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	conn, _, err := p.Credentials.ClientHandshake(ctx, address, raw)
	if err != nil {
		raw.Close()
		return nil, err
	}
	return struct{ net.Conn }{conn}, nil // net/http would look for TLS, and negotiate again
}

func (p *Proxy) forward(w http.ResponseWriter, r *http.Request, transport http.RoundTripper) {
	if strings.TrimSuffix(r.URL.Path, "/") != path.Clean(r.URL.Path) { // escaped dots, which the mux lets through
		http.NotFound(w, r)
		return
	}
	var failures []error
	first := int(p.current.Load())
	for n := range p.Sidecars {
		i := (first + n) % len(p.Sidecars)
		response, body, err := fetch(r, transport, p.Sidecars[i])
		if err != nil {
			failures = append(failures, fmt.Errorf("%s: %w", p.Sidecars[i], err))
			continue
		}
		if r.URL.Path == Path+"api/state" && cutOff(body) {
			i = (i + 1) % len(p.Sidecars) // the next request gets another region's view
		}
		p.current.CompareAndSwap(int64(first), int64(i))
		var findings []admin.FindingView
		if r.URL.Path == Path+"api/doctor" && json.Unmarshal(body, &findings) == nil {
			for i, f := range findings {
				findings[i].Fix = p.Fix(f.Fix, f.Region)
			}
			reply(w, findings, nil)
			return
		}
		w.Header().Set("Content-Type", response.Header.Get("Content-Type"))
		w.WriteHeader(response.StatusCode)
		_, _ = w.Write(body) // an error means that the client has gone
		return
	}
	http.Error(w, "no sidecar serves the console: "+errors.Join(failures...).Error(), http.StatusBadGateway)
}

// cutOff reports whether a state is that of a region which reaches no majority. Gateways do not count.
func cutOff(body []byte) bool {
	var seen struct {
		Regions []struct {
			Kind      string
			Reachable bool
		}
	}
	if json.Unmarshal(body, &seen) != nil {
		return false
	}
	reached, all := 0, 0
	for _, r := range seen.Regions {
		if r.Kind == admin.RoleGateway {
			continue
		}
		if all++; r.Reachable {
			reached++
		}
	}
	return 2*reached <= all
}

// fetch asks one sidecar for what the browser asked for. None of the browser's headers is passed on.
func fetch(r *http.Request, transport http.RoundTripper, address string) (*http.Response, []byte, error) {
	within := otherWithin
	if r.URL.Path == Path+"api/state" {
		within = stateWithin
	}
	ctx, cancel := context.WithTimeout(r.Context(), within)
	defer cancel()
	target := url.URL{Scheme: "http", Host: address, Path: r.URL.Path, RawQuery: r.URL.RawQuery}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, target.String(), nil)
	if err != nil {
		return nil, nil, err
	}
	request.Host = "localhost"
	response, err := transport.RoundTrip(request)
	if err != nil {
		return nil, nil, err
	}
	defer response.Body.Close()
	if response.StatusCode == http.StatusNotFound && response.Header.Get("Content-Security-Policy") == "" {
		return nil, nil, errors.New("its version has no console: upgrade it")
	}
	body, err := io.ReadAll(io.LimitReader(response.Body, answerBytesMax))
	return response, body, err
}
