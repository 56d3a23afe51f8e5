package snapshot

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/sqltext"
	"quorate/snapshot/snapshotpb"
)

// inEveryDatabase reports whether a new database has the extension already. To ask the server about one makes it read the
// files of all.
func inEveryDatabase(e *snapshotpb.Extension) bool { return e.Name == "plpgsql" }

// checkExtension refuses an image with an extension that this server lacks.
func (l *loader) checkExtension(ctx context.Context, conn *pgx.Conn, e *snapshotpb.Extension) error {
	if inEveryDatabase(e) {
		return nil
	}
	var any, version bool
	if err := conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_available_extensions WHERE name = $1), EXISTS (SELECT FROM pg_available_extension_versions WHERE name = $1 AND version = $2)`,
		e.Name, e.Version).Scan(&any, &version); err != nil {
		return fmt.Errorf("look for extension %q: %w", e.Name, err)
	}
	if !any {
		return fmt.Errorf("extension %q is not available on this server: install its package", e.Name)
	}
	if !version {
		l.notes = append(l.notes, fmt.Sprintf("extension %q has version %s at the source, which this server lacks: installed the default version instead", e.Name, e.Version))
		e.Version = ""
	}
	return nil
}

// makeExtensions creates the extensions before pg_restore does, because that would
// install the newest version of each. A later ALTER EXTENSION … UPDATE from the log
// needs the version and the owner that the extension has at the source. The schemas
// exist already.
//
// It needs a session that began when the database had its settings: the scripts of some
// extensions, such as postgis_topology, go on with the default search_path.
func (l *loader) makeExtensions(ctx context.Context) error {
	missing := slices.DeleteFunc(slices.Clone(l.m.Extensions), inEveryDatabase)
	if len(missing) == 0 {
		return nil
	}
	conn, err := l.connect(ctx)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	extensions, err := requiredFirst(ctx, conn, missing)
	if err != nil {
		return err
	}
	for _, e := range extensions {
		if e.Schema == "" {
			continue // an old source does not name schemas
		}
		sql := "CREATE EXTENSION IF NOT EXISTS " + pgx.Identifier{e.Name}.Sanitize()
		var exists bool
		if err := conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_namespace WHERE nspname = $1)", e.Schema).Scan(&exists); err != nil {
			return fmt.Errorf("look for schema %q: %w", e.Schema, err)
		}
		if exists { // otherwise the extension creates it
			sql += " SCHEMA " + pgx.Identifier{e.Schema}.Sanitize()
		}
		if e.Version != "" {
			sql += " VERSION " + pgx.Identifier{e.Version}.Sanitize()
		}
		sql += " CASCADE"
		if e.Name == "pg_cron" {
			sql = inDatabaseOfCron(l.cfg.Name, sql)
		}
		if _, err := conn.PgConn().Exec(ctx, sql).ReadAll(); err != nil {
			return fmt.Errorf("create extension %q: %w", e.Name, err)
		}
		if err := giveExtension(ctx, conn, e); err != nil {
			return err
		}
	}
	return nil
}

// inDatabaseOfCron returns a statement so that it finds the name of this database in
// cron.database_name, if that names the database that this one will replace. The script of
// pg_cron refuses any other database, and the setting cannot be changed in a session. The
// result is to be sent as one message, which is one transaction.
func inDatabaseOfCron(later, statement string) string {
	return `ALTER FUNCTION pg_catalog.current_setting(text) RENAME TO quorate_setting;
		CREATE FUNCTION pg_catalog.current_setting(name text) RETURNS text LANGUAGE sql STABLE AS $$
			SELECT CASE WHEN name = 'cron.database_name' AND pg_catalog.quorate_setting(name) = ` + string(sqltext.AppendValue(nil, []byte(later))) + `
				THEN pg_catalog.current_database() ELSE pg_catalog.quorate_setting(name) END $$;
		` + statement + `;
		DROP FUNCTION pg_catalog.current_setting(text);
		ALTER FUNCTION pg_catalog.quorate_setting(text) RENAME TO current_setting`
}

// giveExtension sets the owner, for which there is no statement.
func giveExtension(ctx context.Context, conn *pgx.Conn, e *snapshotpb.Extension) error {
	return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		for _, sql := range []string{
			`UPDATE pg_extension SET extowner = r.oid FROM pg_roles r WHERE extname = $1 AND r.rolname = $2`,
			`DELETE FROM pg_shdepend USING pg_extension e, pg_database d WHERE e.extname = $1 AND $2 <> '' AND d.datname = current_database()
				AND dbid = d.oid AND classid = 'pg_extension'::regclass AND objid = e.oid AND deptype = 'o'`,
			// Ownership by the bootstrap superuser is not recorded.
			`INSERT INTO pg_shdepend (dbid, classid, objid, objsubid, refclassid, refobjid, deptype)
				SELECT d.oid, 'pg_extension'::regclass, e.oid, 0, 'pg_authid'::regclass, e.extowner, 'o' FROM pg_extension e, pg_database d
				WHERE e.extname = $1 AND $2 <> '' AND d.datname = current_database() AND e.extowner <> 10`,
		} {
			if _, err := tx.Exec(ctx, sql, e.Name, e.Owner); err != nil {
				return fmt.Errorf("change the owner of extension %q to %q: %w", e.Name, e.Owner, err)
			}
		}
		return nil
	})
}

// emptyExtensionTables deletes the rows that CREATE EXTENSION has inserted into the
// extension's tables, because the image contains those tables as they are at the
// source.
func (l *loader) emptyExtensionTables(ctx context.Context, conn *pgx.Conn) error {
	for _, t := range l.m.Tables {
		if !t.OfExtension {
			continue
		}
		var filled bool // a materialized view without rows cannot be read
		err := conn.QueryRow(ctx, "SELECT pg_relation_size($1::text::regclass) > 0", quoted(t.Name)).Scan(&filled)
		if err == nil && filled {
			_, err = conn.Exec(ctx, "DELETE FROM ONLY "+quoted(t.Name))
		}
		if err != nil {
			return fmt.Errorf("empty table %s of an extension: %w", quoted(t.Name), err)
		}
	}
	return nil
}
