package catalog

import (
	"context"
	"errors"
	"regexp"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/sqltext"
)

// Tablespaces and the privileges on them belong to one server. Where a command names one that cannot
// be used here, replay puts the relation in the database's default tablespace, as a copy of the database does.

// tablespacesMax is how many such tablespaces one command may name.
const tablespacesMax = 16

var (
	mentionsTablespace = regexp.MustCompile(`(?i)tablespace`)
	unusableTablespace = regexp.MustCompile(`(?s)^(?:tablespace "(.*)" does not exist|permission denied for tablespace (.*))$`) // quorate.replay sets lc_messages
)

// inUsableTablespaces calls replay, and again after it has taken from d each tablespace that the server refuses.
// The server's refusal tells which words are a tablespace: a column may have that name too.
func (d *DDL) inUsableTablespaces(ctx context.Context, db Executor, replay func() error) error {
	if d.Settings["default_tablespace"] == "" && !mentionsTablespace.MatchString(d.Statement) {
		return replay()
	}
	var usual string
	err := db.QueryRow(ctx, `SELECT t.spcname::text FROM pg_catalog.pg_database d JOIN pg_catalog.pg_tablespace t ON t.oid = d.dattablespace
		WHERE d.datname = pg_catalog.current_database()`).Scan(&usual)
	if err != nil {
		return err
	}
	if _, err := db.Exec(ctx, "SAVEPOINT tablespaces"); err != nil {
		return err
	}
	for attempt := 0; d.Statement != ""; attempt++ {
		err := replay()
		if err == nil {
			break
		}
		if refusesDefault(err) && d.Settings["default_tablespace"] != "" {
			d.Settings["default_tablespace"] = ""
		} else if name := refusedTablespace(err); name == "" || attempt >= tablespacesMax || !d.leaveTablespace(name, usual) {
			return err
		}
		if _, err := db.Exec(ctx, "ROLLBACK TO tablespaces"); err != nil {
			return err
		}
	}
	_, err = db.Exec(ctx, "RELEASE tablespaces")
	return err
}

// refusesDefault reports whether an error says that the relation cannot lie in that tablespace at all. Then the leader
// has not used default_tablespace: its partition has inherited a tablespace that the parent lacks here.
func refusesDefault(err error) bool {
	refusal, ok := errors.AsType[*pgconn.PgError](err)
	return ok && (refusal.Message == "only shared relations can be placed in pg_global tablespace" ||
		refusal.Message == "cannot specify default tablespace for partitioned relations")
}

// refusedTablespace returns the tablespace that an error is about; empty if it is about none.
func refusedTablespace(err error) string {
	if refusal, ok := errors.AsType[*pgconn.PgError](err); ok {
		if m := unusableTablespace.FindStringSubmatch(refusal.Message); m != nil {
			return m[1] + m[2]
		}
	}
	return ""
}

// leaveTablespace changes the command so that it uses the tablespace usual instead of name, and reports whether
// it has named that. The statement becomes empty if it would move relations out of name.
func (d *DDL) leaveTablespace(name, usual string) (changed bool) {
	if d.Settings["default_tablespace"] == name {
		d.Settings["default_tablespace"], changed = "", true
	}
	var named bool
	d.Statement, named = sqltext.WithoutTablespace(d.Statement, name, pgx.Identifier{usual}.Sanitize(), d.Settings["standard_conforming_strings"] == "off")
	return changed || named
}
