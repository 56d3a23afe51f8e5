package cluster

import (
	"context"
	"errors"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// SessionsEnd returns the settings with which sessions end when the leader fails, as they do in a
// cluster that an earlier release has created.
func SessionsEnd() map[string]string { return map[string]string{"gateway.keep_sessions": "false"} }

// KeepAlways is the parameter of pgx's URL with which a session goes on even if it loses a transaction.
const KeepAlways = "quorate.keep_session=always"

// Repeatable reports whether err is an error 40001 that has left the session open.
func Repeatable(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && pg.Code == "40001" && pg.SeverityUnlocalized == "ERROR"
}

// Verdict returns what the error that has ended a session says of its last transaction. Both results
// are false if the error leaves that open.
func Verdict(err error) (committed, lost bool) {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		return false, false
	}
	return strings.HasSuffix(pg.Message, "; the transaction was committed"), strings.HasSuffix(pg.Message, "; the transaction was not committed")
}

// NotKept is the key under which KeptSessions counts the sessions that ended.
const NotKept = "not kept"

var keptMetric = regexp.MustCompile(`(?m)^quorate_gateway_(not_)?kept_total(?:\{.*request="(\w+)".*\}|\{.*\})? (\S+)$`)

// KeptSessions returns how many sessions of a region's gateway have outlasted a leader since its sidecar
// started, by what became of their requests.
func (c *Cluster) KeptSessions(ctx context.Context, region string) (map[string]int, error) {
	r, err := c.desc.Region(region)
	if err != nil {
		return nil, err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+r.Address("probes")+"/metrics", nil)
	if err != nil {
		return nil, err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return nil, err
	}
	counts := map[string]int{}
	for _, m := range keptMetric.FindAllStringSubmatch(string(text), -1) {
		n, err := strconv.ParseFloat(m[3], 64)
		if err != nil {
			return nil, err
		}
		if m[1] != "" {
			m[2] = NotKept
		}
		counts[m[2]] += int(n)
	}
	return counts, nil
}
