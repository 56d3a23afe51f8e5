package catalog

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// All databases of a server share the catalogs of roles and databases, and each writes them in its own encoding. So
// CREATE ROLE jürgen in a LATIN1 database stores a name that is not valid in the replicated ones, which are in UTF8.
// No state of the roles can be sent while the server has such a text.

// IsUnreadable reports whether an error says that a text is not valid in the database's encoding.
func IsUnreadable(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && pg.Code == "22021"
}

// sharedText names one text in a shared catalog: a name, a comment, a label or a setting.
type sharedText struct {
	kind    string
	id, sub uint32
	setting string // its name, or the provider of a label
}

// SharedTexts are the texts of the shared catalogs at one time.
type SharedTexts map[sharedText]string

// listSharedTexts returns bytes, which the server does not check. It must cover each shared catalog that globals.Query reads texts from.
// A database in another encoding is never replicated, so its own comment and settings may be in that encoding.
const listSharedTexts = `WITH local AS (SELECT oid FROM pg_database WHERE encoding <> pg_char_to_encoding('UTF8'))
	SELECT 'role', oid, 0::oid, namesend(rolname) FROM pg_authid
	UNION ALL SELECT 'database', oid, 0, namesend(datname) FROM pg_database
	UNION ALL SELECT 'parameter', oid, 0, textsend(parname) FROM pg_parameter_acl
	UNION ALL SELECT 'comment', objoid, classoid, textsend(description) FROM pg_shdescription
		WHERE classoid = 'pg_authid'::regclass OR classoid = 'pg_database'::regclass AND objoid NOT IN (TABLE local)
	UNION ALL SELECT 'label', objoid, classoid, textsend(provider || '=' || label) FROM pg_shseclabel
		WHERE classoid = 'pg_authid'::regclass OR classoid = 'pg_database'::regclass AND objoid NOT IN (TABLE local)
	UNION ALL SELECT 'setting', setrole, setdatabase, textsend(v) FROM pg_db_role_setting, unnest(setconfig) v WHERE setrole <> 0 OR setdatabase NOT IN (TABLE local)`

// SharedTexts reads them as they are without the commits that wait.
func (c *Committed) SharedTexts(ctx context.Context) (SharedTexts, error) {
	return readSharedTexts(ctx, c.Exporter)
}

