package refusal

import (
	"context"
	"log/slog"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/sidecar/postgres/pgwire"
)

// A Log writes at most linesPerAddress lines for each of addressesMax addresses in a period, and then a count
// for each of them, and one for all others.
const (
	logPeriod       = time.Minute
	linesPerAddress = 20
	addressesMax    = 100
	textBytesMax    = 300 // of what a client has chosen, or what repeats that
)

// Login is one that was refused.
type Login struct {
	Role, Database string // empty if the client has not come so far
	Client         netip.AddrPort
	TLS            bool
}

// Log logs refused logins. Strangers can cause them at will, so their rate is limited. The limit is for each
// address, so that one noisy machine hides no other.
type Log struct {
	log *slog.Logger

	mu     sync.Mutex
	counts map[netip.Addr]int // in this period; the zero address stands for those beyond addressesMax
	period *time.Timer        // nil: none has begun
}

// NewLog returns a Log that writes to a logger.
func NewLog(log *slog.Logger) *Log { return &Log{log: log, counts: map[netip.Addr]int{}} }

// Refused logs or counts a login.
func (l *Log) Refused(login Login, why *Error) {
	if !l.count(login.Client.Addr()) {
		return
	}
	code, reason := why.Code, strings.TrimSpace(why.Message+" "+why.Detail)
	if why.Raw != nil {
		var m pgproto3.ErrorResponse
		_ = m.Decode(why.Raw[pgwire.HeaderBytes:]) // a malformed one leaves the reason empty
		code, reason = m.Code, m.Message
	}
	level := slog.LevelWarn
	if code == CodeCannotConnectNow { // drivers try the next host, and HEALTH has the cause
		level = slog.LevelInfo
	}
	l.log.Log(context.Background(), level, "login refused", "role", shorten(login.Role), "database", shorten(login.Database),
		"address", login.Client.Addr().String(), "port", login.Client.Port(), "tls", login.TLS, "code", code, "reason", shorten(reason))
}

// count reports whether a login from an address gets a line of its own.
func (l *Log) count(address netip.Addr) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.period == nil {
		l.period = time.AfterFunc(logPeriod, l.Flush)
	}
	if l.counts[address] == 0 && len(l.counts) >= addressesMax {
		address = netip.Addr{}
	}
	l.counts[address]++
	return address.IsValid() && l.counts[address] <= linesPerAddress
}

// Flush ends the period, and logs how many logins had no line.
func (l *Log) Flush() {
	l.mu.Lock()
	counts := l.counts
	if l.period != nil {
		l.period.Stop()
	}
	l.counts, l.period = map[netip.Addr]int{}, nil
	l.mu.Unlock()
	for address, n := range counts {
		if !address.IsValid() {
			l.log.Warn("more logins refused in the last minute", "address", "others", "count", n)
		} else if n > linesPerAddress {
			l.log.Warn("more logins refused in the last minute", "address", address.String(), "count", n-linesPerAddress)
		}
	}
}

func shorten(text string) string {
	if len(text) <= textBytesMax {
		return text
	}
	return strings.ToValidUTF8(text[:textBytesMax], "") + "…"
}
