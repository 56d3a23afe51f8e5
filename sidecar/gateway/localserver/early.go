package localserver

import (
	"context"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/gateway/earlycommit"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// KeepEarlyCommits lets this region's server commit early for sessions that ask for it, until ctx ends.
func (h *Server) KeepEarlyCommits(ctx context.Context, region earlycommit.Region) error {
	if h.db == nil {
		return nil
	}
	return h.earlyCommits.Run(ctx, region, func(ctx context.Context) (*pgx.Conn, error) { return h.db.Connect(ctx, purpose.EarlyCommits) })
}

// DrainEarlyCommits implements shard.Clients.
func (h *Server) DrainEarlyCommits(ctx context.Context) error {
	return h.earlyCommits.Drain(ctx)
}

// EarlyCommits returns what holds answers back while early commits may be lost.
func (h *Server) EarlyCommits() *earlycommit.Keeper { return h.earlyCommits }
