package pgsession

import (
	"context"
	"crypto/tls"
	"net"

	"github.com/jackc/pgx/v5/pgconn"
)

// TLSClient is tls.Client with the client certificate of cfg, if encryption is one of its TLS configurations. pgx adds the certificate
// only within an attempt to connect, and reads the files again each time. So an attempt begins, and gives up conn before it sends anything.
func TLSClient(ctx context.Context, cfg *pgconn.Config, conn net.Conn, encryption *tls.Config) (encrypted *tls.Conn, err error) {
	attempt := *cfg
	attempt.Host, attempt.Fallbacks, attempt.TLSConfig, attempt.SSLNegotiation = "/", nil, encryption, "direct" // A path needs no lookup.
	attempt.DialFunc = func(context.Context, string, string) (net.Conn, error) { return conn, nil }
	attempt.AfterNetConnect = func(_ context.Context, _ *pgconn.Config, made net.Conn) (net.Conn, error) {
		encrypted = made.(*tls.Conn)
		closed, _ := net.Pipe()
		return closed, closed.Close()
	}
	if _, err = pgconn.ConnectConfig(ctx, &attempt); encrypted == nil {
		return nil, err
	}
	return encrypted, nil
}
