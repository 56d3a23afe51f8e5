package snapshot

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/replication/indexmemory"
	"quorate/snapshot/snapshotpb"
)

// archive is the schema as written by pg_dump, with lists of what to restore from it.
type archive struct {
	cfg     *LoadConfig
	schemas string // the schemas themselves, in which extensions are created
	before  string // what else must exist before the rows
	after   string

	settings map[string]string // of pg_restore's session
}

func (a *archive) remove() { os.RemoveAll(a.cfg.Dir) }

func (a *archive) file() string { return filepath.Join(a.cfg.Dir, "schema.dump") }

func (l *loader) fetchSchema(ctx context.Context, conn *pgx.Conn) (*archive, error) {
	settings, err := l.schemaSettings(ctx, conn)
	if err != nil {
		return nil, err
	}
	if err := os.Mkdir(l.cfg.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("a place for the schema: %w", err)
	}
	a := &archive{cfg: l.cfg, settings: settings, schemas: filepath.Join(l.cfg.Dir, "schemas"), before: filepath.Join(l.cfg.Dir, "before"), after: filepath.Join(l.cfg.Dir, "after")}
	if err := l.fetchArchive(ctx, a); err != nil {
		a.remove()
		return nil, fmt.Errorf("the schema: %w", err)
	}
	return a, nil
}

// schemaSettings returns the settings with which the schema is restored. An index method may check its memory even
// on an empty table, and pg_restore cannot repeat one statement. So it is allowed the bound from the start, which
// costs nothing without rows. Parallel workers would reserve that much shared memory.
func (l *loader) schemaSettings(ctx context.Context, conn *pgx.Conn) (map[string]string, error) {
	var own indexmemory.MiB
	if err := conn.QueryRow(ctx, "SELECT pg_size_bytes(current_setting($1)) >> 20", indexmemory.Setting).Scan(&own); err != nil {
		return nil, fmt.Errorf("read %s: %w", indexmemory.Setting, err)
	}
	settings := loadSettings()
	settings[indexmemory.Setting], settings["max_parallel_maintenance_workers"] = max(own, l.cfg.IndexMemory.MiB()).String(), "0"
	return settings, nil
}

// copyPart writes a part of the source's image.
func (l *loader) copyPart(ctx context.Context, part uint32, w io.Writer) error {
	r, err := l.fetch(ctx, part)
	if err != nil {
		return err
	}
	_, err = io.Copy(w, r)
	return err
}

func (l *loader) saveArchive(ctx context.Context, a *archive) error {
	f, err := os.Create(a.file())
	if err != nil {
		return err
	}
	err = l.writePart(ctx, 0, f)
	if err2 := f.Close(); err == nil {
		err = err2
	}
	return err
}

func (l *loader) fetchArchive(ctx context.Context, a *archive) error {
	err := l.saveArchive(ctx, a)
	for attempt := 1; attempt < attemptsMax && status.Code(err) == codes.DataLoss; attempt++ {
		err = l.saveArchive(ctx, a) // an archive begins with its time, so it cannot be continued after a break
	}
	if err != nil {
		return err
	}
	list, err := a.list(ctx, "pre-data")
	if err != nil {
		return err
	}
	excluded := listsAny(l.m.Excluded)
	_, list = split(list, excluded)
	schemas, before := split(list, ofSchema.Match)
	after, err := a.list(ctx, "post-data")
	if err != nil {
		return err
	}
	_, after = split(after, excluded)
	return errors.Join(os.WriteFile(a.schemas, schemas, 0o600), os.WriteFile(a.before, before, 0o600),
		os.WriteFile(a.after, after, 0o600))
}

// leaveOut takes objects from the lists of what to restore.
func (a *archive) leaveOut(entries []*snapshotpb.CatalogEntry) error {
	for _, file := range []string{a.before, a.after} {
		list, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		_, list = split(list, listsAny(entries))
		if err := os.WriteFile(file, list, 0o600); err != nil {
			return err
		}
	}
	return nil
}

