package preflight

import (
	"context"

	"github.com/jackc/pgx/v5"
)

// seeIDs is where the manual has the table of transaction ids and WAL positions.
const seeIDs = " (see docs/reference/replication.md#transaction-ids-and-wal-positions)"

// ofApplication is true of an object in schema n that belongs neither to PostgreSQL, nor to Quorate, nor to an extension.
func ofApplication(catalog, oid string) string {
	return oid + ` >= 16384 AND n.nspname NOT IN ('quorate', 'quorate_fence') AND n.nspname !~ '^pg_'
		AND NOT EXISTS (SELECT FROM pg_depend d WHERE d.classid = '` + catalog + `'::regclass AND d.objid = ` + oid + ` AND d.deptype = 'e')`
}

// columnsOf lists the columns that have one of some types, or a domain or an array of one.
func columnsOf(types string) string {
	return `SELECT format('%I.%I.%I', n.nspname, c.relname, a.attname) FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid JOIN pg_namespace n ON n.oid = c.relnamespace
		WHERE a.attnum > 0 AND a.attinhcount = 0 AND c.relkind IN ('r', 'p') AND c.relpersistence = 'p' AND ` + ofApplication("pg_class", "c.oid") + `
			AND a.atttypid IN (SELECT t.oid FROM pg_type t WHERE ARRAY[t.oid, t.typelem, t.typbasetype] && '{` + types + `}'::regtype[]::oid[])`
}

// callersOf lists the routines and views that name one of some functions of PostgreSQL. It deparses nothing, so it waits for no lock.
func callersOf(functions string) string {
	parsed := `(SELECT ':funcid (' || string_agg(oid::text, '|') || ') ' FROM pg_proc WHERE oid < 16384 AND proname ~ '^(` + functions + `)$')`
	return `SELECT format('%I.%I', n.nspname, p.proname) FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace
			WHERE ` + ofApplication("pg_proc", "p.oid") + ` AND (p.prosrc ~* '\m(` + functions + `)"?\s*\(' COLLATE "C" OR p.prosqlbody::text ~ ` + parsed + `)
		UNION SELECT format('%I.%I', n.nspname, c.relname) FROM pg_rewrite w JOIN pg_class c ON c.oid = w.ev_class JOIN pg_namespace n ON n.oid = c.relnamespace
			WHERE w.oid >= 16384 AND ` + ofApplication("pg_class", "c.oid") + ` AND w.ev_action::text ~ ` + parsed
}

// keyReaders lists the roles that can read quorate.identity past its row security: by a base backup or a slot, or by a query.
// The members of such a role can set it. The sidecar's role may become a superuser anyway.
const keyReaders = `SELECT quote_ident(r.rolname) FROM pg_roles r
	WHERE (r.rolreplication OR r.rolbypassrls AND pg_has_role(r.oid, 'pg_read_all_data', 'USAGE'))
		AND NOT EXISTS (SELECT FROM pg_roles s WHERE s.rolsuper AND pg_has_role(r.oid, s.oid, 'MEMBER'))`

// serverRisks and databaseRisks are signs that a program takes the regions for physical copies of one server, or that a role
// has more power than on such a server.
var (
	serverRisks = []change{{
		name:  "key_readers",
		query: keyReaders,
		text:  "these roles are no superusers, but can read the key that signs schema changes, and so make the other regions run commands as any role",
		mend:  "unless you trust them as superusers, take away REPLICATION, BYPASSRLS or pg_read_all_data (see docs/guides/security.md)",

		ofServer: true,
	}}
	databaseRisks = []change{
		{
			name:  "stored_transaction_ids",
			query: columnsOf("xid,xid8,pg_snapshot,txid_snapshot"),
			text:  "stored transaction ids keep their order, but only the server that has assigned them knows their status and their commit time, and these columns hold such ids",
			mend:  "ask quorate.outcome instead of pg_xact_status" + seeIDs,
		},
		{
			name:  "stored_wal_positions",
			query: columnsOf("pg_lsn"),
			text:  "a position from pg_current_wal_lsn means nothing in another region, and these columns may hold one",
			mend:  "store quorate.transaction_id() instead, and wait for it with quorate.read_after" + seeIDs,
		},
		{
			name: "server_history",
			query: callersOf("pg_xact_status|txid_status|pg_xact_commit_timestamp|pg_xact_commit_timestamp_origin|pg_last_committed_xact|" +
				"pg_last_wal_receive_lsn|pg_last_wal_replay_lsn|pg_last_xact_replay_timestamp"),
			text: "a server knows neither the transactions of other regions nor how far it is behind them, and these routines and views ask it",
			mend: "use quorate.outcome for the status of a transaction, and quorate.status for the lag" + seeIDs,
		},
	}
)

// Risks names the signs that a program may get wrong answers about transaction ids or WAL positions, and the roles that must be
// trusted as superusers. Whether that does harm, only the operator can tell. So these are notes, which need not go away.
// It looks at the server, and with databases also at the database of conn and at further ones.
func Risks(ctx context.Context, conn *pgx.Conn, databases bool, further []string) (notes []Problem, err error) {
	if notes, err = findChanges(ctx, conn, serverRisks, true); err != nil || !databases {
		return notes, err
	}
	inDatabase := func(ctx context.Context, conn *pgx.Conn) ([]Problem, error) {
		return findChanges(ctx, conn, databaseRisks, false)
	}
	first, err := inDatabase(ctx, conn)
	if notes = append(notes, first...); err != nil || len(further) >= DatabasesLimit {
		return notes, err
	}
	found, err := InFurther(ctx, conn, further, inDatabase)
	return append(notes, found...), err
}
