package pgserver

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
	"os/user"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/pgsession"
	"quorate/replication/preflight"
	"quorate/sidecar/postgres/admission"
	"quorate/sidecar/postgres/admission/advice"
	"quorate/sidecar/postgres/admission/serverfiles"
	"quorate/sidecar/postgres/hba"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// ForLogin runs f, for which a client's login waits, on the standing connection for verifiers. A client that
// leaves does not interrupt f, because that would close the connection.
func (db *Server) ForLogin(ctx context.Context, f func(context.Context, *pgx.Conn) error) error {
	ctx, cancel := forLookup(context.WithoutCancel(ctx))
	defer cancel()
	return db.withLogins(ctx, func(conn *pgx.Conn) error { return f(ctx, conn) })
}

// LoadedAt returns when the server's main process last read its files. Only a new session knows that: an older one
// gives the later time at which it has read them itself. That has to do if the reload has locked the sidecar out, or
// no client could log in any more.
func (db *Server) LoadedAt(ctx context.Context) (at time.Time, err error) {
	ask := func(ctx context.Context, conn *pgx.Conn) error {
		return conn.QueryRow(ctx, "SELECT pg_conf_load_time()").Scan(&at)
	}
	conn, err := db.connectTo(ctx, maintenanceDatabase, purpose.Logins)
	switch {
	case locksOut(err):
		err = db.ForLogin(ctx, ask)
	case err == nil:
		defer pgsession.Close(conn)
		err = ask(ctx, conn)
	}
	return at, err
}

// Handshake returns what the server shows of its TLS configuration to a client without a certificate.
func (db *Server) Handshake(ctx context.Context) (shown serverfiles.Handshake, err error) {
	ctx, cancel := forLookup(ctx)
	defer cancel()
	addresses := db.ClientAddresses()
	tcp := slices.IndexFunc(addresses, func(a ClientAddress) bool { return !a.IsSocket() })
	if tcp < 0 {
		return shown, errors.New("postgres.dsn has no TCP address")
	}
	a := addresses[tcp]
	a.direct, a.encryption = false, &tls.Config{InsecureSkipVerify: true, // nothing is sent over this connection
		GetClientCertificate: func(asked *tls.CertificateRequestInfo) (*tls.Certificate, error) {
			shown.Authorities = asked.AcceptableCAs
			return &tls.Certificate{}, nil
		}}
	conn, err := db.DialForClient(ctx, a)
	if errors.Is(err, errNoTLS) {
		return shown, nil
	} else if err != nil {
		return shown, err
	}
	defer conn.Close()
	shown.Certificate = conn.(*tls.Conn).ConnectionState().PeerCertificates[0].Raw
	return shown, nil
}

// SocketAddress returns the way to the server through its Unix socket in a directory.
func (db *Server) SocketAddress(dir string) (a ClientAddress) {
	a.network, a.address = pgconn.NetworkAddress(dir, db.base.Port)
	return a
}

// IsSocket reports whether the address is that of a Unix socket.
func (a ClientAddress) IsSocket() bool { return a.network == "unix" }

// Foreseen returns what SeenAs will, if that is known without a connection.
func (a ClientAddress) Foreseen() (seen hba.Client, known bool) {
	seen.TLS = a.encryption != nil
	if a.IsSocket() {
		return seen, true
	}
	to, _ := netip.ParseAddrPort(a.address) // stays invalid for a host's name
	seen.Address = to.Addr()
	return seen, seen.Address == hba.Loopback || seen.Address == netip.IPv6Loopback()
}

// SeenAs returns the address and the encryption that pg_hba.conf sees of a connection to this address.
func (a ClientAddress) SeenAs(conn net.Conn) hba.Client {
	seen := hba.Client{TLS: a.encryption != nil}
	if from, is := conn.LocalAddr().(*net.TCPAddr); is {
		seen.Address = from.AddrPort().Addr().Unmap()
	}
	return seen
}

// AdmissionProblems is advice.Problems with the ways that lead to this server now.
func (db *Server) AdmissionProblems(ctx context.Context, conn *pgx.Conn, s admission.Setup) ([]preflight.Problem, error) {
	for _, address := range db.ClientAddresses() {
		within, cancel := context.WithTimeout(ctx, lookupSilent)
		if probe, err := db.DialForClient(within, address); err == nil {
			s.Ways = append(s.Ways, address.SeenAs(probe))
			probe.Close()
		}
		cancel()
	}
	s.SystemUser = "postgres" // no sidecar runs as root, but quorate check may
	if own, err := user.Current(); err == nil && own.Uid != "0" {
		s.SystemUser = own.Username
	}
	return advice.Problems(ctx, conn, s)
}
