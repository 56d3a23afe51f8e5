package preflight

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/ownname"
	"quorate/replication/sqltext"
)

// How long a client's transaction may stay open before Hazards reports it, and how much
// WAL a replication slot in use may keep.
const (
	idleInTransactionMax = time.Minute
	transactionOpenMax   = time.Hour
	walKeptMax           = 1 << 30
)

// hazardsMax bounds the problems of one kind.
const hazardsMax = 10

// Hazards finds what clients and operators have left behind that does not stop
// replication now, but holds up replay or VACUUM, fills the disk, or lets writes past
// the fence. Each Mend begins with a statement or a command. It changes nothing.
func Hazards(ctx context.Context, conn *pgx.Conn) ([]Problem, error) {
	return findHazards(ctx, conn, slices.Concat(serverHazards, databaseHazards))
}

// DatabaseHazards is the part of Hazards that concerns only the database of conn.
func DatabaseHazards(ctx context.Context, conn *pgx.Conn) ([]Problem, error) {
	return findHazards(ctx, conn, databaseHazards)
}

// hazard is one kind of them.
type hazard struct {
	what string
	find func(context.Context, *pgx.Conn) ([]Problem, error)
}

var (
	serverHazards = []hazard{
		{"open transactions", func(ctx context.Context, conn *pgx.Conn) ([]Problem, error) {
			return openTransactions(ctx, conn, idleInTransactionMax, transactionOpenMax)
		}},
		{"replication slots", keptWAL},
	}
	databaseHazards = []hazard{
		{"indexes", invalidIndexes},
		{"collations", ChangedCollations},
		{"the fence", gapsInFence},
		{"privileges", wrongPrivileges},
	}
)

func findHazards(ctx context.Context, conn *pgx.Conn, hazards []hazard) (problems []Problem, err error) {
	for _, look := range hazards {
		found, err := look.find(ctx, conn)
		if err != nil {
			return problems, fmt.Errorf("look for hazards: %s: %w", look.what, err)
		}
		problems = append(problems, found...)
	}
	return problems, nil
}

// openTransactions finds sessions that have been idle in a transaction for longer than
// idleMax, or have one that is open for longer than openMax. Those that wait in COMMIT are
// none of them, because nobody would know the outcome of one that was ended.
func openTransactions(ctx context.Context, conn *pgx.Conn, idleMax, openMax time.Duration) ([]Problem, error) {
	rows, err := conn.Query(ctx, `SELECT pid, coalesce(usename, ''), application_name, state LIKE 'idle in transaction%',
			extract(epoch FROM clock_timestamp() - xact_start)::float8, extract(epoch FROM clock_timestamp() - state_change)::float8
		FROM pg_stat_activity
		WHERE backend_type = 'client backend' AND NOT `+ownname.Session+` AND wait_event IS DISTINCT FROM 'SyncRep'
			AND (state LIKE 'idle in transaction%' AND state_change < clock_timestamp() - $1::float8 * interval '1 second'
				OR xact_start < clock_timestamp() - $2::float8 * interval '1 second')
		ORDER BY xact_start LIMIT $3`, idleMax.Seconds(), openMax.Seconds(), hazardsMax)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) (Problem, error) {
		var pid int32
		var user, application string
		var idle bool
		var open, still float64
		if err := row.Scan(&pid, &user, &application, &idle, &open, &still); err != nil {
			return Problem{}, err
		}
		p := Problem{Mend: fmt.Sprintf("SELECT pg_terminate_backend(%d)", pid)}
		who := fmt.Sprintf("session %d of user %s (application %q)", pid, user, application)
		if idle {
			p.Name = "idle_in_transaction"
			p.Text = fmt.Sprintf("%s has been idle in a transaction for %v: its locks hold up replay and schema changes, and VACUUM removes nothing newer", who, seconds(still))
		} else {
			p.Name = "long_transaction"
			p.Text = fmt.Sprintf("%s has had a transaction open for %v: VACUUM removes nothing newer", who, seconds(open))
		}
		return p, nil
	})
}

func seconds(s float64) time.Duration {
	return time.Duration(s * float64(time.Second)).Round(time.Second)
}

// keptWAL finds replication slots for which the server keeps WAL that nobody reads. No
// setting bounds that, because Quorate's own slot must never be invalidated.
func keptWAL(ctx context.Context, conn *pgx.Conn) ([]Problem, error) {
	rows, err := conn.Query(ctx, `SELECT slot_name, active, slot_name ~ $1, coalesce(pg_wal_lsn_diff(pg_current_wal_lsn(), restart_lsn), 0)::bigint AS kept
		FROM pg_replication_slots
		WHERE NOT temporary AND (NOT active AND slot_name !~ $1 OR pg_wal_lsn_diff(pg_current_wal_lsn(), restart_lsn) > $2)
		ORDER BY kept DESC LIMIT $3`, ownname.Slot, int64(walKeptMax), hazardsMax)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) (Problem, error) {
		var slot string
		var active, ours bool
		var kept int64
		if err := row.Scan(&slot, &active, &ours, &kept); err != nil {
			return Problem{}, err
		}
		p := Problem{Name: "wal_kept", Text: fmt.Sprintf("replication slot %s keeps %d MiB of WAL", slot, kept>>20)}
		switch {
		case ours:
			p.Text += ": a transaction has been open since then, or commits wait for other regions"
			p.Mend = "SELECT pid, usename, state, wait_event, xact_start FROM pg_stat_activity WHERE backend_xid IS NOT NULL ORDER BY xact_start"
		case active:
			p.Text += ", because its reader is behind"
			p.Mend = "SELECT application_name, client_addr, state, sent_lsn, flush_lsn FROM pg_stat_replication"
		default:
			p.Text += ", and nobody reads it: in time it fills the disk"
			p.Mend = fmt.Sprintf("SELECT pg_drop_replication_slot('%s')", slot)
		}
		return p, nil
	})
}

