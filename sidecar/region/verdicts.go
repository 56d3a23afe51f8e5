package region

import (
	"quorate/sidecar/shard/verdict"
)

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
