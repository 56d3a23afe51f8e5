package routing

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"slices"
)

// Placement says which log orders the commits in each schema, as far as this region knows. It does not change once it is made.
type Placement struct {
	// Digest is the same in all regions that know the same.
	Digest uint64
	// Sharded says that a shard beside main has a schema, and Apart that one has a log of its own.
	Sharded, Apart bool
	// Begun counts how often Sharded has become true.
	Begun uint64

	schemas, shards map[string]string // the logs of those that are apart
	changed         <-chan struct{}
}

// JoiningShard stands for the log of the schemas that are joining a shard. No session is in it, so each one waits before it reads them.
func JoiningShard(shard string) string { return shard + " (joining)" }

// LogOf names the shard whose log orders the commits in a schema.
func (p *Placement) LogOf(schema string) string { return cmp.Or(p.schemas[schema], MainShard) }

// LogAt is LogOf for the sessions of a place.
func (p *Placement) LogAt(at Place) string {
	if at.Shard != "" {
		return cmp.Or(p.shards[at.Shard], MainShard)
	}
	return cmp.Or(p.shards[p.schemas[at.Schema]], MainShard)
}

// Changed returns a channel that is closed when there may be a newer one.
func (p *Placement) Changed() <-chan struct{} { return p.changed }

func (p *Placement) current() bool {
	select {
	case <-p.changed:
		return false
	default:
		return true
	}
}

// Placement returns the newest.
func (l *Leaders) Placement() *Placement {
	last := l.placement.Load()
	if last != nil && last.current() {
		return last
	}
	shards := l.Joined()
	if shards == nil {
		return &Placement{}
	}
	names, changed := shards.Names()
	p, digest := &Placement{schemas: map[string]string{}, shards: map[string]string{}, changed: changed}, fnv.New64a()
	for _, name := range slices.Sorted(slices.Values(names[1:])) {
		schemas := shards.Schemas(name)
		if p.Sharded = p.Sharded || len(schemas) > 0; shards.Folded(name) {
			continue
		}
		p.Apart, p.shards[name] = true, name
		for _, schema := range schemas {
			p.schemas[schema] = name
		}
		fmt.Fprintf(digest, "%q %q", name, schemas)
		for _, schema := range shards.Joining(name) {
			p.schemas[schema] = JoiningShard(name)
			fmt.Fprintf(digest, " %q", schema)
		}
	}
	if p.Digest = digest.Sum64(); last != nil {
		p.Begun = last.Begun
	}
	if p.Sharded && (last == nil || !last.Sharded) {
		p.Begun++
	}
	if !l.placement.CompareAndSwap(last, p) {
		return l.Placement()
	}
	return p
}