// invalidIndexes finds indexes that a failed CREATE INDEX or REINDEX CONCURRENTLY left
// behind. What REINDEX leaves in a follower is in that region only.
func invalidIndexes(ctx context.Context, conn *pgx.Conn) ([]Problem, error) {
	region, beside, err := follows(ctx, conn)
	if err != nil {
		return nil, err
	}
	shared, err := catalog.SharedInvalidIndexes(ctx, conn)
	if err != nil {
		return nil, err
	}
	rows, err := conn.Query(ctx, `SELECT c.oid, format('%I.%I', n.nspname, c.relname), c.relname ~ '_cc(new|old)\d*$',
			CASE WHEN n.nspname = 'pg_toast' THEN format(' of the long values of table %I.%I', s.nspname, t.relname) ELSE '' END, coalesce(s.nspname = ANY ($2), false)
		FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid JOIN pg_namespace n ON n.oid = c.relnamespace
			JOIN pg_class t ON i.indrelid IN (t.oid, t.reltoastrelid) AND t.relkind <> 't' JOIN pg_namespace s ON s.oid = t.relnamespace
		WHERE NOT i.indisvalid AND c.relkind = 'i' AND c.relpersistence <> 't' AND c.relname !~ '^quorate_ahead_[0-9a-f]{32}$'
			AND NOT EXISTS (SELECT FROM pg_stat_progress_create_index p WHERE p.index_relid = i.indexrelid)
		ORDER BY 2 LIMIT $1`, hazardsMax, beside)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) (Problem, error) {
		var oid uint32
		var index, of string
		var remains bool   // of a failed REINDEX CONCURRENTLY, which names them so
		var elsewhere bool // may its table be led
		err := row.Scan(&oid, &index, &remains, &of, &elsewhere)
		p := Problem{Name: "invalid_index", Text: fmt.Sprintf("index %s%s is invalid: no query uses it, and every write maintains it", index, of)}
		switch {
		case region != "" && slices.Contains(shared, oid):
			p.Mend = "all regions have this index: run paxosctl doctor in the region that takes its table's writes"
		case remains && (region != "" || elsewhere):
			p.Mend = inReadWriteTransaction("SELECT quorate.drop_invalid_index(" + sqltext.Literal(index) + ")")
		case remains:
			p.Mend = "DROP INDEX CONCURRENTLY " + index
		case region != "": // the other regions may have none of this name, or a valid one
			p.Mend = fmt.Sprintf("paxosctl leader transfer --to %s   # then look again: an index is repaired or dropped on the leader", region)
		default:
			p.Mend = "REINDEX INDEX CONCURRENTLY " + index + ", then look again; if rows contradict the index, change them first"
		}
		return p, err
	})
}

// follows returns the name of this region if it does not lead main, and the schemas of the
// shards beside main, which it may not lead either. Before the installation there is neither.
func follows(ctx context.Context, conn *pgx.Conn) (region string, beside []string, err error) {
	var installed bool
	if err := conn.QueryRow(ctx, "SELECT to_regclass('quorate.unfenced') IS NOT NULL").Scan(&installed); err != nil || !installed {
		return "", nil, err
	}
	err = conn.QueryRow(ctx, `SELECT coalesce((SELECT i.region FROM quorate.identity i WHERE NOT quorate.is_open()), ''),
		ARRAY (SELECT unnest(s.schemas)::text FROM quorate.shard s WHERE s.apart)`).Scan(&region, &beside)
	return region, beside, err
}

// gapsInFence finds tables and schema changes that a region which does not lead would
// not refuse, because a superuser has changed the catalogs.
func gapsInFence(ctx context.Context, conn *pgx.Conn) ([]Problem, error) {
	var installed bool
	if err := conn.QueryRow(ctx, "SELECT to_regclass('quorate.unfenced') IS NOT NULL").Scan(&installed); err != nil || !installed {
		return nil, err
	}
	var tables, triggers []string
	err := conn.QueryRow(ctx, `SELECT ARRAY (SELECT relation::regclass::text FROM quorate.unfenced ORDER BY 1 LIMIT $1),
		ARRAY (SELECT evtname::text FROM pg_event_trigger WHERE evtname ~ '^[!~]quorate_' AND evtenabled <> 'A' ORDER BY 1)`, hazardsMax).Scan(&tables, &triggers)
	if err != nil {
		return nil, err
	}
	var problems []Problem
	for _, table := range tables {
		problems = append(problems, Problem{Name: "fence", Fatal: true, Text: fmt.Sprintf("table %s has no fence: clients can write to it where the region does not lead", table),
			Mend: inReadWriteTransaction("SELECT quorate.protect_all()")})
	}
	for _, trigger := range triggers {
		problems = append(problems, Problem{Name: "event_trigger", Fatal: true, Text: fmt.Sprintf("event trigger %s is disabled: schema changes are neither replicated nor refused", trigger),
			Mend: inReadWriteTransaction(fmt.Sprintf("ALTER EVENT TRIGGER %s ENABLE ALWAYS", pgx.Identifier{trigger}.Sanitize()))})
	}
	return problems, nil
}
