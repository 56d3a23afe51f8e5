package snapshot

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
	"quorate/replication/sqltext"
	"quorate/snapshot/snapshotpb"
)

// A table that inherits has its parents' columns first if one command creates it, and
// pg_dump writes such a command. But if it became a child later, or a parent got a column
// later, they stand elsewhere. Their order counts for values of the table's row type and
// for statements that name no columns. The mode of pg_dump for pg_upgrade keeps it, so
// these tables come in archives of their own.

// keepOrder is the option for that mode.
const keepOrder = "--binary-upgrade"

// orderedMax is how many tables one such archive has: their names are arguments.
const orderedMax = 500

// tablesInOrder lists the tables for which pg_dump's usual command could change the order.
func (s *survey) tablesInOrder(ctx context.Context) error {
	rows, err := s.conn.Query(ctx, `
		SELECT n.nspname::text, c.relname::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
		 WHERE c.relkind IN ('r', 'f') AND c.relpersistence <> 't' AND NOT c.relispartition AND `+userSchema+`
		   AND NOT EXISTS (SELECT FROM pg_depend d WHERE d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.deptype = 'e')
		   AND EXISTS (SELECT FROM pg_inherits i WHERE i.inhrelid = c.oid)
		   AND ((SELECT count(*) FROM pg_inherits i WHERE i.inhrelid = c.oid) > 1 -- pg_dump does not sort them
		     OR (SELECT array_agg(a.attname ORDER BY p.place NULLS LAST, a.attnum) <> array_agg(a.attname ORDER BY a.attnum)
		           FROM pg_attribute a LEFT JOIN LATERAL (
		                SELECT min(x.attnum) AS place FROM pg_inherits i JOIN pg_attribute x ON x.attrelid = i.inhparent
		                 WHERE i.inhrelid = c.oid AND x.attname = a.attname AND x.attnum > 0 AND NOT x.attisdropped) p ON true
		          WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped))
		 ORDER BY c.oid`)
	if err == nil {
		s.ordered, err = pgx.CollectRows(rows, func(row pgx.CollectableRow) (*snapshotpb.Name, error) {
			var n snapshotpb.Name
			return &n, row.Scan(&n.Schema, &n.Name)
		})
	}
	if err == nil && len(s.ordered) > 0 {
		// These archives have inherited defaults in the command that creates the table;
		// in part 0 they come later, after what they depend on.
		rows, err = s.conn.Query(ctx, `
			SELECT DISTINCT d.refclassid, d.refobjid FROM pg_attrdef f JOIN pg_inherits i ON i.inhrelid = f.adrelid
			  JOIN pg_depend d ON d.classid = 'pg_attrdef'::regclass AND d.objid = f.oid AND d.refclassid = 'pg_class'::regclass
			  JOIN pg_class c ON c.oid = d.refobjid AND c.relkind = 'S' ORDER BY 2`)
		if err == nil {
			s.m.BeforeOrdered, err = collectEntries(rows)
		}
	}
	if err != nil {
		return fmt.Errorf("list tables that inherit: %w", err)
	}
	return nil
}

// dumpInOrder returns archives of these tables.
func (s *Server) dumpInOrder(ctx context.Context, img *image, tables []*snapshotpb.Name) (archives [][]byte, err error) {
	for some := range slices.Chunk(tables, orderedMax) {
		args := []string{keepOrder}
		for _, t := range some {
			args = append(args, "--table="+quoted(t))
		}
		dump, err := s.dump(ctx, img, args...)
		if err != nil {
			return nil, err
		}
		archive, err := dump.output()
		if err != nil {
			return nil, fmt.Errorf("pg_dump of tables that inherit: %w", err)
		}
		archives = append(archives, archive)
	}
	return archives, nil
}

// restoreRest restores the pre-data section of everything but the schemas. The tables
// whose columns must keep their order are created in between, at their places.
func (l *loader) restoreRest(ctx context.Context, a *archive) error {
	ordered, err := l.inOrder(ctx)
	if err != nil {
		return err
	}
	if len(ordered) == 0 {
		return a.restore(ctx, a.before)
	}
	conn, err := l.connect(ctx)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	list, err := os.ReadFile(a.before)
	if err != nil {
		return err
	}
	before, list := split(list, listsAny(l.m.BeforeOrdered))
	restore := func() error {
		if len(before) == 0 {
			return nil
		}
		some := filepath.Join(l.cfg.Dir, "some")
		if err := os.WriteFile(some, before, 0o600); err != nil {
			return err
		}
		before = before[:0]
		return a.restore(ctx, some)
	}
	for line := range bytes.Lines(list) {
		script, ok := ordered[tableOf(line)]
		if !ok {
			before = append(before, line...)
			continue
		}
		delete(ordered, tableOf(line))
		if err := restore(); err != nil {
			return err
		}
		for _, statement := range script {
			if err := l.execDespiteNotNull(ctx, conn, statement); err != nil {
				return fmt.Errorf("create a table that inherits: %w", err)
			}
		}
	}
	if len(ordered) > 0 {
		return fmt.Errorf("%w: pg_restore --list does not show %d of the tables that inherit", ErrPrograms, len(ordered))
	}
	return restore()
}

