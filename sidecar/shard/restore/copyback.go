package restore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/pgsession"
)

// Copied is what CopyTables has done.
type Copied struct {
	Tables  []string // with their partitions and children
	LeftOut []string // objects that depend on them, and that DROP TABLE … CASCADE drops with them
}

// withDescendants defines family: the tables in $1, their partitions and their children.
const withDescendants = namedTables + `, family AS (SELECT oid FROM named UNION SELECT i.inhrelid FROM family f JOIN pg_inherits i ON i.inhparent = f.oid) `

// leftOut finds what goes when the family is dropped, as the server does: all that depends on it,
// and what that is an internal part of, such as the view of a rule. pg_dump --table has the parts of
// the tables, except for their statistics and their places in publications. Of the rest it returns the
// objects that are no part of another one.
const leftOut = withDescendants + `,
dumped (class, oid) AS (
	SELECT 'pg_class'::regclass::oid, oid FROM family UNION
	SELECT d.classid, d.objid FROM dumped p JOIN pg_depend d ON (d.refclassid, d.refobjid) = (p.class, p.oid)
	 WHERE d.deptype IN ('a', 'i') AND d.classid NOT IN ('pg_statistic_ext'::regclass, 'pg_publication_rel'::regclass)),
gone (class, oid, sub) AS (
	SELECT class, oid, 0 FROM dumped UNION
	SELECT next.* FROM gone g, LATERAL (
		SELECT d.classid, d.objid, d.objsubid FROM pg_depend d WHERE (d.refclassid, d.refobjid) = (g.class, g.oid) AND g.sub IN (0, d.refobjsubid) UNION ALL
		SELECT d.refclassid, d.refobjid, d.refobjsubid FROM pg_depend d WHERE (d.classid, d.objid, d.objsubid) = (g.class, g.oid, g.sub) AND d.deptype = 'i'
		   AND (d.refclassid, d.refobjid) <> (d.classid, d.objid)) next),
lost AS (SELECT * FROM gone g WHERE NOT EXISTS (SELECT FROM dumped p WHERE (p.class, p.oid) = (g.class, g.oid)))
SELECT pg_describe_object(class, oid, sub) FROM lost l WHERE NOT EXISTS (
	SELECT FROM pg_depend d JOIN lost whole ON (whole.class, whole.oid) = (d.refclassid, d.refobjid)
	 WHERE (d.classid, d.objid) = (l.class, l.oid) AND d.deptype IN ('a', 'i', 'P') AND (whole.class, whole.oid) <> (l.class, l.oid)) ORDER BY 1`

// CopyTables creates the tables that Run was asked for in another database, which must not have
// them. That takes one transaction there.
func (l *Loaded) CopyTables(ctx context.Context, tables []string, to string) (c Copied, err error) {
	conn, err := connect(ctx, l.cfg.Server, l.cfg.Name)
	if err != nil {
		return c, err
	}
	defer pgsession.Close(conn)
	rows, _ := conn.Query(ctx, withDescendants+`SELECT format('%I.%I', n.nspname, c.relname) FROM family JOIN pg_class c USING (oid)
		JOIN pg_namespace n ON n.oid = c.relnamespace ORDER BY 1`, qualifiedAll(tables))
	if c.Tables, err = pgx.CollectRows(rows, pgx.RowTo[string]); err != nil {
		return c, fmt.Errorf("list the partitions to copy: %w", err)
	}
	if len(c.Tables) == 0 { // pg_dump would take all
		return c, errors.New("no table is to be copied")
	}
	rows, _ = conn.Query(ctx, leftOut, qualifiedAll(tables))
	if c.LeftOut, err = pgx.CollectRows(rows, pgx.RowTo[string]); err != nil {
		return c, fmt.Errorf("list what depends on the tables: %w", err)
	}
	if err := pipeTables(ctx, l.cfg.BinDir, withDatabase(l.cfg.Server, l.cfg.Name), to, c.Tables); err != nil {
		return c, fmt.Errorf("the tables were not copied: %w\nDatabase %s has them. Remove the cause, drop that database and run the command again; or copy from it with pg_dump, which needs --table for each partition", err, l.cfg.Name)
	}
	return c, nil
}

// pipeTables uses the custom format, because pg_restore notices if that is cut short. psql would
// commit what it has got. pg_restore is a client of the database that it writes to, and has that one's defaults.
func pipeTables(ctx context.Context, binDir, from, to string, tables []string) error {
	source, err := pgconn.ParseConfig(from)
	if err != nil {
		return pgsession.RedactDSNError(err)
	}
	from = pgsession.WithOptions(from, pgsession.ProgramOptions(ctx, source, nil))
	args := []string{"--format=custom", "--compress=0", "--strict-names", "--no-password", "--dbname=" + from}
	for _, table := range tables {
		args = append(args, "--table="+table)
	}
	dump := exec.CommandContext(ctx, filepath.Join(binDir, "pg_dump"), args...)
	load := exec.CommandContext(ctx, filepath.Join(binDir, "pg_restore"), "--single-transaction", "--no-tablespaces", "--no-password", "--dbname="+to)
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	var dumpSaid, loadSaid bytes.Buffer
	dump.Stdout, dump.Stderr, load.Stdin, load.Stderr = w, &dumpSaid, r, &loadSaid
	err = dump.Start()
	w.Close()
	if err != nil {
		r.Close()
		return err
	}
	err = load.Run()
	r.Close() // which ends pg_dump, if pg_restore has failed
	if err = errors.Join(err, dump.Wait()); err != nil {
		return errors.New(string(bytes.TrimSpace(fmt.Appendf(nil, "%s%s%v", &dumpSaid, &loadSaid, err))))
	}
	return nil
}
