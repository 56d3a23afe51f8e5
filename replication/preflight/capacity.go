package preflight

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/ownname"
)

const (
	// DatabasesLimit is how many databases a cluster replicates at most, whatever its servers allow.
	DatabasesLimit = 16
	// databasesAdvised is how many databases the settings allow that Advice asks for.
	databasesAdvised = 8

	// The sessions that count against max_connections, in the first database and in each further one while it is migrated.
	// A further one that rests has three.
	standingFirst, standingFurther = 17, 6
)

// bound is a setting that limits the number of databases: n of them need fixed + n*each.
type bound struct {
	setting     string
	have        int
	fixed, each int
}

func (b bound) allows() int             { return (b.have - b.fixed) / b.each }
func (b bound) needs(databases int) int { return b.fixed + databases*b.each }

// connectionsBound leaves half of max_connections to clients.
var connectionsBound = bound{setting: "max_connections", fixed: 2 * (standingFirst - standingFurther), each: 2 * standingFurther}

// Connections returns how many connections the sidecar keeps at most for so many databases, the first
// included, and the max_connections that this needs.
func Connections(databases int) (sidecar, needed int) {
	return connectionsBound.needs(databases) / 2, connectionsBound.needs(databases)
}

// readBounds returns the bounds of the server, after what others use there.
//
// A database needs a walsender, a replication slot and an origin. While a region is seeded, it has the
// slots and origins of the old databases and of the new ones. One more walsender exports an image.
func readBounds(ctx context.Context, conn *pgx.Conn) ([]bound, error) {
	slots := bound{setting: "max_replication_slots", each: 2}
	origins := bound{each: 2}
	senders := bound{setting: "max_wal_senders", each: 1}
	connections := connectionsBound
	var installed bool
	err := conn.QueryRow(ctx, `SELECT
			current_setting('max_replication_slots')::int, (SELECT count(*) FROM pg_replication_slots WHERE NOT temporary AND slot_name !~ $1),
			o.name, current_setting(o.name)::int, (SELECT count(*) FROM pg_replication_origin_status WHERE external_id !~ $2),
			current_setting('max_wal_senders')::int, 1 + (SELECT count(*) FROM pg_stat_replication r WHERE NOT `+ownname.Session+`
				AND NOT EXISTS (SELECT FROM pg_replication_slots s WHERE s.active_pid = r.pid AND s.slot_name ~ $1)),
			current_setting('max_connections')::int, to_regclass('quorate.shard') IS NOT NULL
		FROM (SELECT CASE WHEN current_setting('max_active_replication_origins', true) IS NULL THEN 'max_replication_slots' ELSE 'max_active_replication_origins' END) o (name)`,
		ownname.Slot, ownname.Origin).
		Scan(&slots.have, &slots.fixed, &origins.setting, &origins.have, &origins.fixed, &senders.have, &senders.fixed, &connections.have, &installed)
	if err == nil && installed {
		var shards int
		err = conn.QueryRow(ctx, "SELECT count(*) FROM quorate.shard WHERE name <> 'main'").Scan(&shards)
		origins.fixed += origins.each * shardOrigins(shards)
	}
	if err != nil {
		return nil, fmt.Errorf("read how many databases the server has room for: %w", err)
	}
	return []bound{slots, origins, senders, connections}, nil
}

// shardOrigins returns how many origins the shards beside main use. One is for what takes long.
func shardOrigins(shards int) int {
	if shards == 0 {
		return 0
	}
	return min(shards, catalog.SharedReplays) + 1
}

// DatabasesMax returns how many databases the server's settings allow, the first included, and the setting
// that allows no more. That is empty if they allow DatabasesLimit. conn is a superuser's session with the first
// database. The result is at least 1, because Check judges whether a server is fit for one.
func DatabasesMax(ctx context.Context, conn *pgx.Conn) (n int, setting string, err error) {
	bounds, err := readBounds(ctx, conn)
	if err != nil {
		return 0, "", err
	}
	n = DatabasesLimit
	for _, b := range bounds {
		if b.allows() < n {
			n, setting = b.allows(), b.setting
		}
	}
	return max(n, 1), setting, nil
}

// Room returns a fatal problem for each setting that is too low for so many databases, the first included.
func Room(ctx context.Context, conn *pgx.Conn, databases int) ([]Problem, error) {
	switch {
	case databases <= 1:
		return nil, nil
	case databases > DatabasesLimit:
		return []Problem{{Name: "databases", Fatal: true,
			Text: fmt.Sprintf("the server has %d databases to replicate, and the limit of a cluster is %d", databases, DatabasesLimit),
			Mend: "drop some, or move them to another cluster: see docs/guides/installation.md#a-second-cluster-on-the-same-machines"}}, nil
	}
	return shortfalls(ctx, conn, func(b bound) (int, Problem) {
		return b.needs(databases), Problem{Name: "databases", Fatal: true,
			Text: fmt.Sprintf("the server has %d databases to replicate, and %s = %d limits it to %d", databases, b.setting, b.have, max(b.allows(), 1))}
	})
}

// Advice returns a warning for each setting that allows fewer than eight databases, or fewer than the server
// has. The values that it advises leave origins for shards too.
func Advice(ctx context.Context, conn *pgx.Conn, databases int) ([]Problem, error) {
	databases = min(max(databases, databasesAdvised), DatabasesLimit)
	advised := map[string]int{"max_replication_slots": 24, "max_active_replication_origins": 24, "max_connections": 200}
	return shortfalls(ctx, conn, func(b bound) (int, Problem) {
		if b.allows() >= databases {
			return 0, Problem{}
		}
		return max(b.needs(databases), advised[b.setting]), Problem{Name: "databases",
			Text: fmt.Sprintf("advice: with %s = %d the cluster's limit of databases is %d; for %d, set this in every region", b.setting, b.have, max(b.allows(), 1), databases)}
	})
}

// shortfalls returns one problem for each setting that is lower than judge wants it, with the fix.
func shortfalls(ctx context.Context, conn *pgx.Conn, judge func(bound) (want int, p Problem)) (problems []Problem, err error) {
	bounds, err := readBounds(ctx, conn)
	if err != nil {
		return nil, err
	}
	settings, err := readSettings(ctx, conn)
	if err != nil {
		return nil, fmt.Errorf("read the server's settings: %w", err)
	}
	// Before PostgreSQL 18 one setting bounds both slots and origins, and the tighter bound counts.
	if bounds[0].setting == bounds[1].setting {
		bounds[1].fixed = max(bounds[0].fixed, bounds[1].fixed)
		bounds = slices.Delete(bounds, 0, 1)
	}
	for _, b := range bounds {
		if want, p := judge(b); want > b.have {
			p.Mend = raise(settings, b.setting, want-b.have)
			problems = append(problems, p)
		}
	}
	return problems, nil
}