// inOrder returns the statements that create the tables of the archives, by what tableOf
// returns.
func (l *loader) inOrder(ctx context.Context) (map[string][]string, error) {
	scripts := map[string][]string{}
	for _, content := range l.m.Ordered {
		some, err := tableScripts(ctx, l.cfg, content)
		if err != nil {
			return nil, err
		}
		for table, script := range some {
			// A table that gets its parents afterwards was created with all its columns.
			if !slices.ContainsFunc(script, addsParent.MatchString) {
				return nil, fmt.Errorf("%w: pg_dump --binary-upgrade does not add the parents of table %s by ALTER TABLE", ErrPrograms, table)
			}
			if !slices.ContainsFunc(l.m.Excluded, func(e *snapshotpb.CatalogEntry) bool { return e.Catalog == pgClass && fmt.Sprint(e.Oid) == table }) {
				scripts[table] = script
			}
		}
	}
	return scripts, nil
}

var (
	createsTable = regexp.MustCompile(`^CREATE (?:UNLOGGED |FOREIGN )?TABLE `)
	addsParent   = regexp.MustCompile(`(?s)^ALTER .* INHERIT `)
	// harmless matches the statements of such a script that may run outside pg_upgrade.
	harmless = regexp.MustCompile(`^(?:SET|CREATE|ALTER|SELECT pg_catalog\.set_config|UPDATE pg_catalog\.pg_(?:attribute|constraint))\b`)
)

// tableScripts returns the statements that create each table of an archive of pg_dump --binary-upgrade,
// by what tableOf returns. It needs the programs, the connection string and the directory of cfg.
func tableScripts(ctx context.Context, cfg *LoadConfig, content []byte) (map[string][]string, error) {
	file, one := filepath.Join(cfg.Dir, "ordered.dump"), filepath.Join(cfg.Dir, "one")
	if err := os.WriteFile(file, content, 0o600); err != nil {
		return nil, err
	}
	list, err := readArchive(ctx, cfg, file, "--list")
	if err != nil {
		return nil, err
	}
	if err := checkList(list); err != nil {
		return nil, err
	}
	scripts := map[string][]string{}
	for line := range bytes.Lines(list) {
		table := tableOf(line)
		if table == "" {
			continue
		}
		if err := os.WriteFile(one, line, 0o600); err != nil {
			return nil, err
		}
		script, err := readArchive(ctx, cfg, file, "--use-list="+one, "--no-tablespaces", "--file=-")
		if err != nil {
			return nil, err
		}
		if scripts[table], err = creation(string(script)); err != nil {
			return nil, fmt.Errorf("%w: the script of pg_dump --binary-upgrade for table %s %w", ErrPrograms, table, err)
		}
	}
	if len(scripts) == 0 {
		return nil, fmt.Errorf("%w: pg_restore --list shows no table in an archive of tables", ErrPrograms)
	}
	return scripts, nil
}

// creation returns the statements of a table's script, without those that are only for pg_upgrade.
func creation(script string) ([]string, error) {
	all, unended := sqltext.SplitScript(script)
	if unended != "" {
		return nil, errors.New("ends within a statement")
	}
	all = slices.DeleteFunc(all, ofUpgrade)
	for _, statement := range all {
		if !harmless.MatchString(statement) {
			return nil, fmt.Errorf("has an unknown statement that begins with %.50q", statement)
		}
	}
	if !slices.ContainsFunc(all, createsTable.MatchString) {
		return nil, errors.New("creates no table")
	}
	return all, nil
}

// pgClass is the oid of the catalog of tables.
const pgClass = 1259

// tableOf returns the oid of a table's line in an archive's table of contents, and "" of any
// other line. The entries TABLE DATA and TABLE ATTACH name no catalog, which tells them from a
// table in a schema with the name DATA or ATTACH.
func tableOf(line []byte) string {
	m := listed.FindSubmatch(line)
	if m == nil || string(m[1]) != strconv.Itoa(pgClass) || !bytes.HasPrefix(m[3], []byte("TABLE ")) && !bytes.HasPrefix(m[3], []byte("FOREIGN TABLE ")) {
		return ""
	}
	return string(m[2])
}

// ofUpgrade reports whether a statement gives a table the oid, the files or the age that
// it has at the source, which only pg_upgrade may do.
func ofUpgrade(statement string) bool {
	return strings.HasPrefix(statement, "SELECT pg_catalog.binary_upgrade_") || strings.HasPrefix(statement, "UPDATE pg_catalog.pg_class")
}
