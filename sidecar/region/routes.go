package region

import (
	"context"
	"time"

	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard/verdict"
)

// Routes says where clients can write in each shard, and when they may be told of a commit. It
// implements routing.Shards.
type Routes struct {
	region        *Region
	confirmations *pgserver.SharedConn
}

// Routes returns the routes of all shards.
func (r *Region) Routes() Routes { return Routes{r, pgserver.NewSharedConn()} }

// Names implements routing.Shards.
func (r Routes) Names() ([]string, <-chan struct{}) { return r.region.shards.Names() }

// Schemas implements routing.Shards.
func (r Routes) Schemas(shard string) []string { return r.region.shards.Schemas(shard) }

// Joining implements routing.Shards.
func (r Routes) Joining(shard string) []string { return r.region.shards.Joining(shard) }

// Folded implements routing.Shards.
func (r Routes) Folded(shard string) bool { return r.region.shards.Folded(shard) }

// Leader implements routing.Shards.
func (r Routes) Leader(shard string) (region string, changed, moved <-chan struct{}) {
	return r.region.shards.Leader(shard)
}

// OwnTerm implements routing.Shards.
func (r Routes) OwnTerm(shard string) (order [3]uint64, leads bool) {
	return r.region.shards.OwnTerm(shard)
}

// Opened implements routing.Shards.
func (r Routes) Opened(region string) time.Time { return r.region.shards.Opened(region) }

// TakesWrites implements routing.Shards.
func (r Routes) TakesWrites(shard string) bool { return r.region.shards.TakesWrites(shard) }

// Fresh implements routing.Shards.
func (r Routes) Fresh(ctx context.Context, logs []string) error {
	_, err := r.region.shards.FreshIn(ctx, logs)
	return err
}

// Verdicts implements routing.Shards.
func (r Routes) Verdicts() *verdict.Judge {
	if judge := r.region.shards.Judge(); judge.Mark() != nil {
		return judge
	}
	return nil
}

// Departures implements routing.Shards.
func (r Routes) Departures() uint64 { return r.region.shards.Departures() }

// Returned implements routing.Shards.
func (r Routes) Returned(shard string) uint64 { return r.region.shards.Returned(shard) }
