package control

import (
	"context"

	"github.com/jackc/pgx/v5/pgconn"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/replication/catalog"
	"quorate/replication/pgsession"
	"quorate/sidecar/status/admin/adminpb"
)

// Databases are the further databases of a region.
type Databases interface {
	Databases() []catalog.Database
	ReplicateDatabase(ctx context.Context, name string) error
}

// DatabaseNames returns the names of all replicated databases, the first one first.
func DatabaseNames(first string, further Databases) []string {
	names := []string{first}
	for _, d := range further.Databases() {
		names = append(names, d.Name)
	}
	return names
}

// DatabasesService serves paxosctl database.
type DatabasesService struct {
	adminpb.UnimplementedDatabasesServer
	Serving func() (Databases, error)
}

// Replicate implements adminpb.DatabasesServer.
func (s *DatabasesService) Replicate(ctx context.Context, r *adminpb.ReplicateRequest) (*adminpb.ReplicateResponse, error) {
	region, err := s.Serving()
	if err == nil {
		err = region.ReplicateDatabase(ctx, r.GetName())
	}
	if refusal, ok := err.(*pgconn.PgError); ok { //nolint:errorlint // a wrapped one is the server's, and may quote rows
		return nil, status.Error(codes.FailedPrecondition, refusal.Message+". "+refusal.Hint)
	}
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, pgsession.RedactError(err).Error())
	}
	return &adminpb.ReplicateResponse{}, nil
}
