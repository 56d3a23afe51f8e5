package console

import (
	"net/http"
	"net/netip"
	"net/url"
	"strings"
)

// policy allows the page's own files and nothing else. With Trusted Types required and no
// policy for them, the browser refuses to parse any string as HTML.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

// guard keeps other sites that the operator's browser has open away from the console.
func guard(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("Content-Security-Policy", policy)
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Referrer-Policy", "no-referrer")
		h.Set("Cross-Origin-Resource-Policy", "same-origin")
		h.Set("Cache-Control", "no-store")
		site := r.Header.Get("Sec-Fetch-Site")
		switch {
		case r.TLS == nil && !literalHost(r.Host):
			http.Error(w, "without TLS the console answers only at localhost or an IP address: use one of these, or run paxosctl console", http.StatusForbidden)
		case (site == "cross-site" || site == "same-site") && strings.HasPrefix(r.URL.Path, Path+"api/"):
			http.Error(w, "only the console's own page may ask this", http.StatusForbidden)
		default:
			next.ServeHTTP(w, r)
		}
	})
}

// literalHost reports whether a Host header is one that DNS cannot redirect. A site that
// points its own name at this address (DNS rebinding) sends that name.
func literalHost(header string) bool {
	host := (&url.URL{Host: header}).Hostname()
	_, err := netip.ParseAddr(host)
	return err == nil || strings.EqualFold(host, "localhost")
}
