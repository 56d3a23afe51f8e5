package preflight

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/ownname"
	"quorate/replication/pgversion"
)

// ServerInfo is what Check found out about the server.
type ServerInfo struct {
	Version          int // server_version_num
	SystemIdentifier string
	Timeline         uint32
	Database         string
	Encoding         string
	Further          []string // the other databases that are replicated, or that a new cluster would replicate
}

// Problem is something about the server that prevents or impairs replication.
type Problem struct {
	Name  string // name of the check, stable: version, wal_level, …
	Text  string // what is wrong
	Mend  string // what to do about it
	Fatal bool   // false: a warning
}

func (p Problem) String() string { return p.Text + ": " + p.Mend }

// CheckOptions adjust Check.
type CheckOptions struct {
	ReplicationSlot string          // ours, not counted as one still needed; empty: the existing one
	Standby         string          // the name under which the sidecar confirms commits; empty: the default
	Guarded         bool            // the caller uses catalog.GuardNeighbours: the other databases are not checked
	ServerOnly      bool            // leave out the warnings about tables, which take the longest to find
	Scratch         catalog.Scratch // other databases that may hold tables
	InService       bool            // the server is a region's already: see Problem.InService
	Adopts          bool            // a cluster that is created with this server replicates its other databases too
}

// Check checks the server and database of conn for everything that Quorate relies on.
// It changes nothing.
func Check(ctx context.Context, conn *pgx.Conn, o CheckOptions) (ServerInfo, []Problem, error) {
	var info ServerInfo
	var problems []Problem
	add := func(fatal bool, name, text, mend string) {
		p := Problem{Name: name, Text: text, Mend: mend, Fatal: fatal}
		if o.InService {
			p = p.InService()
		}
		problems = append(problems, p)
	}
	fail := func(what string, err error) (ServerInfo, []Problem, error) {
		return info, problems, fmt.Errorf("check the server: %s: %w", what, err)
	}

	var version string
	if err := conn.QueryRow(ctx, "SELECT current_setting('server_version_num'), current_database(), current_setting('server_encoding'), "+furtherBySlots).
		Scan(&version, &info.Database, &info.Encoding, &info.Further); err != nil {
		return fail("version", err)
	}
	info.Version, _ = strconv.Atoi(version)
	if problem, ok := checkVersion(info.Version); !ok {
		// The other queries may not work on an unknown version.
		return info, []Problem{problem}, nil
	}
	problems = append(problems, untestedVersion(info.Version)...)
	if text, mended := pgversion.Fault(info.Version); text != "" {
		add(false, "minor_release", text, "upgrade to PostgreSQL "+mended+" or newer of the same major version")
	}
	if info.Encoding != "UTF8" {
		add(true, "encoding", fmt.Sprintf("database %s has encoding %s", info.Database, info.Encoding), convertToUTF8)
	}

	var superuser bool
	if err := conn.QueryRow(ctx, "SELECT rolsuper FROM pg_roles WHERE rolname = current_user").Scan(&superuser); err != nil {
		return fail("privileges", err)
	}
	if !superuser {
		add(true, "privileges", "the sidecar's role is not a superuser (event triggers and replication origins need it)",
			"connect as a superuser, or ALTER ROLE … SUPERUSER, or let the role take one on (postgres.superuser, docs/guides/security.md)")
		return info, problems, nil
	}
	var role string
	if err := conn.QueryRow(ctx, "SELECT current_user").Scan(&role); err != nil {
		return fail("privileges", err)
	}
	lacking, err := CheckLogin(ctx, conn, role)
	if err != nil {
		return fail("privileges", err)
	}
	problems = append(problems, lacking...)
	if err := conn.QueryRow(ctx, "SELECT system_identifier::text, (SELECT timeline_id FROM pg_control_checkpoint()) FROM pg_control_system()").
		Scan(&info.SystemIdentifier, &info.Timeline); err != nil {
		return fail("control data", err)
	}
	var recovering bool
	if err := conn.QueryRow(ctx, "SELECT pg_is_in_recovery()").Scan(&recovering); err != nil {
		return fail("recovery", err)
	}
	if recovering {
		add(true, "recovery", "the server is a physical standby", "use its primary, or promote it")
	}

	unreadable, err := catalog.Unreadable(ctx, conn)
	if err != nil {
		return fail(problemUnreadable, err)
	}
	if len(unreadable) > 0 {
		add(true, problemUnreadable, "these texts of roles or databases are not UTF-8, so they cannot be replicated: "+strings.Join(unreadable[:min(len(unreadable), 10)], ", "),
			"connect to the database of another encoding that has stored them, with PGOPTIONS='-c default_transaction_read_only=off -c synchronous_commit=local', "+
				"and change them to ASCII; then you can change them back in a database in UTF8")
	}

	settings, err := readSettings(ctx, conn)
	if err != nil {
		return fail("settings", err)
	}
	standby := cmp.Or(o.Standby, catalog.ApplicationName)
	checkSettings(settings, standby, add)
	if err := checkFiles(ctx, conn, settings, add); err != nil {
		return fail("settings for the next start", err)
	}

	var senders, slots, origins, connections, reserved int
	var serves bool // as a region
	err = conn.QueryRow(ctx, `SELECT
		current_setting('max_wal_senders')::int - (SELECT count(*) FROM pg_stat_replication WHERE NOT `+ownname.Session+`),
		current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_replication_slots WHERE slot_name !~ $2),
		coalesce(current_setting('max_active_replication_origins', true), current_setting('max_replication_slots'))::int
			- (SELECT count(*) FROM pg_replication_origin_status s JOIN pg_replication_origin o ON o.roident = s.local_id WHERE o.roname !~ $3),
		current_setting('max_connections')::int,
		current_setting('superuser_reserved_connections')::int,
		EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1 OR $1 = '' AND slot_name ~ $2 AND database = current_database())`, o.ReplicationSlot, ownname.Slot, ownname.Origin).
		Scan(&senders, &slots, &origins, &connections, &reserved, &serves)
	if err != nil {
		return fail("free resources", err)
	}
	if senders < 2 {
		add(true, "max_wal_senders", fmt.Sprintf("free walsenders: %d, needed: 2", max(senders, 0)),
			raise(settings, "max_wal_senders", 2-senders))
	}
	if slots < 2 {
		add(true, "max_replication_slots", fmt.Sprintf("free replication slots: %d, needed: 2 (one for good, one while seeding)", slots),
			raise(settings, "max_replication_slots", 2-slots)+", or drop unused slots")
	}
	if origins < 1 {
		add(true, "replication_origins", "no replication origin is free", raise(settings, originsSetting(settings), 1-origins))
	}
	if connections < sessionsMax {
		add(false, "max_connections", fmt.Sprintf("max_connections is %d: the sidecar alone needs up to %d", connections, sessionsMax),
			mend(settings, "max_connections", "100"))
	}
	if reserved < 3 {
		add(false, "superuser_reserved_connections", fmt.Sprintf("superuser_reserved_connections is %d: clients can keep the sidecar from connecting", reserved),
			mend(settings, "superuser_reserved_connections", "3"))
	}

	if o.Adopts && !serves {
		if info.Further, err = Adoptable(ctx, conn, o.Scratch); err != nil {
			return fail("further databases", err)
		}
	}
	databases := append([]string{info.Database}, info.Further...)
	if err := checkWaiting(ctx, conn, databases, add); err != nil {
		return fail(ProblemNotWaiting, err)
	}
	if err := checkReadOnly(ctx, conn, databases, add); err != nil {
		return fail(readOnlyDefault, err)
	}
	if err := checkEventTriggers(ctx, conn, settings, databases, add); err != nil {
		return fail("event triggers", err)
	}
	if err := checkSlot(ctx, conn, o.ReplicationSlot, add); err != nil {
		return fail("replication slot", err)
	}
	if !o.ServerOnly {
		if err := checkEdits(ctx, conn, add); err != nil {
			return fail("edits of the configuration", err)
		}
		if err := checkReadOnlyFiles(ctx, conn, add); err != nil {
			return fail("read-only default of the server", err)
		}
		if err := checkLowerLimits(ctx, conn, add); err != nil {
			return fail("limits for the next start", err)
		}
		if err := checkTables(ctx, conn, add); err != nil {
			return fail("tables", err)
		}
		found, err := checkFurther(ctx, conn, info.Further, serves)
		if problems = append(problems, found...); err != nil {
			return fail("further databases", err)
		}
	}
	if !o.Guarded {
		if err := checkNeighbours(ctx, conn, info, o.Scratch, add); err != nil {
			return fail("other databases", err)
		}
	}
	if err := checkUsers(ctx, conn, standby, databases, add); err != nil {
		return fail("other users of the server", err)
	}
	return info, problems, nil
}

