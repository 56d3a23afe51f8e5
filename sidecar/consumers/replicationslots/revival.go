package replicationslots

import (
	"context"
	"regexp"
	"slices"
)

// PostgreSQL's subscriber copies each table through a slot of its own. It drops that slot before it records that
// the table is done. If the answer to the drop is lost, as in a failover, the subscriber reads the slot again, and
// fails for ever because the slot is gone. So the registry remembers the last such slots, and reading revives them.

const (
	// droppedMax and droppedBytesMax bound the remembered slots and their facts. The newest one always stays.
	droppedMax      = 64
	droppedBytesMax = 2 << 20
)

// copiesTable reports whether a slot has the name that a subscriber gives to the slot of a table's copy.
var copiesTable = regexp.MustCompile(`^pg_\d+_sync_\d+_\d+$`).MatchString

func (r *registry) rememberDropped(s Slot) {
	r.Dropped = append(slices.Clip(r.Dropped), s)
	bytes := 0
	for _, s := range r.Dropped {
		bytes += len(s.Facts)
	}
	for len(r.Dropped) > droppedMax || len(r.Dropped) > 1 && bytes > droppedBytesMax {
		bytes, r.Dropped = bytes-len(r.Dropped[0].Facts), r.Dropped[1:]
	}
}

func (r *registry) forgetDropped(name string) {
	named := func(s Slot) bool { return s.Name == name }
	if slices.ContainsFunc(r.Dropped, named) {
		r.Dropped = slices.DeleteFunc(slices.Clone(r.Dropped), named)
	}
}

// revival returns the record that revives a role's slot, or nil if there is none to revive.
func (r *registry) revival(name, role string) *record {
	i := slices.IndexFunc(r.Dropped, func(s Slot) bool { return s.Name == name && s.Role == role })
	if _, allowed := r.Roles[role]; i < 0 || !allowed || len(r.Slots) >= slotsMax {
		return nil
	}
	return &record{Create: new(r.Dropped[i])}
}

// revive precedes the reading of a slot. A revived slot has its former position. If the logs have been truncated
// beyond that meanwhile, it is lost like any other.
func (c *consumer) revive(ctx context.Context, name string) error {
	if !copiesTable(name) {
		return nil
	}
	at, err := c.service.change(ctx, func(r *registry) (*record, error) { return r.revival(name, c.role), nil })
	if at != 0 {
		c.service.cfg.Logger.Info("replication slot revived: the subscriber had missed the answer to dropping it", "replication_slot", name)
	}
	return err
}
