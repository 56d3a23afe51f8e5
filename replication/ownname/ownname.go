// Package ownname tells the names that Quorate gives to objects of a server from those that users choose.
//
// People call what they make for Quorate after it: a replication origin quorate_migration, a slot quorate_backup. So
// the beginning of a name proves nothing, and each pattern here matches a whole name. The patterns mean the same to
// Go and to PostgreSQL, and have neither quotes nor backslashes, so they can stand in a string constant.
package ownname

import "regexp"

// id is an incarnation, or the number of a further database.
const id = `[0-9a-f]{16}`

const (
	// Origin matches the replication origins of replay, and that of a database which is about to be dropped.
	Origin = `^quorate_(old_)?` + id + `(_|$)`
	// FurtherSlot matches the replication slot of a further database.
	FurtherSlot = `^quorate_` + id + `_d` + id + `$`
	// LastingSlot matches the replication slots from which a sidecar captures commits.
	LastingSlot = `^quorate_` + id + `(_d` + id + `)?$`
	// Slot also matches the sidecar's temporary replication slots.
	Slot = LastingSlot + `|^quorate_(export_` + id + `|probe_[a-z2-7]{12}|landmark)$`
	// LoadingDatabase matches a further database that seeding or replay is filling.
	LoadingDatabase = `^quorate_(seed|new)_` + id + `$`
	// DroppedRole matches a role that the cluster has dropped, and that one server could only put aside.
	DroppedRole = `^quorate_dropped_[0-9]+$`
)

// Session is a condition on pg_stat_activity that is true if a session has the name of a sidecar's. The first word
// of such a name is quorate or postgres.application_name, which the sidecar's own session and synchronous_standby_names
// have too. Any client can choose its name, so callers also ask for the sidecar's role.
const Session = `(pg_catalog.starts_with(application_name, 'quorate') AND pg_catalog.split_part(application_name, ' ', 1) IN ('quorate',
	pg_catalog.split_part(pg_catalog.current_setting('application_name'), ' ', 1), pg_catalog.btrim(pg_catalog.current_setting('synchronous_standby_names'), '"')))`

var (
	origin      = regexp.MustCompile(Origin)
	droppedRole = regexp.MustCompile(DroppedRole)
)

// IsOrigin reports whether Origin matches a name.
func IsOrigin(name []byte) bool { return origin.Match(name) }

// IsDroppedRole reports whether DroppedRole matches a name.
func IsDroppedRole(name string) bool { return droppedRole.MatchString(name) }
