package preflight

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/catalog"
)

// A mistake in a file has no effect until the server loads the file. That may be weeks later, and then in all regions.

const (
	// problemAfterRestart names the warning that the server will be unfit after its next restart or reload.
	problemAfterRestart = "after_restart"
	// problemFileError names the warning that the server cannot start with its files of settings.
	problemFileError = "configuration_error"
	// errorsMax is how many errors of the files are named.
	errorsMax = 3
)

// comingValues selects the errors in the files, and then the values that some settings will have. A valid value that needs
// a restart is an error in pg_file_settings too, but reading that view sets pending_restart for it.
// The view does not translate its errors.
var comingValues = fmt.Sprintf(`WITH files AS MATERIALIZED (SELECT lower(name COLLATE "C") AS name, lower(setting COLLATE "C") AS setting, seqno, sourcefile, sourceline, error FROM pg_file_settings)
	(SELECT true, concat_ws(':', sourcefile, sourceline), concat(name || ': ', error) FROM files f
		WHERE error IS NOT NULL AND error NOT LIKE '%%without restarting%%' AND NOT coalesce((SELECT s.pending_restart FROM pg_settings s WHERE lower(s.name COLLATE "C") = f.name), false)
		ORDER BY seqno LIMIT %d)
	UNION ALL SELECT false, w.name, coalesce((SELECT f.setting FROM files f WHERE f.name = w.name ORDER BY f.seqno DESC LIMIT 1), s.boot_val)
		FROM unnest($1::text[]) w (name) JOIN pg_settings s USING (name)`, errorsMax)

// checkFiles finds errors in the files of settings, and values there that will stop the region when they are in force.
func checkFiles(ctx context.Context, conn *pgx.Conn, settings map[string]serverSetting, add addProblem) error {
	wanted, names := map[string]string{}, []string{}
	for _, want := range requiredSettings {
		if have := settings[want.name]; !have.byArgs && have.value == want.value {
			wanted[want.name], names = want.value, append(names, want.name)
		}
	}
	var faulty, isError bool
	var name, text string
	rows, _ := conn.Query(ctx, comingValues, names) // ForEachRow returns the error.
	_, err := pgx.ForEachRow(rows, []any{&isError, &name, &text}, func() error {
		switch {
		case isError:
			faulty = true
			add(false, problemFileError, "the server cannot start again with its configuration: "+strings.TrimPrefix(name+": "+text, ": "), "SELECT pg_reload_conf(); -- after you have corrected the file")
		case !faulty && !means(text, wanted[name]): // after an error the view lacks the rest of a file
			event, fix := "reload", fmt.Sprintf("ALTER SYSTEM SET %s = %s", name, wanted[name])
			if settings[name].restart {
				event = "restart"
			}
			if !systemCanBeAltered(settings) {
				fix = fmt.Sprintf("set %s = %s in postgresql.conf", name, wanted[name])
			}
			if effects[name] != Endangers {
				event += ", and the region will then stop"
			}
			add(false, problemAfterRestart, fmt.Sprintf("%s will be %s after the server's next %s", name, text, event), fix)
		}
		return nil
	})
	return err
}

// means reports whether a value in a file is a required one, which has no unit.
func means(written, required string) bool {
	if required == "on" {
		return slices.Contains([]string{"on", "t", "tr", "tru", "true", "y", "ye", "yes", "1"}, written)
	}
	return written == required || strings.TrimRight(written, "abcdefghijklmnopqrstuvwxyz ") == required
}

// missingLibraries selects those that the next start would not find. A reload accepts any name. Libraries outside the server's
// own directory are left out.
const missingLibraries = `SELECT ARRAY(SELECT concat(f.sourcefile, ':', f.sourceline, ': shared_preload_libraries names ', library, ', which is not installed')
	FROM (SELECT * FROM pg_file_settings WHERE lower(name COLLATE "C") = 'shared_preload_libraries' ORDER BY seqno DESC LIMIT 1) f,
		string_to_table(f.setting, ',') item, replace(btrim(item, ' "'), '$libdir/', '') library, pg_config() directory
	WHERE directory.name = 'PKGLIBDIR' AND f.setting <> current_setting('shared_preload_libraries') AND current_setting('dynamic_library_path') = '$libdir'
		AND library ~ '^[^/]+$' AND NOT EXISTS (SELECT FROM pg_ls_dir(directory.setting, true, false) file WHERE file IN (library, library || '.so')))`

