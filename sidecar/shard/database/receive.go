package database

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/replication/sequence"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/snapshot"
	"quorate/snapshot/packed"
)

// A follower makes each change of the list in the transaction of its entry: a database that it has loaded gets its
// name, and one that is dropped loses it. So a crash leaves the list and the position in the log in agreement.

// incomingDir, in data_dir, has the image of the database that replay is creating.
const incomingDir = "incoming-database"

// Receive applies a catalog.DatabaseChange within the open transaction of the first database's replay.
func (r *Replay) Receive(ctx context.Context, conn *pgx.Conn, content []byte) error {
	s := r.set
	change, err := catalog.DecodeDatabaseChange(content)
	if err != nil {
		return err
	}
	if s.cfg.Unfit != "" {
		return fmt.Errorf("the cluster has several databases, and %s", s.cfg.Unfit)
	}
	if change.Step == catalog.DatabasePart {
		return s.spool(change)
	}
	r.expected = append(r.expected, s.expect(change.Name))
	if change.Step == catalog.DatabaseCreated {
		r.made = change.ID
		return s.receiveCreation(ctx, conn, change)
	}
	d, err := s.await(ctx, change.ID)
	if d == nil { // an earlier attempt of this batch has disconnected it
		err = nil
	} else if err == nil {
		err = s.detach(ctx, d)
	}
	if err != nil {
		return err
	}
	census, err := catalog.TakeCensus(ctx, conn)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(census.Recorded, func(d catalog.Database) bool { return d.ID == change.ID })
	if i < 0 {
		return fmt.Errorf("this region has no database %s", change.Name)
	}
	record := census.Recorded[i]
	switch change.Step {
	case catalog.DatabaseDropped:
		s.cfg.Server.ForgetGauge(record.ID)
		if err := s.putAside(ctx, conn, record.Name, record.OID, catalog.OldPrefix); err != nil {
			return err
		}
		return catalog.ForgetDatabase(ctx, conn, s.instance, record)
	case catalog.DatabaseRenamed:
		if err := s.giveName(ctx, conn, record.Name, change.Name); err != nil {
			return err
		}
		record.Name = change.Name
		return catalog.UpdateDatabase(ctx, conn, record)
	}
	return fmt.Errorf("this version does not know the step %q of a database", change.Step)
}

func (s *Set) imagePath() string { return filepath.Join(s.cfg.DataDir, incomingDir, "image") }

// spool writes a part of an image to its file.
func (s *Set) spool(part catalog.DatabaseChange) error {
	if part.Offset == 0 {
		dir := filepath.Dir(s.imagePath())
		if err := errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o700)); err != nil {
			return err
		}
	}
	f, err := os.OpenFile(s.imagePath(), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(part.Data, part.Offset)
	return errors.Join(err, f.Close())
}

func (s *Set) receiveCreation(ctx context.Context, conn *pgx.Conn, change catalog.DatabaseChange) error {
	defer os.RemoveAll(filepath.Dir(s.imagePath()))
	record, err := s.load(ctx, change)
	if err != nil {
		return fmt.Errorf("create database %s: %w", change.Name, err)
	}
	if err := s.giveName(ctx, conn, record.Name, change.Name); err != nil {
		return err
	}
	record.Name = change.Name
	return catalog.RecordDatabase(ctx, conn, s.instance, record)
}

