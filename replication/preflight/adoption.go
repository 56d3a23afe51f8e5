package preflight

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
)

// namedMax is how many objects a problem names.
const namedMax = 10

// MD5Passwords names the problem of roles whose password the gateway cannot check.
const MD5Passwords = "md5_passwords"

// change is something in a database that behaves differently once Quorate is installed.
type change struct {
	name  string
	query string // selects the names of the objects concerned
	needs string // a table of the query that a database may lack
	text  string // is followed by these names
	mend  string
	fatal bool

	ofServer bool // it is the same in every database
}

const applicationTables = `SELECT format('%I.%I', n.nspname, c.relname) FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
	WHERE c.relkind = 'r' AND c.relpersistence = 'p' AND c.oid >= 16384 AND n.nspname <> '` + catalog.Schema + `' AND `

var changes = []change{
	{
		name:  "extensions",
		query: "SELECT extname::text FROM pg_extension WHERE extname = 'timescaledb'",
		text:  "these extensions create tables without an event trigger, so that other regions would not get their rows in the right tables",
		mend:  "move the rows of hypertables to partitioned tables, then DROP EXTENSION timescaledb",
		fatal: true,
	},
	{
		name:  "subscriptions",
		query: "SELECT sub_name::text FROM pglogical.subscription",
		needs: "pglogical.subscription",
		text:  "these subscriptions of pglogical would write without going through the log (see docs/guides/moving-in.md)",
		mend:  "SELECT pglogical.drop_subscription(sub_name) FROM pglogical.subscription",
		fatal: true,
	},
	{
		name:  "publications",
		query: "SELECT quote_ident(pubname) FROM pg_publication WHERE puballtables AND pubname <> '" + catalog.DefaultPublication + "'",
		text:  "subscribers of publications FOR ALL TABLES will go on, but cannot be created or refreshed on the server's own port, because they lack the tables of schema quorate",
		mend:  "after the adoption, move the subscribers to replication slots of the cluster, which also outlast a failover: see docs/guides/subscribers.md",
	},
	{
		name:  "replica_identity",
		query: applicationTables + `(c.relreplident = 'n' OR c.relreplident = 'i' AND NOT EXISTS (SELECT FROM pg_index i WHERE i.indrelid = c.oid AND i.indisreplident))`,
		text:  "PostgreSQL will refuse UPDATE and DELETE of tables that have no replica identity",
		mend:  "ALTER TABLE … REPLICA IDENTITY DEFAULT",
	},
	{
		name:  "tables_without_key",
		query: applicationTables + `c.relreplident = 'd' AND NOT EXISTS (SELECT FROM pg_index i WHERE i.indrelid = c.oid AND i.indisprimary AND i.indimmediate)`,
		text:  "tables without a primary key will get REPLICA IDENTITY FULL, so their updates and deletes log whole rows, and are slower to replay",
		mend:  "ALTER TABLE … ADD PRIMARY KEY, if the table is large and its rows change",
	},
	{
		name:  MD5Passwords,
		query: "SELECT quote_ident(rolname) FROM pg_authid WHERE rolcanlogin AND rolpassword LIKE 'md5%'",
		text:  "roles with an MD5 password cannot log in through the gateway",
		mend:  "SET password_encryption = 'scram-sha-256', then ALTER ROLE … PASSWORD",

		ofServer: true,
	},
	{
		name:  "tablespaces",
		query: "SELECT quote_ident(spcname) FROM pg_tablespace WHERE oid >= 16384",
		text:  "tablespaces are not replicated: a copy of the database puts all tables in the default one, and so does a region that lacks the one that a command names",
		mend:  "CREATE TABLESPACE with the same name on the server of every region",

		ofServer: true,
	},
	{
		name:  "transaction_ids",
		query: "SELECT '--transaction-id ' || next FROM pg_snapshot_xmax(pg_current_snapshot()) x, LATERAL (SELECT x::text::numeric) n (next) WHERE next > 1e7",
		text:  "no other region can lead until its server has reached this one's transaction id, which takes about two hours for each billion transaction ids unless it is given",
		mend:  "give that option to quorate init --start, or to quorate set-counter, on each new server; quorate join --start finds it by itself",

		ofServer: true,
	},
}

// Adoption names what will behave differently once Quorate is installed in the database of conn, a
// superuser's session, and in further ones. It returns nothing for a database that is part of a cluster.
// It reads the whole catalog, so it is not part of Check, which a sidecar repeats.
func Adoption(ctx context.Context, conn *pgx.Conn, further ...string) (problems []Problem, err error) {
	var adopted bool
	if err := conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_publication WHERE pubname = $1)", catalog.DefaultPublication).Scan(&adopted); err != nil || adopted {
		return nil, err
	}
	if problems, err = findChanges(ctx, conn, changes, true); err != nil {
		return nil, err
	}
	found, err := InFurther(ctx, conn, further, func(ctx context.Context, other *pgx.Conn) ([]Problem, error) {
		return findChanges(ctx, other, changes, false)
	})
	return append(problems, found...), err
}

func findChanges(ctx context.Context, conn *pgx.Conn, changes []change, withServer bool) (problems []Problem, err error) {
	for _, c := range changes {
		applies := withServer || !c.ofServer
		if applies && c.needs != "" {
			if err := conn.QueryRow(ctx, "SELECT to_regclass($1) IS NOT NULL", c.needs).Scan(&applies); err != nil {
				return nil, fmt.Errorf("check the database: %s: %w", c.name, err)
			}
		}
		if !applies {
			continue
		}
		var names []string
		if err := conn.QueryRow(ctx, "SELECT ARRAY("+c.query+" ORDER BY 1)").Scan(&names); err != nil {
			return nil, fmt.Errorf("check the database: %s: %w", c.name, err)
		}
		if len(names) > namedMax {
			names = append(names[:namedMax], fmt.Sprintf("and %d more", len(names)-namedMax))
		}
		if len(names) > 0 {
			problems = append(problems, Problem{Name: c.name, Text: c.text + ": " + strings.Join(names, ", "), Mend: c.mend, Fatal: c.fatal})
		}
	}
	return problems, nil
}
