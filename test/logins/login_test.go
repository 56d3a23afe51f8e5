package logins

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"syscall"

	"github.com/jackc/pgx/v5/pgconn"
)

// login is what a client asks for, and what it has to show.
type login struct {
	role        role
	database    string
	replication string // "", "true" for physical, or "database" for logical
	from        netip.Addr
	tls         bool
	password    string
	certificate certificate
}

func (l login) String() string {
	return fmt.Sprintf("role %q, database %s, replication %q, from %v, TLS %t, password %q, certificate %v", l.role.name, l.database, l.replication, l.from, l.tls, l.password, l.certificate)
}

// drawLogin draws one that has the right credentials for its role's usual method, or one that differs from that a little.
func drawLogin(d dice) login {
	r := pick(d, roles...)
	l := login{role: r, database: pick(d, "app", "app", "app", "app", "staff", "staff", "postgres"), from: pick(d, office, pick(d, machines...)), tls: true, password: r.password(inServer)}
	switch r.method {
	case ldap:
		l.password = r.password(inPeople)
	case cert:
		l.certificate = certificate{pick(d, r.name, r.name, r.name+".corp.example", "admin"), pick(d, valid, valid, ofBranch)}
	}
	if mayReplicate := r.name == "postgres" || strings.Contains(r.attributes, "REPLICATION"); d.chance(3) || mayReplicate && d.chance(50) {
		l.replication = pick(d, "true", "true", "database")
	}
	if d.chance(35) {
		return l.vary(d)
	}
	return l
}

// vary changes one thing.
func (l login) vary(d dice) login {
	switch d.IntN(8) {
	case 0, 1:
		l.password = pick(d, l.role.password(inServer), l.role.password(inServer), l.role.password(inPeople), l.role.password(inPartners), "wrong", "")
	case 2:
		l.tls, l.certificate = false, certificate{}
	case 3:
		l.certificate = certificate{}
	case 4:
		l.tls, l.certificate = true, certificate{l.role.name, pick(d, valid, valid, ofBranch, ofClosedBranch, revoked, outdated, foreign, withheld, forServers)}
	case 5:
		l.tls, l.certificate = true, certificate{pick(d, "alice", "admin", strings.ToUpper(l.role.name), "svc.corp.example"), valid}
	case 6:
		l.from = pick(d, machines...)
	case 7:
		l.database = pick(d, "app", "staff", "postgres", "replication", "all", "")
	}
	return l
}

// answer is what came of a login.
type answer struct {
	conn    *pgconn.PgConn // nil: refused
	refusal error
	exposed bool // the client was asked for its password without TLS
}

func (a answer) String() string {
	if a.conn != nil {
		return "admitted"
	}
	if refusal, ok := errors.AsType[*pgconn.PgError](a.refusal); ok {
		return strings.TrimSpace(refusal.Message + " " + refusal.Detail)
	}
	text := a.refusal.Error()
	return strings.TrimSpace(text[strings.LastIndex(text, ": ")+1:])
}

func (a answer) close() {
	if a.conn != nil {
		a.conn.Close(context.Background())
	}
}

// try connects to a port of this namespace, which has every address.
func (l login) try(ctx context.Context, ca *authority, port int) (a answer) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	cfg, err := pgconn.ParseConfig("host=127.0.0.1 sslmode=disable passfile=/nonexistent")
	if err != nil {
		return answer{refusal: err}
	}
	cfg.Port, cfg.User, cfg.Database, cfg.Password, cfg.RuntimeParams = uint16(port), l.role.name, l.database, l.password, map[string]string{}
	if l.replication != "" {
		cfg.RuntimeParams["replication"] = l.replication
	}
	if l.tls { // these clients test the other direction of trust
		cfg.TLSConfig = &tls.Config{InsecureSkipVerify: true, CurvePreferences: []tls.CurveID{tls.CurveP256},
			GetClientCertificate: func(asked *tls.CertificateRequestInfo) (*tls.Certificate, error) {
				if own := ca.get(l.certificate); l.certificate.kind != withheld || asked.SupportsCertificate(own) == nil {
					return own, nil
				}
				return &tls.Certificate{}, nil
			}}
	}
	var watched passwordWatch
	cfg.DialFunc = func(ctx context.Context, _, _ string) (net.Conn, error) {
		to := l.from
		if !to.IsLoopback() {
			to = map[bool]netip.Addr{true: ip("10.1.0.5"), false: ip("fd00:1::5")}[to.Is4()]
		}
		conn, err := dialerFrom(l.from).DialContext(ctx, "tcp", netip.AddrPortFrom(to, uint16(port)).String())
		watched = passwordWatch{Conn: conn, password: []byte(l.password)}
		return &watched, err
	}
	a.conn, a.refusal = pgconn.ConnectConfig(ctx, cfg)
	a.exposed = watched.seen
	return a
}

// dialerFrom returns a dialer whose source address need not belong to an interface.
func dialerFrom(source netip.Addr) *net.Dialer {
	return &net.Dialer{LocalAddr: &net.TCPAddr{IP: source.AsSlice()}, Control: func(_, _ string, raw syscall.RawConn) error {
		var err error
		controlled := raw.Control(func(fd uintptr) { err = syscall.SetsockoptInt(int(fd), syscall.SOL_IP, syscall.IP_FREEBIND, 1) })
		return errors.Join(controlled, err)
	}}
}

// passwordWatch notices a password on the wire.
type passwordWatch struct {
	net.Conn
	password []byte
	seen     bool
}

func (w *passwordWatch) Write(b []byte) (int, error) {
	if len(w.password) > 0 && bytes.Contains(b, w.password) {
		w.seen = true
	}
	return w.Conn.Write(b)
}

// ask returns the first value of a query's result.
func ask(ctx context.Context, conn *pgconn.PgConn, sql string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	results, err := conn.Exec(ctx, sql).ReadAll()
	if err != nil {
		return "", err
	}
	if len(results) == 0 || len(results[0].Rows) == 0 {
		return "", errors.New("no row")
	}
	return string(results[0].Rows[0][0]), nil
}
