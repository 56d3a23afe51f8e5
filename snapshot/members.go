package snapshot

import (
	"bytes"
	"context"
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

// pg_dump leaves out the members of an extension, because CREATE EXTENSION makes them. But a table can
// become a member later, as each queue of pgmq does, and no catalog says which ones have. So an image has
// the definitions of all members, in the mode of pg_dump for pg_upgrade. A load takes from there the tables,
// views and sequences that are missing after CREATE EXTENSION, with all that depends on them.

// members lists the tables, views and sequences that are members of an extension.
func (s *survey) members(ctx context.Context) error {
	rows, _ := s.conn.Query(ctx, `SELECT n.nspname::text, c.relname::text, c.oid, e.extname::text
		  FROM pg_depend d JOIN pg_extension e ON e.oid = d.refobjid JOIN pg_class c ON c.oid = d.objid JOIN pg_namespace n ON n.oid = c.relnamespace
		 WHERE d.classid = 'pg_class'::regclass AND d.refclassid = 'pg_extension'::regclass AND d.deptype = 'e' AND c.relkind IN ('r', 'p', 'f', 'v', 'm', 'S') AND `+userSchema+` ORDER BY c.oid`)
	var name snapshotpb.Name
	var oid uint32
	var extension string
	_, err := pgx.ForEachRow(rows, []any{&name.Schema, &name.Name, &oid, &extension}, func() error {
		s.m.Members = append(s.m.Members, &snapshotpb.Member{Name: &snapshotpb.Name{Schema: name.Schema, Name: name.Name}, Oid: oid})
		if !slices.Contains(s.extensions, extension) {
			s.extensions = append(s.extensions, extension)
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("list the tables of extensions: %w", err)
	}
	return nil
}

// dumpMembers returns an archive of the members of these extensions.
func (s *Server) dumpMembers(ctx context.Context, img *image, extensions []string) ([]byte, error) {
	if len(extensions) == 0 {
		return nil, nil
	}
	// To name one table keeps all out that are no members.
	args := []string{keepOrder, "--table=" + quoted(img.manifest.Members[0].Name)}
	for _, e := range extensions {
		args = append(args, "--extension="+pgx.Identifier{e}.Sanitize())
	}
	dump, err := s.dump(ctx, img, args...)
	if err != nil {
		return nil, err
	}
	archive, err := dump.output()
	if err != nil {
		return nil, fmt.Errorf("pg_dump of the tables of extensions: %w", err)
	}
	return archive, nil
}

// lateMembers creates the members that the scripts of their extensions have not made. The zero value has none.
type lateMembers struct {
	conn          *pgx.Conn
	before, after []string                   // the statements of the sections pre-data and post-data
	entries       []*snapshotpb.CatalogEntry // what these create
}

// findLateMembers follows makeExtensions. The caller closes the result.
func (l *loader) findLateMembers(ctx context.Context, conn *pgx.Conn) (*lateMembers, error) {
	names, oids := make([]string, len(l.m.Members)), make([]uint32, len(l.m.Members))
	for i, m := range l.m.Members {
		names[i], oids[i] = quoted(m.Name), m.Oid
	}
	var missing []uint32
	err := conn.QueryRow(ctx, "SELECT ARRAY(SELECT m.oid FROM unnest($1::text[], $2::oid[]) m (name, oid) WHERE to_regclass(m.name) IS NULL)", names, oids).Scan(&missing)
	late := &lateMembers{}
	if err == nil && len(missing) > 0 {
		if err = late.read(ctx, l.cfg, l.m, missing); err == nil {
			late.conn, err = l.connect(ctx)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("tables that were added to an extension: %w", err)
	}
	return late, nil
}

func (m *lateMembers) close() {
	if m.conn != nil {
		pgsession.Close(m.conn)
	}
}

// read takes the statements for the missing relations from the manifest's archive.
func (m *lateMembers) read(ctx context.Context, cfg *LoadConfig, manifest *snapshotpb.Manifest, missing []uint32) error {
	file, listFile := filepath.Join(cfg.Dir, "members.dump"), filepath.Join(cfg.Dir, "members")
	if err := os.WriteFile(file, manifest.MemberArchive, 0o600); err != nil {
		return err
	}
	contents, err := readArchive(ctx, cfg, file, "--list", "--verbose")
	if err == nil {
		err = checkList(contents)
	}
	if err != nil {
		return err
	}
	_, list := split(withDependents(contents, missing), listsAny(manifest.Excluded))
	for line := range bytes.Lines(list) {
		if e := entryOf(line); e.Catalog != 0 {
			m.entries = append(m.entries, e)
		}
	}
	if err := os.WriteFile(listFile, list, 0o600); err != nil {
		return err
	}
	script, err := readArchive(ctx, cfg, file, "--use-list="+listFile, "--no-tablespaces", "--file=-")
	if err != nil {
		return err
	}
	all, unended := sqltext.SplitScript(string(script))
	if unended != "" {
		return fmt.Errorf("%w: the script of pg_dump %s ends within a statement", ErrPrograms, keepOrder)
	}
	all = slices.DeleteFunc(all, ofUpgrade)
	// Definitions of tables come first, and are all that other tables and views can need.
	end := slices.IndexFunc(all, beginsPostData.MatchString)
	if end < 0 {
		end = len(all)
	}
	m.before, m.after = all[:end], all[end:]
	return nil
}

var (
	beginsPostData = regexp.MustCompile(`(?s)^(?:CREATE (?:UNIQUE )?INDEX |CREATE (?:CONSTRAINT )?TRIGGER |CREATE (?:POLICY|RULE|STATISTICS) |ALTER TABLE [^\n]*\n +ADD CONSTRAINT )`)
	dependsOn      = regexp.MustCompile(`^;\s+depends on:([ \d]+)`)
)

// withDependents returns the lines of a verbose table of contents that are about these relations,
// or about something that depends on one of them.
func withDependents(contents []byte, relations []uint32) (list []byte) {
	wanted := make(map[uint32]bool, len(relations))
	for _, oid := range relations {
		wanted[oid] = true
	}
	var id string
	var found []string
	dependents := map[string][]string{}
	for line := range bytes.Lines(contents) {
		if m := dependsOn.FindSubmatch(line); m != nil {
			for on := range strings.FieldsSeq(string(m[1])) {
				dependents[on] = append(dependents[on], id)
			}
		} else if listed.Match(line) {
			id = numberOf(line)
			if e := entryOf(line); e.Catalog == pgClass && wanted[e.Oid] {
				found = append(found, id)
			}
		}
	}
	taken := map[string]bool{}
	for i := 0; i < len(found); i++ {
		if !taken[found[i]] {
			taken[found[i]] = true
			found = append(found, dependents[found[i]]...)
		}
	}
	list, _ = split(contents, func(line []byte) bool { return listed.Match(line) && taken[numberOf(line)] })
	return list
}

// numberOf returns the number of an entry in its archive.
func numberOf(line []byte) string { return string(line[:bytes.IndexByte(line, ';')]) }

// entryOf returns the object of a line that matches listed.
func entryOf(line []byte) *snapshotpb.CatalogEntry {
	m := listed.FindSubmatch(line)
	catalog, _ := strconv.ParseUint(string(m[1]), 10, 32)
	oid, _ := strconv.ParseUint(string(m[2]), 10, 32)
	return &snapshotpb.CatalogEntry{Catalog: uint32(catalog), Oid: uint32(oid)}
}

// around runs statements before the parts of the schema, whose objects may need theirs. From the first one
// that fails they run after the next part instead, because it may be they that need one of its objects.
func (m *lateMembers) around(ctx context.Context, script []string, parts ...func() error) error {
	run := func() error {
		for ; len(script) > 0; script = script[1:] {
			if _, err := m.conn.PgConn().Exec(ctx, script[0]).ReadAll(); err != nil {
				return err
			}
		}
		return nil
	}
	for _, part := range parts {
		if err := run(); err != nil && m.conn.IsClosed() {
			return err
		}
		if err := part(); err != nil {
			return err
		}
	}
	if err := run(); err != nil {
		first, _, _ := strings.Cut(script[0], "\n")
		return &ObjectError{Object: fmt.Sprintf("a member of an extension (%.100s)", first), Reason: pgsession.RedactError(err).Error()}
	}
	return nil
}

// checkTablesExist returns an error if the image has rows for a table that its schema has not created.
func (l *loader) checkTablesExist(ctx context.Context, conn *pgx.Conn) error {
	names := make([]string, len(l.m.Tables))
	for i, t := range l.m.Tables {
		names[i] = quoted(t.Name)
	}
	var missing string
	if err := conn.QueryRow(ctx, "SELECT coalesce(min(name), '') FROM unnest($1::text[]) name WHERE to_regclass(name) IS NULL", names).Scan(&missing); err != nil {
		return fmt.Errorf("look for the tables of the image: %w", err)
	}
	if missing != "" {
		return &ObjectError{Object: "TABLE " + missing, Reason: "the image has its rows, but not its definition"}
	}
	return nil
}
