package region

import (
	"context"

	"quorate/replication/catalog"
	"quorate/sidecar/host/config"
	"quorate/sidecar/shard/verdict"
)

// Verdicts implements routing.Shards.
func (r Routes) Verdicts() *verdict.Judge {
	if judge := r.region.shards.Judge(); r.region.keepsTags.Load() && judge.Mark() != nil {
		return judge
	}
	return nil
}

// Departures implements routing.Shards.
func (r Routes) Departures() uint64 { return r.region.shards.Departures() }

// Returned implements routing.Shards.
func (r Routes) Returned(shard string) uint64 { return r.region.shards.Returned(shard) }

// awaitTags returns when the log level is known to be catalog.LevelTags, or ctx ends. Only databases
// record the level. So the regions that have one are asked too: this one may have none, or it may be down.
// The level at which the cluster was founded counts at once, because a new cluster takes clients before the next question.
func (r *Region) awaitTags(ctx context.Context, foundingLevel int) error {
	for foundingLevel < catalog.LevelTags && !r.othersKeepTags(ctx) {
		waiting, cancel := context.WithTimeout(ctx, levelEvery)
		err := r.mu.Await(waiting, func() bool { return r.logLevel >= catalog.LevelTags })
		cancel()
		if err == nil {
			break
		}
		if ctx.Err() != nil {
			return nil
		}
	}
	r.keepsTags.Store(true)
	return nil
}

func (r *Region) othersKeepTags(ctx context.Context) bool {
	for _, name := range r.cfg.Names(config.Region.HasDatabase) {
		if name != r.cfg.Region && r.others.Ask(ctx, name, r.clusterID).LogLevel >= catalog.LevelTags {
			return true
		}
	}
	return false
}
