package region

import (
	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard"
	"quorate/sidecar/status/health"
)

// incarnation is one incarnation of this region's databases. The zero value stands for one
// that no session has checked yet.
type incarnation struct {
	further     []catalog.Database // that the last connection had
	incarnation paxosgroup.Incarnation
	blockedBy   map[*shard.Shard]bool // closed to clients until these are settled
	synchronous bool                  // a test commit was seen to wait for the sidecar
	led         bool                  // the last session took writes
	seedAsked   bool                  // an operator asked for re-seeding
	lowLevel    int                   // the log level that only this database had, so that it needs a copy; 0: none
	seedFailed  string                // why the last attempt to load an image failed; empty: it did not
	divergent   string                // why this database must be replaced or repaired; empty: it need not be
	section     health.Section        // explains divergent; empty: the usual section
	defect      role.Defect
	rewindable  bool // the only fault is commits that were not chosen
}

// markDefect notes that this database differs from the log. From now on no log, here or in another
// region, is truncated because this database holds the entries. role.FateOf says what becomes of it.
// The caller holds mu.
func (r *Region) markDefect(defect role.Defect, why string) {
	r.database.rewindable, r.database.defect = false, max(r.database.defect, defect)
	for _, s := range r.shards.Running() {
		s.ForgetDurable()
	}
	if r.database.divergent == "" {
		r.database.divergent = why
		r.log.Error("database does not match the log: repairing it, or replacing it by a copy of another region", "reason", why)
		r.mu.WakeWatchers()
	}
}

// markForReseed is markDefect for a database that may lack effective commits.
func (r *Region) markForReseed(why string) { r.markDefect(role.Shortfall, why) }

// MarkForRepair is markDefect for a database whose only fault is commits that belong to no term:
// these can be undone. The caller holds mu.
func (r *Region) MarkForRepair(why string) {
	if r.database.divergent != "" {
		r.database.defect = max(r.database.defect, role.Void)
		return
	}
	r.markDefect(role.Void, why)
	r.database.rewindable = true
}

// defectOf returns the defect that a pgserver.ErrReplace stands for.
func defectOf(err error) role.Defect {
	if pgserver.SlotLost(err) {
		return role.Surplus
	}
	return role.Shortfall
}

// Incarnation implements shard.Database.
func (r *Region) Incarnation() paxosgroup.Incarnation { return r.database.incarnation }

// Synchronous implements shard.Database.
func (r *Region) Synchronous() bool { return r.database.synchronous }

// Divergence implements shard.Database.
func (r *Region) Divergence() string { return r.database.divergent }

// ReplayResumed implements shard.Database.
func (r *Region) ReplayResumed() {
	if !r.database.seedAsked && r.database.lowLevel == 0 {
		r.database.seedFailed = ""
	}
}
