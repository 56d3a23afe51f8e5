package rewind

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/durable"
	"quorate/replication/entry"
	"quorate/replication/sqltext"
)

// Discarded is the content of a file.
type Discarded struct {
	Cluster, Region string
	Incarnation     string
	Why             string
	Commits         []Commit
	Full            bool // more commits follow, which are missing here
}

const (
	filePrefix = "discarded-"
	fileSuffix = ".sql"
)

// Write writes the discarded transactions as SQL to a file in dir, which is created if
// it is missing. It returns the file's name when it is on disk, and none if the
// transactions hold nothing but messages of the sidecar. The name depends only on what is
// discarded, so a repeated repair writes the same file again. The oldest files are deleted
// until filesMax are left. Each database gets a file of its own, and the name is that of the last one.
func Write(dir string, d Discarded, filesMax int) (name string, err error) {
	for rest := d.Commits; len(rest) > 0; {
		in := func(c Commit) bool { return c.In == rest[0].In }
		d.Commits = slices.DeleteFunc(slices.Clone(rest), func(c Commit) bool { return !in(c) })
		rest = slices.DeleteFunc(slices.Clone(rest), in)
		written, err := writeOne(dir, d, filesMax)
		if err != nil {
			return "", err
		}
		name = cmp.Or(written, name)
	}
	return name, nil
}

func writeOne(dir string, d Discarded, filesMax int) (name string, err error) {
	if changes, err := d.changes(); err != nil || !changes {
		return "", err
	}
	fail := func(err error) (string, error) {
		return "", fmt.Errorf("save the discarded transactions: %w: data_dir must be writable by this user, and have room", err)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fail(err)
	}
	first := d.Commits[0].Header
	name = fmt.Sprintf("%s%s-%s-%016X%s", filePrefix, first.CommitTime.UTC().Format("20060102T150405Z"), d.Incarnation, uint64(first.EndLSN), fileSuffix)
	err = durable.WriteFile(filepath.Join(dir, name), d.write)
	if err == nil {
		// Flush the directory's own entry, in case it is new.
		err = durable.SyncDir(filepath.Dir(dir))
	}
	if err != nil {
		return fail(err)
	}
	names, err := List(dir)
	if err != nil {
		return fail(err)
	}
	for _, old := range names[:max(0, len(names)-max(1, filesMax))] {
		if old != name {
			if err := os.Remove(filepath.Join(dir, old)); err != nil {
				return fail(err)
			}
		}
	}
	return name, nil
}

// changes reports whether there is anything that someone may want to run again.
func (d *Discarded) changes() (bool, error) {
	if d.Full {
		return len(d.Commits) > 0, nil
	}
	r := entry.NewReader(entry.NewRelationCache())
	for i := range d.Commits {
		r.Reset()
		for _, body := range d.Commits[i].Bodies {
			r.Feed(body)
			for {
				change, ok, err := r.Next()
				if err != nil {
					return false, fmt.Errorf("transaction %d: %w", d.Commits[i].Header.Xid, err)
				}
				if !ok {
					break
				}
				if change.Op != entry.Message || message(&change) != "" {
					return true, nil
				}
			}
		}
	}
	return false, nil
}

// List returns the names of the files in dir, the newest last.
func List(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	type file struct {
		name string
		at   time.Time
	}
	var files []file
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), filePrefix) || !strings.HasSuffix(e.Name(), fileSuffix) {
			continue
		}
		info, err := e.Info()
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, err
		}
		files = append(files, file{e.Name(), info.ModTime()})
	}
	slices.SortFunc(files, func(a, b file) int { return cmp.Or(a.at.Compare(b.at), cmp.Compare(a.name, b.name)) })
	names := make([]string, len(files))
	for i := range files {
		names[i] = files[i].name
	}
	return names, nil
}

func (d *Discarded) write(w io.Writer) error {
	last := d.Commits[len(d.Commits)-1].Header
	fmt.Fprintf(w, `-- Transactions that committed in region %s of cluster %s and were discarded:
-- another region led before a quorum had them. No client that waited in COMMIT was
-- told that they had committed.
--
-- Why:         %s
-- Incarnation: %s
-- Number:      %d, xid %d at %s to xid %d at %s
--
-- No region has replayed any of this. Read it before you run any of it on the leader,
-- transaction by transaction: rows may have changed since, and clients may have sent a
-- transaction again. An UPDATE sets every column that was sent, changed or not: leave
-- out those that did not change, and those that are GENERATED ALWAYS, which cannot be
-- set. Large values that the UPDATE did not change are missing.

SET standard_conforming_strings = on;
SET client_encoding = 'UTF8';
SET datestyle = 'ISO, MDY';
SET intervalstyle = 'postgres';
SET timezone = 'UTC';
`, comment(d.Region), comment(d.Cluster), comment(d.Why), d.Incarnation, len(d.Commits), d.Commits[0].Header.Xid, d.Commits[0].Header.EndLSN, last.Xid, last.EndLSN)
	if in := d.Commits[0].In; in != "" {
		fmt.Fprintf(w, "\n-- These transactions were in database %s.\n", comment(in))
	}
	relations := entry.NewRelationCache()
	for i := range d.Commits {
		if err := d.Commits[i].write(w, entry.NewReader(relations)); err != nil {
			return err
		}
	}
	if d.Full {
		fmt.Fprintf(w, "\n-- There was more, which is not saved because it exceeds rewind.bytes_max.\n")
	}
	return nil
}