// load makes a database from the spooled image, under a name of its own.
func (s *Set) load(ctx context.Context, change catalog.DatabaseChange) (record catalog.Database, err error) {
	image, err := packed.Open(s.imagePath())
	if err != nil {
		return record, err
	}
	defer image.Close()
	server, name := s.cfg.Server, catalog.NewPrefix+change.ID.String()
	outside, err := server.ConnectToServer(ctx, purpose.Databases)
	if err != nil {
		return record, err
	}
	defer pgsession.Close(outside)
	if err := s.freeName(ctx, outside, name, catalog.OldPrefix); err != nil { // an earlier attempt has left it
		return record, err
	}
	bin, err := server.BinDir(ctx)
	if err != nil {
		return record, err
	}
	_, err = snapshot.Load(ctx, snapshot.LoadConfig{
		Client: image, ConnString: server.In(name).SuperuserDSN(), Name: change.Name, ClusterID: fmt.Sprintf("%016x", s.cfg.ClusterID),
		BinDir: bin, Dir: filepath.Join(filepath.Dir(s.imagePath()), "schema"), Logger: s.cfg.Logger, AsFurther: true, ResetIdentities: true, Prepare: catalog.Prepare,
		IndexMemory: server.IndexMemory(),
		Create: func(ctx context.Context, m snapshot.Manifest) error {
			return server.CreateFurther(ctx, outside, m.Database, name)
		},
		Found: func(ctx context.Context, m snapshot.Manifest) error {
			conn, err := server.In(name).Connect(ctx, purpose.Databases)
			if err != nil {
				return err
			}
			defer pgsession.Close(conn)
			if record, err = s.setUp(ctx, conn, change.ID, m.LogLevel); err != nil {
				return err
			}
			return sequence.Remember(ctx, conn)
		},
	})
	return record, err
}

func (s *Set) setUp(ctx context.Context, conn *pgx.Conn, id entry.Database, logLevel int) (catalog.Database, error) {
	return s.cfg.Server.SetUpFurther(ctx, conn, pgserver.FurtherSetUp{
		ClusterID: s.cfg.ClusterID, Region: s.cfg.Name, Incarnation: s.cfg.Incarnation, ID: id, LogLevel: logLevel,
	})
}

// giveName renames a database. A local one that has the new name is kept under another.
func (s *Set) giveName(ctx context.Context, conn *pgx.Conn, from, to string) error {
	if err := s.freeName(ctx, conn, to, catalog.StrayPrefix); err != nil {
		return err
	}
	if err := s.local.remove(to); err != nil {
		return err
	}
	return s.cfg.Server.Rename(ctx, conn, from, to)
}

// freeName puts aside the database that has a name, if there is one.
func (s *Set) freeName(ctx context.Context, conn *pgx.Conn, name, prefix string) error {
	var oid uint32
	err := conn.QueryRow(ctx, "SELECT oid FROM pg_catalog.pg_database WHERE datname = $1::text::name", name).Scan(&oid)
	if errors.Is(err, pgx.ErrNoRows) {
		return nil
	}
	if err != nil {
		return err
	}
	if slices.ContainsFunc(s.Further(), func(d *Database) bool { return d.OID == oid }) || name == s.cfg.Server.DatabaseName() {
		return fmt.Errorf("another replicated database has the name %s in this region", name)
	}
	if s.unanswered.has(unansweredKey(catalog.PresentDatabase{OID: oid, Name: name})) { // its client has repeated the command with the next leader
		prefix = catalog.OldPrefix
	}
	if prefix == catalog.StrayPrefix {
		s.cfg.Logger.Warn("a local database has the name of one of the cluster, and is kept under another name", "database", name, "kept_as", fmt.Sprint(prefix, oid))
	}
	return s.putAside(ctx, conn, name, oid, prefix)
}

// reconcile connects the databases that the first one has recorded, after replay has changed the list or has tried to.
func (r *Replay) reconcile(ctx context.Context) error {
	s := r.set
	defer func() {
		for _, done := range r.expected {
			done()
		}
		r.expected, r.made = nil, 0
		s.wantTidy()
	}()
	first, err := s.cfg.Server.Connect(ctx, purpose.Databases)
	if err != nil {
		return err
	}
	defer pgsession.Close(first)
	records, err := catalog.Databases(ctx, first)
	if err != nil {
		return err
	}
	s.noteRecords(records)
	for _, record := range records {
		if record.Released || s.WithID(record.ID) != nil {
			continue
		}
		how := found
		if record.ID == r.made {
			how = made
		}
		d, err := s.connect(ctx, record, how)
		if err == nil {
			err = s.attach(ctx, d)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
