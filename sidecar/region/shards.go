package region

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"quorate/paxosgroup"
	"quorate/replication/capture"
	"quorate/replication/catalog"
	"quorate/sidecar/cluster"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard"
)

// torn is a capture.Config's Torn. No log can hold such a commit whole, unless both shards
// had the same log when it was made and PostgreSQL only sends it again.
func (r *Region) torn(b capture.Begin, other string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if slices.ContainsFunc(r.shards.Running(), func(s *shard.Shard) bool {
		return s.Account().Own.Has(shard.CommitOf(b)) || b.CommitLSN < s.Account().Repaired
	}) {
		return
	}
	r.markForReseed(fmt.Sprintf("transaction %d has written in shards %s and %s, past the fence", b.Xid, r.shards.Directory().LogOf(b.Schema).Name(), r.shards.Directory().LogOf(other).Name()))
}

// adoptShards takes in the shards that only the database knows, see recogniseShards, where no other
// region has a database that could replace it. Capture and replay then begin again with them.
func (c *connection) adoptShards(ctx context.Context, names []string, members paxosgroup.Membership) error {
	c.mu.Lock()
	unknown := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return c.shards.Knows(name) })
	c.mu.Unlock()
	if len(unknown) == 0 {
		return nil
	}
	placed, err := catalog.ReadPlaced(ctx, c.ctl, unknown)
	if err != nil {
		return err
	}
	var records []cluster.ShardRecord
	for _, p := range placed {
		r := cluster.ShardRecord{Name: p.Name, Number: p.Number, Schemas: p.Schemas, Leader: p.Leader, Members: paxosgroup.EncodeMembership(members.WithoutRecord())}
		r.Apart, r.Decided = p.Apart, paxosgroup.Slot(p.Decided)
		records = append(records, r)
	}
	c.shards.Adopt(records...)
	return fmt.Errorf("%w: shards %s were missing in %s", pgserver.ErrBeginAgain, strings.Join(unknown, ", "), cluster.IdentityFile)
}

// recogniseShards marks the database for re-seeding if this region does not know one of its shards,
// because a version without shards has written identity.json, and main's log no longer has
// the entries. Nothing would be replayed in that shard. An image brings what is missing.
// applied is where the database was in main's log when it had these shards.
func (r *Region) recogniseShards(ctx context.Context, names []string, applied paxosgroup.Slot) error {
	if err := r.mu.Await(ctx, func() bool { return r.main.Learned() >= applied }); err != nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, name := range names {
		if !r.shards.Knows(name) {
			r.markForReseed(fmt.Sprintf("%s lacks shard %s of the database: a version of Quorate without shards was started here", cluster.IdentityFile, name))
		}
	}
	return nil
}
