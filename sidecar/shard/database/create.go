package database

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/pgsession"
	"quorate/replication/preflight"
	"quorate/replication/sqltext"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/snapshot"
	"quorate/snapshot/packed"
)

const (
	// templateBytesMax bounds the size of a new database. Followers apply nothing else while they load its image.
	templateBytesMax = 64 << 20
	// createWithin bounds the installation of Quorate in a new database, and the taking of its image.
	createWithin = time.Minute

	scratchHint = "Databases for tests do not count if postgres.scratch_databases matches their names."
)

// Creation describes a CREATE DATABASE. Empty options have PostgreSQL's defaults.
type Creation struct {
	Name, Template, Tablespace, Encoding string
	Locale                               sqltext.LocaleOptions
	Access                               sqltext.AccessOptions
}

func refusal(code, hint, format string, args ...any) error {
	return &pgconn.PgError{Severity: "ERROR", Code: code, Message: fmt.Sprintf(format, args...), Hint: hint}
}

// CheckCreation returns why the result of a CREATE DATABASE could not be replicated, as a *pgconn.PgError.
func (s *Set) CheckCreation(ctx context.Context, c Creation) error {
	if !s.standing().Writable || s.IsLocal(c.Name) {
		return nil
	}
	conn, err := s.cfg.Server.Connect(ctx, purpose.Databases)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	var exists, notUTF8, elsewhere bool
	var bytes int64
	err = conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_database WHERE datname = $1::text::name),
			coalesce(nullif(pg_char_to_encoding($3::text::name), -1), max(encoding)) <> pg_char_to_encoding('UTF8') IS TRUE, coalesce(bool_or(dattablespace <> 1663), false), coalesce(max(pg_database_size(oid)), 0)
		FROM pg_database WHERE datname = $2::text::name`, c.Name, cmp.Or(c.Template, "template1"), c.Encoding).Scan(&exists, &notUTF8, &elsewhere, &bytes)
	if err != nil || exists { // PostgreSQL says that itself
		return err
	}
	if err := checkAccess(ctx, conn, c.Name, c.Access); err != nil {
		return err
	}
	elsewhere = elsewhere && c.Tablespace == "" || c.Tablespace != "" && c.Tablespace != "pg_default"
	if err := s.fits(ctx, conn, catalog.PresentDatabase{Name: c.Name, Elsewhere: elsewhere, NotUTF8: notUTF8}, bytes); err != nil {
		return err
	}
	return s.creationFitsElsewhere(ctx, conn, c)
}

// fits returns why a database of some size cannot become a further one.
func (s *Set) fits(ctx context.Context, first *pgx.Conn, p catalog.PresentDatabase, bytes int64) error {
	switch {
	case p.Elsewhere:
		return refusal("0A000", "Create it in tablespace pg_default, and set default_tablespace for it.", "cannot replicate database %q in another tablespace", p.Name)
	case p.NotUTF8:
		return refusal("0A000", "Create it with ENCODING 'UTF8'. Clients may use any client_encoding.", "cannot replicate database %q, whose encoding is not UTF8", p.Name)
	case p.Closed || p.Cramped:
		return lockOutRefusal(p)
	case bytes > templateBytesMax:
		return refusal("54000", "Create an empty database, and fill it with pg_dump and pg_restore.",
			"cannot replicate database %q: its template has %d MiB, and the limit is %d MiB", p.Name, bytes>>20, templateBytesMax>>20)
	}
	most, setting, err := preflight.DatabasesMax(ctx, first)
	if err != nil {
		return err
	}
	records, err := catalog.Databases(ctx, first)
	switch {
	case err != nil || 1+len(records) < most:
		return err
	case setting == "":
		return refusal("54000", "Drop a database, or make another cluster. "+scratchHint, "cannot replicate database %q: a cluster has at most %d databases", p.Name, most)
	}
	return refusal("53400", fmt.Sprintf("Raise %s in every region. A cluster has at most %d databases. %s", setting, preflight.DatabasesLimit, scratchHint),
		"cannot replicate database %q: the setting %s allows %d databases", p.Name, setting, most)
}

// Holding reports whether commits wait for the creation of a database. The caller holds the monitor.
func (s *Set) Holding() bool { return s != nil && s.holding }

// hold says that no commit is confirmed until release is called, because the vetting works on a new database.
func (s *Set) hold() (release func()) {
	s.mu.Update(func() { s.holding = true })
	return func() { s.mu.Update(func() { s.holding = false }) }
}

// admit makes a new database of a direct connection a further one while its creator waits, and all other commits too. If
// that is impossible, it rejects the database.
func (s *Set) admit(ctx context.Context, first *catalog.Committed, v *survey, p catalog.PresentDatabase) error {
	defer s.expect(p.Name)()
	defer s.hold()()
	if len(v.creator(p)) > 0 {
		if err := first.Reveal(ctx, v.waiting, p.OID); err != nil {
			return err
		}
	}
	record, image, err := s.packNew(ctx, first.Exporter, p)
	if err != nil && ctx.Err() == nil {
		return s.reject(ctx, first, v, p, err)
	}
	if err != nil {
		return err
	}
	return s.publish(ctx, first.Exporter, record, image, nil)
}

// packNew is pack for a database that a client has just created. It fails if some region cannot have the database.
func (s *Set) packNew(ctx context.Context, first *pgx.Conn, p catalog.PresentDatabase) (record catalog.Database, image *os.File, err error) {
	var bytes int64
	if err := first.QueryRow(ctx, "SELECT pg_database_size($1::oid)", p.OID).Scan(&bytes); err != nil {
		return record, nil, err
	}
	if err := s.fits(ctx, first, p, bytes); err != nil {
		return record, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, createWithin)
	defer cancel()
	elsewhere := s.askElsewhere(ctx, first, p.Name)
	if record, image, err = s.pack(ctx, p.Name); err != nil {
		return record, nil, err
	}
	if err := elsewhere(); err != nil {
		image.Close()
		return record, nil, err
	}
	return record, image, nil
}

// pack installs Quorate in a database, and then takes its image. The file has no name.
func (s *Set) pack(ctx context.Context, name string) (record catalog.Database, image *os.File, err error) {
	in := s.cfg.Server.In(name)
	conn, err := in.Connect(ctx, purpose.Databases)
	if err != nil {
		return record, nil, err
	}
	defer pgsession.Close(conn)
	if err := makePlain(ctx, conn); err != nil {
		return record, nil, err
	}
	if record, err = s.setUp(ctx, conn, pgserver.NewDatabaseID(), s.standing().Level); err != nil {
		return record, nil, err
	}
	// What a client has committed before the fence was there becomes visible when its session ends.
	if err := catalog.EndClients(ctx, conn, name); err != nil {
		return record, nil, err
	}
	if image, err = s.scratchFile(); err != nil {
		return record, nil, err
	}
	if err := writeImage(ctx, in, image); err != nil {
		return record, nil, errors.Join(err, image.Close())
	}
	return record, image, nil
}

// makePlain ends the sessions of clients, and removes what a copy of a replicated database has of Quorate.
func makePlain(ctx context.Context, conn *pgx.Conn) error {
	if err := catalog.EndClients(ctx, conn, conn.Config().Database); err != nil {
		return err
	}
	return catalog.RemoveIfInstalled(ctx, conn)
}

func (s *Set) scratchFile() (*os.File, error) {
	f, err := os.Create(filepath.Join(s.cfg.DataDir, "database-"+pgserver.NewDatabaseID().String()+".image"))
	if err != nil {
		return nil, fmt.Errorf("make a file for the image of a database: %w", err)
	}
	if err := os.Remove(f.Name()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

func writeImage(ctx context.Context, in *pgserver.Server, to *os.File) error {
	exported, err := snapshot.Export(ctx, in.SuperuserDSN())
	if err != nil {
		return err
	}
	defer exported.Release()
	if exported.BinDir, err = in.BinDir(ctx); err != nil {
		return err
	}
	buffered := bufio.NewWriter(to)
	if err := packed.Write(ctx, buffered, exported); err != nil {
		return err
	}
	if err := buffered.Flush(); err != nil {
		return err
	}
	_, err = to.Seek(0, io.SeekStart)
	return err
}

// Replicate makes a local database of the leader a further one. No commit waits meanwhile.
func (s *Set) Replicate(ctx context.Context, name string) error {
	now := s.standing()
	if !s.creates() {
		return fmt.Errorf("no further database can be replicated, because %s", s.cfg.Unfit)
	}
	unlock, err := s.lockLocal(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	first, err := s.cfg.Server.Connect(ctx, purpose.Databases)
	if err != nil {
		return err
	}
	defer pgsession.Close(first)
	done, err := s.checkLocal(ctx, first, name)
	if err == nil && !done {
		err = s.adopt(ctx, first, name, now.Proposing)
	}
	if err != nil {
		return err
	}
	end, err := catalog.Nudge(ctx, first)
	if err == nil {
		err = s.cfg.Region.AwaitConfirmed(ctx, now.Proposing, end)
	}
	if err != nil {
		return fmt.Errorf("it is not known whether database %s has reached a majority: see paxosctl status: %w", name, err)
	}
	return s.local.remove(name)
}

// checkLocal returns why a database cannot be made a further one. done says that it is one.
func (s *Set) checkLocal(ctx context.Context, first *pgx.Conn, name string) (done bool, err error) {
	census, err := catalog.TakeCensus(ctx, first)
	if err != nil {
		return false, err
	}
	for _, p := range census.Present {
		switch {
		case p.Name != name:
		case census.IsFurther(p.OID) || name == s.cfg.Server.DatabaseName():
			return true, nil
		case !s.local.has(name):
			return false, fmt.Errorf("a database with the name %s is always local: rename it first", name)
		default:
			if err := s.fits(ctx, first, p, 0); err != nil {
				return false, err
			}
			return false, s.askElsewhere(ctx, first, name)()
		}
	}
	return false, fmt.Errorf("region %s, which leads, has no database %s: transfer the leadership to the region that has it", s.cfg.Name, name)
}

func (s *Set) adopt(ctx context.Context, first *pgx.Conn, name string, term paxosgroup.Ballot) error {
	recorded := false
	record, image, err := s.pack(ctx, name)
	if err == nil {
		defer s.expect(name)()
		err = s.publish(ctx, first, record, image, &besideCommits{term: term, recorded: func() { recorded = true }})
	}
	if err != nil && !recorded {
		return errors.Join(err, s.cfg.Server.In(name).DropOwnSlots(context.WithoutCancel(ctx)))
	}
	return err
}
