package replay

import (
	"slices"
	"strconv"
)

// To read a table's definition and to prepare its statements takes longer than most schema changes do. So replay keeps
// both where a command cannot have changed them. The server's locks decide that: a command locks each table and
// sequence that it changes, until the transaction ends. Types, functions, roles and schemas have no such locks. So only
// the commands in onRelations keep anything, and only of tables that are selfContained.

// onRelations has the tags of the commands that change nothing but relations, their parts, and what depends on these.
var onRelations = []string{
	"CREATE TABLE", "ALTER TABLE", "DROP TABLE", "CREATE INDEX", "DROP INDEX",
	"CREATE SEQUENCE", "ALTER SEQUENCE", "CREATE VIEW", "COMMENT",
}

const (
	// listLocked returns the relations that this transaction has locked, other than to write their rows. The weakest
	// lock counts too, because ALTER SEQUENCE … OWNED BY takes no other on the table.
	listLocked = `SELECT relation FROM pg_catalog.pg_lock_status() WHERE pid = pg_catalog.pg_backend_pid() AND relation >= 16384 AND mode <> 'RowExclusiveLock'`

	// lockListsMax is how many commands of one batch may keep plans. The list of locks grows with each command,
	// so to read it for all would make a restore in one transaction quadratic.
	lockListsMax = 16

	// unusedMax is for how many commands in a row plans are kept while no row needs one. To read the locks that often
	// costs as much as to make a plan again.
	unusedMax = 4

	// firstUserOID is FirstNormalObjectId: lower OIDs belong to what comes with the server.
	firstUserOID = 16384
)

// mayKeepPlans reports whether it is worth reading the locks after a command with this tag, and counts that.
func (a *applier) mayKeepPlans(tag string) bool {
	c := a.s.plans
	if a.lockLists >= lockListsMax || c.last == nil && c.unused >= unusedMax || !slices.Contains(onRelations, tag) {
		return false
	}
	for _, t := range c.targets {
		if t.selfContained {
			a.lockLists++
			return true
		}
	}
	return false
}

// untouched returns the tables that a command of onRelations cannot have changed. locked has the rows of listLocked.
func (c *planCache) untouched(locked [][][]byte) map[*target]bool {
	held := make(map[string]bool, len(locked))
	for _, row := range locked {
		held[string(row[0])] = true
	}
	isHeld := func(oid uint32) bool { return held[strconv.FormatUint(uint64(oid), 10)] }
	kept := make(map[*target]bool)
	for _, t := range c.targets {
		if t.selfContained && !isHeld(t.oid) && !slices.ContainsFunc(t.serials, func(s serial) bool { return isHeld(s.oid) }) {
			kept[t] = true
		}
	}
	return kept
}

// only returns a cache with what c has of some tables. It has a count of its own, by which the other shards of the
// connection notice that their statements are gone. That goes on from the present one while names are in use.
func (c *planCache) only(kept map[*target]bool) *planCache {
	next := newPlanCache(new(int))
	if len(kept) > 0 {
		*next.statements, next.unused = *c.statements, 1
		if c.last == nil {
			next.unused += c.unused
		}
	}
	for id, t := range c.targets {
		if kept[t] {
			next.targets[id] = t
		}
	}
	for rel, p := range c.plans {
		if kept[p.target] {
			next.plans[rel] = p
		}
	}
	return next
}