func readSharedTexts(ctx context.Context, conn *pgx.Conn) (SharedTexts, error) {
	texts := SharedTexts{}
	var at sharedText
	var text []byte
	rows, _ := conn.Query(ctx, listSharedTexts)
	_, err := pgx.ForEachRow(rows, []any{&at.kind, &at.id, &at.sub, &text}, func() error {
		if at.setting = ""; at.kind == "setting" || at.kind == "label" {
			at.setting, _, _ = strings.Cut(string(text), "=")
		}
		texts[at] = string(text)
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("read the names and settings of roles and databases: %w", err)
	}
	return texts, nil
}

// Unreadable describes the texts of the shared catalogs that are not UTF-8. The sidecar does not connect to a server that has
// any, so UndoUnreadable meets only those that were written since.
func Unreadable(ctx context.Context, conn *pgx.Conn) (found []string, err error) {
	texts, err := readSharedTexts(ctx, conn)
	for at, text := range texts {
		if !utf8.ValidString(text) {
			found = append(found, at.describe(text))
		}
	}
	slices.Sort(found)
	return found, err
}

func (at sharedText) describe(text string) string {
	if at.kind == "setting" {
		text = at.setting // Its value may be a secret.
	}
	return fmt.Sprintf("%s %q", at.kind, text)
}

// EndInOtherEncodings terminates those sessions with these waiting commits whose databases are not in UTF8.
func (c *Committed) EndInOtherEncodings(ctx context.Context, waiting []uint64) error {
	var foreign []uint64
	err := c.Exporter.QueryRow(ctx, `SELECT ARRAY(SELECT w.xid FROM (`+waitingCommits+`) w, pg_stat_get_activity(w.pid) a JOIN pg_database d ON d.oid = a.datid
		WHERE d.encoding <> pg_char_to_encoding('UTF8'))`).Scan(&foreign)
	if err != nil {
		return fmt.Errorf("look for commits in databases of other encodings: %w", err)
	}
	if foreign = slices.DeleteFunc(foreign, func(xid uint64) bool { return !slices.Contains(waiting, xid) }); len(foreign) == 0 {
		return nil
	}
	return c.End(ctx, foreign)
}

// UndoUnreadable sets each text that is not UTF-8 back to what it was before, and describes what it has found. A new role is
// dropped. A new database, and a role that owns objects, get a name that begins with quorate_unreadable.
func (c *Committed) UndoUnreadable(ctx context.Context, before SharedTexts) (found []string, err error) {
	now, err := c.SharedTexts(ctx)
	if err != nil {
		return nil, err
	}
	for at, text := range now {
		if utf8.ValidString(text) {
			continue
		}
		var old *string
		was, existed := before[at]
		if existed && utf8.ValidString(was) {
			old = &was
		}
		found = append(found, at.describe(text))
		if err := at.restore(ctx, c.Exporter, []byte(text), old, existed); err != nil {
			return found, fmt.Errorf("undo %s, which is not UTF-8: %w", found[len(found)-1], err)
		}
	}
	return found, nil
}

// restore writes to the catalogs, because no command can name such an object. old is nil if the text is new, or if its commit
// has not waited. A role that may have existed under another name is never dropped.
func (at sharedText) restore(ctx context.Context, conn *pgx.Conn, text []byte, old *string, existed bool) (err error) {
	standIn := fmt.Sprint("quorate_unreadable_", at.id)
	return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		run := func(sql string, args ...any) {
			if err == nil {
				_, err = tx.Exec(ctx, sql, args...)
			}
		}
		run("SET LOCAL lock_timeout = '1s'")
		switch at.kind {
		case "database":
			run("UPDATE pg_database SET datname = coalesce($2::text, $3) WHERE oid = $1", at.id, old, standIn)
		case "role":
			run("UPDATE pg_authid SET rolname = coalesce($2::text, $3), rolcanlogin = rolcanlogin AND $2 IS NOT NULL WHERE oid = $1", at.id, old, standIn)
			if !existed {
				run("DO $$ BEGIN DROP ROLE " + standIn + "; EXCEPTION WHEN dependent_objects_still_exist THEN END $$")
			}
		case "parameter": // It has a row only while somebody has a privilege on it.
			run("DELETE FROM pg_shdepend WHERE classid = 'pg_parameter_acl'::regclass AND objid = $1", at.id)
			run("DELETE FROM pg_parameter_acl WHERE oid = $1", at.id)
		case "comment":
			run("DELETE FROM pg_shdescription WHERE objoid = $1 AND classoid = $2 AND $3::text IS NULL", at.id, at.sub, old)
			run("UPDATE pg_shdescription SET description = $3 WHERE objoid = $1 AND classoid = $2", at.id, at.sub, old)
		case "label":
			const label = " WHERE objoid = $1 AND classoid = $2 AND provider = $3"
			run("DELETE FROM pg_shseclabel"+label+" AND $4::text IS NULL", at.id, at.sub, at.setting, old)
			run("UPDATE pg_shseclabel SET label = substr($4, length(provider) + 2)"+label, at.id, at.sub, at.setting, old)
		case "setting":
			run(`UPDATE pg_db_role_setting SET setconfig = array_remove(ARRAY(SELECT CASE textsend(v) WHEN $3 THEN $4 ELSE v END FROM unnest(setconfig) v), NULL)
				WHERE setrole = $1 AND setdatabase = $2`, at.id, at.sub, text, old)
			run("DELETE FROM pg_db_role_setting WHERE setrole = $1 AND setdatabase = $2 AND setconfig = '{}'", at.id, at.sub)
		}
		return err
	})
}
