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

// adoptShards takes in the shards that only the database knows, where no other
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