func checkVersion(num int) (Problem, bool) {
	switch major := num / 10000; {
	case major < pgversion.Oldest:
		return Problem{Name: "version", Text: fmt.Sprintf("PostgreSQL %d is too old", major),
			Mend: fmt.Sprintf("upgrade to PostgreSQL %d to %d", pgversion.Oldest, pgversion.Newest), Fatal: true}, false
	case major > pgversion.Newest:
		return Problem{Name: "version", Text: fmt.Sprintf("PostgreSQL %d is newer than this version of Quorate supports", major),
			Mend: fmt.Sprintf("use PostgreSQL %d to %d, or a newer Quorate", pgversion.Oldest, pgversion.Newest), Fatal: true}, false
	}
	return Problem{}, true
}

// untestedVersion warns of a major version that is accepted without tests. Probes try old assumptions, and cannot find new syntax.
func untestedVersion(num int) []Problem {
	if num/10000 <= pgversion.NewestTested {
		return nil
	}
	return []Problem{{Name: "untested_version", Text: fmt.Sprintf("this version of Quorate was not tested with PostgreSQL %d, and may replicate its new features wrongly", num/10000),
		Mend: fmt.Sprintf("use PostgreSQL %d to %d in production, or a newer Quorate", pgversion.Oldest, pgversion.NewestTested)}}
}

