// Package keepalive gives a client's socket the values of PostgreSQL's four tcp_* settings. The server applies them to its
// connection with the sidecar, but only the gateway's socket can notice that a client's machine has died with its locks held.
//
// A setting that is zero leaves the socket as Go has accepted it: with keepalives, and without a user timeout. So a live client
// that pauses its reading is ended only where an operator has asked for that.
//
// The values come from the texts that configure them, because a server shows zero for all four on a Unix socket.
package keepalive

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"quorate/replication/sqltext"
	"quorate/sidecar/postgres/pgwire"
)

// option is a setting of PostgreSQL, and the option of a socket that it sets.
type option struct {
	name   string
	unit   time.Duration // of a number without one; 0: the setting is a count
	number int
}

var options = [...]option{
	{"tcp_keepalives_idle", time.Second, unix.TCP_KEEPIDLE},
	{"tcp_keepalives_interval", time.Second, unix.TCP_KEEPINTVL},
	{"tcp_keepalives_count", 0, unix.TCP_KEEPCNT},
	{"tcp_user_timeout", time.Millisecond, unix.TCP_USER_TIMEOUT},
}

var units = map[string]time.Duration{"us": time.Microsecond, "ms": time.Millisecond, "s": time.Second, "min": time.Minute, "h": time.Hour, "d": 24 * time.Hour}

// parse reads a value that PostgreSQL has accepted.
func (o option) parse(value string) int {
	value = strings.TrimSpace(value)
	if whole, err := strconv.ParseInt(value, 0, 32); err == nil { // A hexadecimal number may end like a unit.
		return int(whole)
	}
	digits := strings.TrimRight(value, "usmindh")
	number, _ := strconv.ParseFloat(strings.TrimSpace(digits), 64)
	if unit, named := units[value[len(digits):]]; named && o.unit != 0 {
		number *= float64(unit) / float64(o.unit)
	}
	return int(math.RoundToEven(number))
}

func indexOf(name string) int {
	return slices.IndexFunc(options[:], func(o option) bool { return strings.EqualFold(o.name, name) })
}

// Settings has a value for each of the settings, in the setting's own unit.
type Settings [len(options)]int

// Set takes a setting as PostgreSQL spells it, and ignores all but the four.
func (s *Settings) Set(name, value string) {
	if i := indexOf(name); i >= 0 {
		s[i] = options[i].parse(value)
	}
}

// SetAtStartup takes the values that a client's start-up packet has.
func (s *Settings) SetAtStartup(parameters map[string]string) {
	for _, o := range options {
		if value, named := pgwire.Setting(parameters, o.name); named {
			s.Set(o.name, value)
		}
	}
}

const (
	markerName   = "quorate.tcp\x00"
	markerFormat = markerName + "%d %d %d %d\x00"
)

// Marker returns the message by which a session's greeting tells its gateway the settings. It is nil if all are zero.
func (s Settings) Marker() []byte {
	if s == (Settings{}) {
		return nil
	}
	return pgwire.Frame(pgwire.ParameterStatus, fmt.Appendf(nil, markerFormat, s[0], s[1], s[2], s[3]))
}

// Socket is the connection of one client. It is not safe for concurrent use.
type Socket struct {
	conn *net.TCPConn // nil: the client is on another kind of socket

	defaults, session Settings
	hasOwn            [len(options)]bool // the session has set the value
	applied, accepted Settings           // accepted is what the socket had before applied replaced it
}

// NewSocket returns the Socket of an accepted connection.
func NewSocket(conn net.Conn) *Socket {
	tcp, _ := conn.(*net.TCPConn)
	return &Socket{conn: tcp}
}

// Greeted applies the defaults that the greeting of the session's newest server names.
func (s *Socket) Greeted(greeting []byte) {
	s.defaults = Settings{}
	pgwire.KeepMessages(greeting, func(kind byte, body []byte) bool {
		if d := &s.defaults; kind == pgwire.ParameterStatus && bytes.HasPrefix(body, []byte(markerName)) {
			_, _ = fmt.Sscanf(string(body), markerFormat, &d[0], &d[1], &d[2], &d[3]) // Marker has written it.
		}
		return false
	})
	s.apply()
}

// commandValue matches the number in a SET. RESET and DEFAULT have none.
var commandValue = regexp.MustCompile(`(?i)(?:=|\bto\b)\s*['"]?\s*([.\d][^'"]*)['"]?$`)

// Set applies a setting that the session makes. A setting without a name resets all.
func (s *Socket) Set(setting sqltext.Setting) {
	value := setting.Value
	if found := commandValue.FindStringSubmatch(setting.Command); found != nil {
		value = found[1]
	}
	if setting.Name == "" {
		clear(s.hasOwn[:])
	} else if i := indexOf(setting.Name); i >= 0 {
		s.session[i], s.hasOwn[i] = options[i].parse(value), value != ""
	}
	s.apply()
}

func (s *Socket) apply() {
	wanted := s.defaults
	for i, own := range s.hasOwn {
		if own {
			wanted[i] = s.session[i]
		}
	}
	if s.conn == nil || wanted == s.applied {
		return
	}
	raw, err := s.conn.SyscallConn()
	if err != nil { // The connection is closed.
		return
	}
	_ = raw.Control(func(fd uintptr) {
		for i, o := range options {
			if wanted[i] == s.applied[i] {
				continue
			}
			if s.applied[i] == 0 {
				s.accepted[i], _ = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, o.number)
			}
			// As in PostgreSQL, a value that is too large for the kernel changes nothing.
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, o.number, cmp.Or(wanted[i], s.accepted[i]))
		}
	})
	s.applied = wanted
}
