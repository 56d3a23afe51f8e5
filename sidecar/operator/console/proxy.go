package console

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/credentials"

	"quorate/sidecar/status/admin"
)

const (
	answerWithin   = 10 * time.Second
	answerBytesMax = 16 << 20
	// pageWithin is short, because the browser shows nothing meanwhile. The page that is served instead tries again.
	pageWithin = 1500 * time.Millisecond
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

// Sidecar is one that a Proxy may ask.
type Sidecar struct {
	Region  string
	Address string // its listen.admin
}

// Proxy serves the console of a sidecar that answers, and nothing else of it. serveState chooses the sidecar.
type Proxy struct {
	Sidecars    []Sidecar                        // at least one
	Credentials credentials.TransportCredentials // as for gRPC, which shares the port
	Viewer      Viewer
	// Doctor returns the findings of paxosctl doctor. It reaches regions that one sidecar may not, and knows how the
	// operator types a fix. Its calls do not overlap.
	Doctor func(context.Context) ([]admin.FindingView, error)

	current atomic.Int64             // index of the sidecar to ask first
	missing atomic.Pointer[[]string] // the regions that did not answer in the last state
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
	mux.Handle("GET "+Path+"api/doctor", shared(findingsMaxAge, p.Doctor))
	for _, file := range unansweredNeeds {
		mux.HandleFunc("GET "+Path+"unanswered/"+file, func(w http.ResponseWriter, r *http.Request) { http.ServeFileFS(w, r, assets, "assets/"+file) })
	}
	mux.HandleFunc("GET "+Path+"api/state", func(w http.ResponseWriter, r *http.Request) { p.serveState(w, r, transport) })
	mux.HandleFunc("GET "+Path, func(w http.ResponseWriter, r *http.Request) { p.forward(w, r, transport) })
	return guard(mux), transport.CloseIdleConnections
}

func (p *Proxy) dial(ctx context.Context, network, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, answerWithin)
	defer cancel()
	raw, err := new(net.Dialer).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	conn, _, err := p.Credentials.ClientHandshake(ctx, address, raw)
	if err != nil {
		raw.Close()
		return nil, fmt.Errorf("authentication handshake failed: %w", err)
	}
	return struct{ net.Conn }{conn}, nil // net/http would look for TLS, and negotiate again
}

func (p *Proxy) forward(w http.ResponseWriter, r *http.Request, transport http.RoundTripper) {
	if strings.TrimSuffix(r.URL.Path, "/") != path.Clean(r.URL.Path) { // escaped dots, which the mux lets through
		http.NotFound(w, r)
		return
	}
	within := answerWithin
	if r.URL.Path == Path {
		within = pageWithin
	}
	target := url.URL{Path: r.URL.Path, RawQuery: r.URL.RawQuery}
	var failures []failure
	// The current sidecar is asked alone, because the page and its files must be of one version.
	order := p.order()
	for _, sidecars := range [][]int{order[:1], order[1:]} {
		i, a, failed := p.fetchAny(r.Context(), transport, sidecars, target, within)
		if i >= 0 {
			p.current.CompareAndSwap(int64(order[0]), int64(i))
			a.write(w)
			return
		}
		failures = append(failures, failed...)
	}
	serveUnanswered(w, r, failures)
}

// fetched is the result of a request to the sidecar with an index.
type fetched struct {
	sidecar int
	answer  answer
	err     error
}

// fetchAny asks the sidecars with some indexes at once, and returns the first answer with its sidecar's index. If none
// answers, it returns -1 and the failure of each.
func (p *Proxy) fetchAny(ctx context.Context, transport http.RoundTripper, sidecars []int, target url.URL, within time.Duration) (int, answer, []failure) {
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan fetched, len(sidecars))
	for _, i := range sidecars {
		asking.Go(func() {
			a, err := fetch(ctx, transport, p.Sidecars[i], target, within)
			results <- fetched{i, a, err}
		})
	}
	var failures []failure
	for range sidecars {
		r := <-results
		if r.err == nil {
			return r.sidecar, r.answer, nil
		}
		failures = append(failures, failureOf(p.Sidecars[r.sidecar], r.err))
	}
	return -1, answer{}, failures
}

// order returns the indexes of all sidecars, the current one first.
func (p *Proxy) order() []int {
	first, order := int(p.current.Load()), make([]int, len(p.Sidecars))
	for n := range order {
		order[n] = (first + n) % len(order)
	}
	return order
}

// answer is what a sidecar has answered to a request.
type answer struct {
	status      int
	contentType string
	body        []byte
}

func (a answer) write(w http.ResponseWriter) {
	w.Header().Set("Content-Type", a.contentType)
	w.WriteHeader(a.status)
	_, _ = w.Write(a.body) // an error means that the client has gone
}

// fetch asks one sidecar for the path and the query of target. None of the browser's headers is passed on.
func fetch(ctx context.Context, transport http.RoundTripper, sidecar Sidecar, target url.URL, within time.Duration) (answer, error) {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	target.Scheme, target.Host = "http", sidecar.Address
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, target.String(), nil)
	if err != nil {
		return answer{}, err
	}
	request.Host = "localhost"
	response, err := transport.RoundTrip(request)
	if err != nil {
		return answer{}, err
	}
	defer response.Body.Close()
	if response.StatusCode == http.StatusNotFound && response.Header.Get("Content-Security-Policy") == "" {
		return answer{}, errors.New("its version has no console: upgrade it")
	}
	body, err := io.ReadAll(io.LimitReader(response.Body, answerBytesMax))
	return answer{response.StatusCode, response.Header.Get("Content-Type"), body}, err
}