type addProblem func(fatal bool, name, text, mend string)

// checkSlot checks the first database's replication slot, and those of the further databases.
func checkSlot(ctx context.Context, conn *pgx.Conn, slot string, add addProblem) error {
	rows, err := conn.Query(ctx, `SELECT slot_name, coalesce(wal_status, ''), (database = current_database()) = (slot_name = $1), coalesce(plugin, '')
		FROM pg_replication_slots WHERE slot_name = $1 OR starts_with(slot_name, $1 || '_d')`, slot)
	if err != nil {
		return err
	}
	for rows.Next() {
		var name, status, plugin string
		var here *bool
		if err := rows.Scan(&name, &status, &here, &plugin); err != nil {
			return err
		}
		if here == nil || !*here || plugin != "pgoutput" {
			add(true, "replication_slot", fmt.Sprintf("replication slot %s belongs to another database or plugin", name), fmt.Sprintf("SELECT pg_drop_replication_slot('%s')", name))
		}
		if status == "lost" {
			add(true, "replication_slot", fmt.Sprintf("replication slot %s was invalidated", name), "the region must be re-seeded")
		}
	}
	return rows.Err()
}

// checkTables finds tables of conn's database that are not replicated as their owners expect.
func checkTables(ctx context.Context, conn *pgx.Conn, add addProblem) error {
	if err := checkVirtualColumns(ctx, conn, add); err != nil {
		return fmt.Errorf("virtual generated columns: %w", err)
	}
	if err := checkColumnTypes(ctx, conn, add); err != nil {
		return fmt.Errorf("types of columns: %w", err)
	}
	return nil
}

