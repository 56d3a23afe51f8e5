package console

import (
	_ "embed"
	"fmt"
	"html"
	"net/http"
	"slices"
	"strings"

	"quorate/sidecar/status/outage"
)

// unansweredPage has a mark where the list of sidecars goes.
//
//go:embed unanswered.html
var unansweredPage string

// unansweredNeeds lists the files to which that page refers. The proxy serves its own copies below unanswered/, so that
// they wait for no sidecar.
var unansweredNeeds = []string{"console.css", "icon.svg", "theme.js"}

// failure says which sidecar did not answer the proxy, and why.
type failure string

func failureOf(s Sidecar, err error) failure {
	return failure(fmt.Sprintf("%s at %s: %s", s.Region, s.Address, outage.Reason(err)))
}

// serveUnanswered answers a request that no sidecar has. Instead of the console it serves a page that reloads itself.
// The console's own files would not do, because they must be those of the sidecar's version.
func serveUnanswered(w http.ResponseWriter, r *http.Request, failures []failure) {
	slices.Sort(failures)
	var each []string
	var items strings.Builder
	for _, f := range failures {
		each = append(each, string(f))
		fmt.Fprintf(&items, "<li>%s</li>", html.EscapeString(string(f)))
	}
	if r.URL.Path != Path {
		http.Error(w, "no sidecar answers ("+strings.Join(each, "; ")+")", http.StatusBadGateway)
		return
	}
	answer{http.StatusBadGateway, "text/html; charset=utf-8", []byte(strings.Replace(unansweredPage, "<!-- sidecars -->", items.String(), 1))}.write(w)
}
