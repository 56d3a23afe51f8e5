package compare

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/replication/catalog"
	"quorate/sidecar/checks/compare/verifypb"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard"
	"quorate/sidecar/status/admin"
)

var errNotReplicated = errors.New("the cluster replicates no database of that name")

// Connect opens a session for comparisons with a further database, or with the first if further is empty. The name
// may come from another region, so it must be that of a replicated database.
func Connect(ctx context.Context, server *pgserver.Server, further string) (*pgx.Conn, error) {
	if further == "" {
		return server.Connect(ctx, purpose.Verify)
	}
	all, err := server.Further(ctx)
	if err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(all, func(d catalog.Database) bool { return d.Name == further }) {
		return nil, errNotReplicated
	}
	return server.In(further).Connect(ctx, purpose.Verify)
}

// verifyDatabases compares what a request asks for in a shard that this region leads. The further databases
// belong to main.
func (c *Comparer) verifyDatabases(ctx context.Context, s *shard.Shard, r *verifypb.VerifyRequest, tell func(*verifypb.TableResult) error) error {
	session := s.Snapshot().Session
	if session == nil {
		return &admin.NotLeaderError{Leader: s.Leader()}
	}
	if r.Database != "" && r.Database != session.Server().DatabaseName() {
		if !s.IsMain() {
			return nil
		}
		return c.verifyFurther(ctx, s, r.Database, r, tell)
	}
	if err := c.verify(ctx, s, "", r, tell); err != nil || !s.IsMain() || r.Database != "" || len(r.Tables) > 0 {
		return err
	}
	further, err := session.Server().Further(ctx)
	if err != nil {
		return err
	}
	for _, d := range further {
		if err := c.verifyFurther(ctx, s, d.Name, r, tell); err != nil {
			return err
		}
	}
	return nil
}

func (c *Comparer) verifyFurther(ctx context.Context, main *shard.Shard, name string, r *verifypb.VerifyRequest, tell func(*verifypb.TableResult) error) error {
	err := c.verify(ctx, main, name, r, func(t *verifypb.TableResult) error {
		t.Database = name
		return tell(t)
	})
	if errors.Is(err, errNotReplicated) {
		return status.Errorf(codes.InvalidArgument, "database %s: %v: see paxosctl status", name, err)
	}
	if _, coded := status.FromError(err); coded { // nil too
		return err
	}
	return fmt.Errorf("database %s: %w", name, err)
}