// checkVirtualColumns finds tables that PostgreSQL refuses to change once they are
// published: without a primary key of ordinary columns they get REPLICA IDENTITY FULL,
// which it does not accept beside virtual generated columns.
func checkVirtualColumns(ctx context.Context, conn *pgx.Conn, add addProblem) error {
	rows, err := conn.Query(ctx, `SELECT format('%I.%I', n.nspname, c.relname) FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
		WHERE c.relkind IN ('r', 'p') AND c.relpersistence = 'p' AND EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attgenerated = 'v')
			AND (c.relreplident = 'f' OR c.relreplident = 'd' AND NOT EXISTS (SELECT FROM pg_index i WHERE i.indrelid = c.oid AND i.indisprimary AND i.indimmediate
				AND NOT EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum = ANY (i.indkey) AND a.attgenerated <> '')))
		ORDER BY 1 LIMIT $1`, hazardsMax)
	if err != nil {
		return err
	}
	tables, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil || len(tables) == 0 {
		return err
	}
	add(false, "virtual_columns", "PostgreSQL refuses UPDATE and DELETE of tables that have a virtual generated column and no primary key: "+strings.Join(tables, ", "),
		"ALTER TABLE … ADD PRIMARY KEY, or make the column STORED")
	return nil
}

// checkUsers looks for who else could confirm commits of this server, or write to the databases.
func checkUsers(ctx context.Context, conn *pgx.Conn, standby string, databases []string, add addProblem) error {
	rows, err := conn.Query(ctx, `SELECT rolname FROM pg_roles WHERE (rolreplication OR rolsuper) AND rolcanlogin AND rolname NOT IN (current_user, session_user) ORDER BY 1`)
	if err != nil {
		return err
	}
	roles, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return err
	}
	if len(roles) > 0 {
		add(false, "replication_roles", fmt.Sprintf("other roles than the sidecar's may replicate, and could confirm commits in its name: %s", strings.Join(roles, ", ")),
			"SELECT * FROM pg_hba_file_rules, then reject their replication connections in pg_hba.conf, or ALTER ROLE … NOREPLICATION NOSUPERUSER")
	}

	rows, _ = conn.Query(ctx, `SELECT s.subname, d.datname FROM pg_subscription s JOIN pg_database d ON d.oid = s.subdbid WHERE d.datname = ANY ($1) ORDER BY 2, 1`, databases)
	var name, database string
	_, err = pgx.ForEachRow(rows, []any{&name, &database}, func() error {
		target, drop := "this database", "DROP SUBSCRIPTION "+pgx.Identifier{name}.Sanitize()
		if database != databases[0] {
			target, drop = "database "+database, psql(database, drop)
		}
		add(true, "subscriptions", fmt.Sprintf("subscription %s writes to %s without going through the log", name, target), drop)
		return nil
	})
	if err != nil {
		return err
	}

	_, err = catalog.IsSynchronous(ctx, conn, standby)
	if foreign, ok := errors.AsType[*catalog.ForeignStandbysError](err); ok {
		add(true, "synchronous_standby_names", foreign.Error(), "ALTER SYSTEM RESET synchronous_standby_names, then SELECT pg_reload_conf()")
		return nil
	}
	return err
}

// checkNeighbours looks for tables in the databases that are not replicated.
func checkNeighbours(ctx context.Context, conn *pgx.Conn, info ServerInfo, scratch catalog.Scratch, add addProblem) error {
	found, err := catalog.Neighbours(ctx, conn, info.Database, scratch)
	found = slices.DeleteFunc(found, func(n catalog.Neighbour) bool { return slices.Contains(info.Further, n.Name) })
	for _, p := range NeighbourProblems(found, info.Database) {
		add(p.Fatal, p.Name, p.Text, p.Mend)
	}
	return err
}

// convertToUTF8 says how a database gets that encoding. PostgreSQL cannot change the one that it has.
const convertToUTF8 = "dump it with pg_dump --encoding=UTF8, restore that into a database that you create with TEMPLATE template0 ENCODING 'UTF8', and drop the old one when the copy is complete (docs/guides/databases.md#other-encodings)"

const problemUnreadable = "shared_encoding"
