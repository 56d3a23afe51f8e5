package console

import (
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/credentials/insecure"

	"quorate/sidecar/cluster"
)

// pausedExcept stands for a network in which all sidecars but one take a request and never answer it.
type pausedExcept string

func (n pausedExcept) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Host == string(n) {
		return reachOf{string(n): string(n)}.RoundTrip(r)
	}
	<-r.Context().Done()
	return nil, r.Context().Err()
}

// The wait for the page does not grow with the number of sidecars that hang. The clock is a fake one.
func TestPageOfPausedSidecars(t *testing.T) {
	for running, words := range map[pausedExcept]string{
		"":   "<li>r1 at r1: timed out</li><li>r2 at r2: timed out</li><li>r3 at r3: timed out</li><li>r4 at r4: timed out</li>",
		"r4": `src="main.js"`,
	} {
		synctest.Test(t, func(t *testing.T) {
			p := &Proxy{Sidecars: []Sidecar{{"r1", "r1"}, {"r2", "r2"}, {"r3", "r3"}, {"r4", "r4"}}}
			w, begun := httptest.NewRecorder(), time.Now()
			p.forward(w, httptest.NewRequest(http.MethodGet, Path, nil), running)
			if waited := time.Since(begun); waited > 3*time.Second || !strings.Contains(w.Body.String(), words) {
				t.Errorf("%q runs: after %v: %s", running, waited, w.Body)
			}
			if current := p.Sidecars[p.current.Load()].Region; running != "" && current != string(running) {
				t.Errorf("the page's files would be asked of %s", current)
			}
		})
	}
}

// The page that names the silent sidecars cannot wait for one of them to send its style sheet.
func TestFilesOfThePageWithoutSidecarsAreLocal(t *testing.T) {
	sidecar := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("a sidecar was asked for %s", r.URL)
	}))
	sidecar.Config.Protocols = new(http.Protocols)
	sidecar.Config.Protocols.SetUnencryptedHTTP2(true)
	sidecar.Start()
	defer sidecar.Close()
	p := &Proxy{Sidecars: []Sidecar{{"r1", sidecar.Listener.Addr().String()}}, Credentials: insecure.NewCredentials()}
	h, disconnect := p.Handler()
	defer disconnect()
	files := regexp.MustCompile(`(?:href|src)="([^"]+)"`).FindAllStringSubmatch(unansweredPage, -1)
	if len(files) == 0 {
		t.Fatal("the page refers to no file")
	}
	for _, file := range files {
		if code, body := request(h, "GET", "http://localhost"+Path+file[1]); code != http.StatusOK {
			t.Errorf("%s: %d %.80s", file[1], code, body)
		}
	}
}

// allCutOff stands for a network in which each sidecar waits for all others before it answers.
type allCutOff struct{}

func (allCutOff) RoundTrip(r *http.Request) (*http.Response, error) {
	time.Sleep(cluster.AnswerWithin)
	return reachOf{r.URL.Host: r.URL.Host}.RoundTrip(r)
}

// The age of the state does not grow with the number of sidecars that reach no majority. The clock is a fake one.
func TestStateWithoutAnyMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &Proxy{Sidecars: []Sidecar{{"r1", "r1"}, {"r2", "r2"}, {"r3", "r3"}}}
		w, begun := httptest.NewRecorder(), time.Now()
		p.serveState(w, httptest.NewRequest(http.MethodGet, Path+"api/state", nil), allCutOff{})
		if waited := time.Since(begun); waited > 2*cluster.AnswerWithin || !strings.Contains(w.Body.String(), `"source":"r1"`) {
			t.Errorf("after %v: %s", waited, w.Body)
		}
	})
}