func (c *Commit) write(w io.Writer, r *entry.Reader) error {
	fmt.Fprintf(w, "\n-- xid %d, LSN %s, committed %s, %d changes\nBEGIN;\n", c.Header.Xid, c.Header.EndLSN, c.Header.CommitTime.UTC().Format(time.RFC3339Nano), c.Header.Changes)
	r.Reset()
	for _, body := range c.Bodies {
		r.Feed(body)
		for {
			change, ok, err := r.Next()
			if err != nil {
				return fmt.Errorf("transaction %d: %w", c.Header.Xid, err)
			}
			if !ok {
				break
			}
			if _, err := io.WriteString(w, statement(&change)); err != nil {
				return err
			}
		}
	}
	if err := r.Finish(); err != nil {
		return fmt.Errorf("transaction %d: %w", c.Header.Xid, err)
	}
	_, err := io.WriteString(w, "COMMIT;\n")
	return err
}

// statement returns a change as SQL, with a line's end.
func statement(c *entry.Change) string {
	if (c.Op == entry.Insert || c.Op == entry.Update || c.Op == entry.Delete) && c.Relation.IsOrigins() {
		return "-- a change of a replication origin: its applier brings this transaction again, if its source still has it\n"
	}
	switch c.Op {
	case entry.Insert:
		var names, values []string
		for i, v := range c.New {
			names = append(names, identifier(c.Relation.Columns[i].Name))
			values = append(values, literal(v))
		}
		if len(names) == 0 {
			return "INSERT INTO " + table(c.Relation) + " DEFAULT VALUES;\n"
		}
		return "INSERT INTO " + table(c.Relation) + " (" + strings.Join(names, ", ") + ") OVERRIDING SYSTEM VALUE VALUES (" + strings.Join(values, ", ") + ");\n"
	case entry.Update:
		old := c.New
		if c.OldKind != 0 {
			old = c.Old
		}
		var set []string
		for i, v := range c.New {
			column := &c.Relation.Columns[i]
			same := v.Kind == old[i].Kind && string(v.Data) == string(old[i].Data)
			if v.Kind == entry.Unchanged || same && (column.Key || c.OldKind == 'O') {
				continue
			}
			set = append(set, identifier(column.Name)+" = "+literal(v))
		}
		if len(set) == 0 {
			return "-- an UPDATE of " + comment(c.Relation.Schema+"."+c.Relation.Name) + " that changed no value\n"
		}
		return "UPDATE " + table(c.Relation) + " SET " + strings.Join(set, ", ") + where(c.Relation, old) + ";\n"
	case entry.Delete:
		return "DELETE FROM " + table(c.Relation) + where(c.Relation, c.Old) + ";\n"
	case entry.Truncate:
		names := make([]string, len(c.Truncate))
		for i, rel := range c.Truncate {
			names[i] = table(rel)
		}
		s := "TRUNCATE " + strings.Join(names, ", ")
		if c.Restart {
			s += " RESTART IDENTITY"
		}
		if c.Cascade {
			s += " CASCADE"
		}
		return s + ";\n"
	case entry.DDL:
		ddl, err := catalog.DecodeDDL(c.Content)
		if err != nil {
			return "-- a schema change that cannot be read: " + comment(err.Error()) + "\n"
		}
		s := "-- by role " + comment(ddl.Role)
		if path := ddl.Settings["search_path"]; path != "" {
			s += ", search_path " + comment(path)
		}
		return s + "\n" + strings.TrimRight(ddl.Statement, "; \n") + ";\n"
	}
	return message(c)
}

// message returns an application's message as SQL, and names a large object that was changed.
// Quorate's other messages are nothing to run again.
func message(c *entry.Change) string {
	switch {
	case !strings.HasPrefix(c.Prefix, entry.ReservedPrefix):
		prefix := literal(entry.Value{Kind: entry.Text, Data: []byte(c.Prefix)})
		return fmt.Sprintf("SELECT pg_logical_emit_message(true, %s, decode('%x', 'hex'));\n", prefix, c.Content)
	case c.Prefix == entry.LargeObjectPrefix:
		return "-- a change of a large object: " + comment(string(c.Content)) + "\n"
	}
	return ""
}

// where returns the condition that finds a row by its replica identity.
func where(rel *entry.Relation, vals []entry.Value) string {
	var conditions []string
	for i, v := range vals {
		if !rel.Columns[i].Key || v.Kind == entry.Unchanged {
			continue
		}
		name := identifier(rel.Columns[i].Name)
		if v.Kind == entry.Null {
			conditions = append(conditions, name+" IS NULL")
		} else {
			conditions = append(conditions, name+" = "+literal(v))
		}
	}
	if len(conditions) == 0 {
		return " WHERE false"
	}
	return " WHERE " + strings.Join(conditions, " AND ")
}

func table(rel *entry.Relation) string { return pgx.Identifier{rel.Schema, rel.Name}.Sanitize() }

func identifier(name string) string { return pgx.Identifier{name}.Sanitize() }

func literal(v entry.Value) string {
	if v.Kind != entry.Text {
		return "NULL"
	}
	return sqltext.Literal(string(v.Data))
}

// comment keeps s within a line.
func comment(s string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r == 0x7f {
			return ' '
		}
		return r
	}, s)
}
