package gateway

import (
	"context"
	"net"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/gateway/earlycommit"
)

const (
	// commitSetting is the setting with which a transaction asks to commit early. The server obeys it.
	commitSetting = "quorate.commit"
	// unconfirmedLevel is the level of readSetting that does not wait for other sessions' early commits.
	unconfirmedLevel = "unconfirmed"
)

// KeepEarlyCommits lets this region's server commit early for sessions that ask for it, until ctx ends.
func (g *Gateway) KeepEarlyCommits(ctx context.Context, region earlycommit.Region) error {
	if g.cfg.Database == nil {
		return nil
	}
	return g.local.earlyCommits.Run(ctx, region, func(ctx context.Context) (*pgx.Conn, error) { return g.cfg.Database.Connect(ctx, "early commits") })
}

// DrainEarlyCommits implements shard.Clients.
func (g *Gateway) DrainEarlyCommits(ctx context.Context) error {
	return g.local.earlyCommits.Drain(ctx)
}

// readAt says at which level a session with this region's server reads from now on.
func (b *backend) readAt(l level) {
	if conn, ok := b.conn.(*earlycommit.Conn); ok {
		conn.ReadUnconfirmed(l.name == unconfirmedLevel)
	}
}

// socket returns the connection with this region's server; nil if there is none, or it has unread bytes.
func (b *backend) socket() net.Conn {
	if conn, ok := b.conn.(*earlycommit.Conn); ok {
		return conn.Unwrap()
	}
	conn, _ := b.conn.(net.Conn)
	return conn
}