// restoreUpToTables restores what precedes the first table, such as types and functions, and takes it from the list.
func (a *archive) restoreUpToTables(ctx context.Context) error {
	list, err := os.ReadFile(a.before)
	if err != nil {
		return err
	}
	reached := false
	rest, head := split(list, func(line []byte) bool {
		reached = reached || tableOf(line) != ""
		return reached
	})
	file := filepath.Join(a.cfg.Dir, "head")
	if err := errors.Join(os.WriteFile(file, head, 0o600), os.WriteFile(a.before, rest, 0o600)); err != nil {
		return err
	}
	return a.restore(ctx, file)
}

// readArchive returns what pg_restore prints of an archive. It needs no server.
func readArchive(ctx context.Context, cfg *LoadConfig, file string, args ...string) ([]byte, error) {
	p, err := newProgram(ctx, cfg.BinDir, "pg_restore", cfg.ConnString, nil, append(args, file)...)
	if err != nil {
		return nil, err
	}
	out, err := p.output()
	if err != nil {
		return nil, fmt.Errorf("pg_restore %s: %w", args[0], err)
	}
	return out, nil
}

// list returns the table of contents of a section. Comments and grants belong to that of
// the entry before them, which pg_restore finds only in a complete archive: with
// --use-list it would leave out those at the beginning of the list.
func (a *archive) list(ctx context.Context, section string) ([]byte, error) {
	out, err := readArchive(ctx, a.cfg, a.file(), "--list", "--section="+section)
	if err != nil {
		return nil, err
	}
	return out, checkList(out)
}

// checkList returns an error unless each line of a table of contents is an entry, a comment or empty.
// An entry in another form would escape what is excluded and what is created out of turn.
func checkList(list []byte) error {
	for line := range bytes.Lines(list) {
		if line = bytes.TrimSpace(line); len(line) > 0 && line[0] != ';' && !listed.Match(line) {
			return fmt.Errorf("%w: pg_restore --list writes the line %.200q", ErrPrograms, line)
		}
	}
	return nil
}

// ofSchema matches a schema's line in an archive's table of contents.
var ofSchema = regexp.MustCompile(`^\d+; \d+ \d+ SCHEMA `)

// split separates the lines of an archive's table of contents that match.
func split(list []byte, matches func(line []byte) bool) (matching, rest []byte) {
	for line := range bytes.Lines(list) {
		if matches(line) {
			matching = append(matching, line...)
		} else {
			rest = append(rest, line...)
		}
	}
	return matching, rest
}

// listed matches a line of an archive's table of contents: its number in the archive,
// then the catalog and the oid of the object, then its kind and its names.
var listed = regexp.MustCompile(`^\d+; (\d+) (\d+) (\pL.*)`)

// listsAny returns whether a line of an archive's table of contents is about one of these.
func listsAny(entries []*snapshotpb.CatalogEntry) func(line []byte) bool {
	among := make(map[[2]uint64]bool, len(entries))
	for _, e := range entries {
		among[[2]uint64{uint64(e.Catalog), uint64(e.Oid)}] = true
	}
	return func(line []byte) bool {
		if !listed.Match(line) {
			return false
		}
		e := entryOf(line)
		return among[[2]uint64{uint64(e.Catalog), uint64(e.Oid)}]
	}
}

// restore restores the entries of a list, one at a time, which takes little time without
// rows. In parallel, PostgreSQL can leave the index of a partitioned table invalid for good,
// if its partitions' indexes are attached at the same time.
func (a *archive) restore(ctx context.Context, list string) error {
	args := []string{"--use-list=" + list, "--no-tablespaces", "--exit-on-error", "--verbose"} // only then does it name the entry that fails
	// Without a database it would write a script. The service file contains the rest.
	args = append(args, "--dbname=service="+serviceName, a.file())
	restore, err := newProgram(ctx, a.cfg.BinDir, "pg_restore", a.cfg.ConnString, a.settings, args...)
	if err != nil {
		return err
	}
	report := &restoreReport{rest: restore.said}
	restore.Stderr = report
	err = restore.run()
	switch {
	case err == nil:
		return nil
	case report.object != "" && strings.Contains(report.reason, indexmemory.Setting):
		return &ObjectError{Object: report.object, Reason: (&indexmemory.BoundError{Bound: a.cfg.IndexMemory, Said: report.reason}).Error()}
	case report.object != "":
		return &ObjectError{Object: report.object, Reason: report.reason}
	}
	return fmt.Errorf("pg_restore: %w", err)
}
