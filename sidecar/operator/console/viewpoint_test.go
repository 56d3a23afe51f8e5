package console

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"syscall"
	"testing"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

// reachOf stands for the network. It has the regions that each sidecar reaches, and lacks the sidecars that are stopped.
type reachOf map[string]string

func (n reachOf) RoundTrip(r *http.Request) (*http.Response, error) {
	region, w := r.URL.Host, httptest.NewRecorder()
	reaches, runs := n[region]
	if !runs {
		return nil, syscall.ECONNREFUSED
	}
	own := admin.RegionStatus{Name: region, Reachable: true, State: admin.StateFollowing}
	if reaches == region {
		own.Problems = health.Kinds{health.NoLeader}
	}
	if r.URL.Path == "/status" {
		reply(w, own, nil)
	} else {
		consoleIn(region, reaches).ServeHTTP(w, r)
	}
	return w.Result(), nil
}

func TestWhoseStateIsShown(t *testing.T) {
	for _, tc := range []struct {
		name, source string
		network      reachOf
		cutOff       []string
	}{
		{"the first region is cut off", "r2", reachOf{"r1": "r1", "r2": "r2 r3", "r3": "r2 r3"}, []string{"r1"}},
		{"it got one answer before the cut", "r2", reachOf{"r1": "r1 r2", "r2": "r2 r3", "r3": "r2 r3"}, nil},
		{"another region is cut off", "r1", reachOf{"r1": "r1 r3", "r2": "r2", "r3": "r1 r3"}, []string{"r2"}},
		{"another region is stopped", "r1", reachOf{"r1": "r1 r2", "r2": "r1 r2"}, nil},
		{"the majority is lost", "r3", reachOf{"r3": "r3"}, nil},
	} {
		p := &Proxy{Sidecars: []Sidecar{{"r1", "r1"}, {"r2", "r2"}, {"r3", "r3"}}}
		var shown struct {
			Source string
			CutOff []string `json:"cut_off"`
		}
		for range 2 { // The first state shows whose sidecars are to be asked about themselves.
			w := httptest.NewRecorder()
			p.serveState(w, httptest.NewRequest(http.MethodGet, Path+"api/state", nil), tc.network)
			if err := json.Unmarshal(w.Body.Bytes(), &shown); err != nil || shown.Source != tc.source {
				t.Errorf("%s: want the view of %s: %s", tc.name, tc.source, w.Body)
			}
		}
		if !slices.Equal(shown.CutOff, tc.cutOff) {
			t.Errorf("%s: %v are cut off, want %v", tc.name, shown.CutOff, tc.cutOff)
		}
	}
}

func TestPageWithoutSidecars(t *testing.T) {
	p := &Proxy{Sidecars: []Sidecar{{"r1", "r1"}, {"<b>", "r2"}}}
	for path, words := range map[string]string{
		Path:             "<li>&lt;b&gt; at r2: connection refused</li><li>r1 at r1: connection refused</li>",
		Path + "main.js": "no sidecar answers (",
	} {
		w := httptest.NewRecorder()
		if p.forward(w, httptest.NewRequest(http.MethodGet, path, nil), reachOf{}); !strings.Contains(w.Body.String(), words) {
			t.Errorf("%s: %d %.300s", path, w.Code, w.Body)
		}
	}
}