// missingCertificates selects the files of TLS that do not exist. A reload only logs that, but a start fails.
const missingCertificates = `ARRAY(SELECT concat('ssl is on, and ', name, ' names ', file, ', which does not exist')
	FROM unnest('{ssl_cert_file,ssl_key_file,ssl_ca_file}'::text[]) name, current_setting(name) file
	WHERE CASE WHEN current_setting('ssl')::bool AND file <> '' THEN (pg_stat_file(file, true)).size IS NULL END)`

// checkEdits finds errors in the rules of access, missing libraries and certificates, and edits that are not loaded.
func checkEdits(ctx context.Context, conn *pgx.Conn, add addProblem) error {
	var faults []string
	err := conn.QueryRow(ctx, `SELECT ARRAY(SELECT concat(coalesce(to_jsonb(r)->>'file_name', current_setting('hba_file')), ':', line_number, ': ', error)
		FROM pg_hba_file_rules r WHERE type IS NULL LIMIT $1)`, errorsMax).Scan(&faults) // a line that only cannot match has an error too, and is loaded
	if err == nil { // the server would go on without this file, and so without its synchronous standby
		_, err = conn.Exec(ctx, "SELECT pg_read_binary_file('postgresql.auto.conf', 0, 1, true)")
	}
	var edited, missing []string
	if err == nil {
		err = conn.QueryRow(ctx, missingLibraries+" || "+missingCertificates).Scan(&missing)
	}
	if err == nil {
		edited, err = catalog.UnloadedFiles(ctx, conn)
	}
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.Routine != "ProcessInterrupts" && !conn.IsClosed() { // a file cannot be read
		faults, err = append(faults, pg.Message), nil
	}
	for _, fault := range slices.Concat(faults, missing) {
		add(false, "server_files", "the region cannot start again with its server's files: "+fault, "SELECT pg_reload_conf(); -- after you have corrected the file")
	}
	if len(edited) > 0 {
		add(false, "unloaded_edits", "the server has not loaded the last edit of "+strings.Join(edited, ", ")+
			": a mistake there shows only at the next reload or restart, and until then a promotion ends this region's sessions", "SELECT pg_reload_conf(); -- in one follower first")
	}
	return err
}

// checkReadOnlyFiles finds a read-only default in the operator's files. In a follower it shows only after a promotion,
// which takes back no more than the sidecar's own line in postgresql.auto.conf.
func checkReadOnlyFiles(ctx context.Context, conn *pgx.Conn, add addProblem) error {
	var place, value string
	rows, _ := conn.Query(ctx, `SELECT concat(sourcefile, ':', sourceline), lower(setting COLLATE "C") FROM pg_file_settings
		WHERE lower(name COLLATE "C") = $1 AND sourcefile NOT LIKE '%/postgresql.auto.conf' ORDER BY seqno DESC LIMIT 1`, readOnlyDefault) // ForEachRow returns the error.
	_, err := pgx.ForEachRow(rows, []any{&place, &value}, func() error {
		if means(value, "on") {
			add(false, readOnlyDefault, fmt.Sprintf("%s is on in %s: clients cannot write, even where the region leads", readOnlyDefault, place),
				"SELECT pg_reload_conf(); -- after you have removed the line")
		}
		return nil
	})
	return err
}

// checkLowerLimits finds limits that the next start will lower. A reload accepts any value for them.
func checkLowerLimits(ctx context.Context, conn *pgx.Conn, add addProblem) error {
	var name, now, next string
	rows, _ := conn.Query(ctx, `SELECT name, current_setting(name), setting FROM pg_file_settings WHERE CASE WHEN error IS NOT NULL AND setting ~ '^[0-9]{1,9}$'
		AND name IN ('max_connections', 'max_wal_senders', 'max_replication_slots') THEN setting::int < current_setting(name)::int END`) // ForEachRow returns the error.
	_, err := pgx.ForEachRow(rows, []any{&name, &now, &next}, func() error {
		add(false, "lower_limit", fmt.Sprintf("%s falls from %s to %s at the server's next restart, which may be too few for the region", name, now, next),
			"restart the server of one follower first, and run quorate check there")
		return nil
	})
	return err
}
