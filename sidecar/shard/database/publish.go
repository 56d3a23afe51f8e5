package database

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/pgsession"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// imageWindowBytes is how much of an image may be on its way to a majority, in front of other commits.
const imageWindowBytes = 1 << 20

// besideCommits describes a publication during which commits are confirmed, and the leadership may be handed over.
type besideCommits struct {
	term     paxosgroup.Ballot
	recorded func() // is called under the monitor when the record may have committed
}

// publish commits the creation of a database to the log, and returns when the database is in service. It closes the
// image. beside is nil if the vetting calls.
//
// The database is recorded as a released one, so it comes into service in the same way as after a renaming.
func (s *Set) publish(ctx context.Context, first *pgx.Conn, record catalog.Database, image *os.File, beside *besideCommits) error {
	defer image.Close()
	var from io.Reader = image
	if beside != nil {
		pacer, err := s.cfg.Server.Connect(ctx, purpose.Databases)
		if err != nil {
			return err
		}
		defer pgsession.Close(pacer)
		from = &pacedReader{Reader: image, wait: func() error { return s.drain(ctx, pacer, beside.term) }}
	}
	record.Released = true
	var stamp string
	var committing bool
	err := s.record(ctx, first, catalog.DatabaseChange{Step: catalog.DatabaseCreated, ID: record.ID, Name: record.Name}, func(tx pgx.Tx) (err error) {
		if stamp, err = s.sendCreation(ctx, tx, record, from); err != nil {
			return err
		}
		if beside != nil {
			err = s.lockWhileOpen(ctx, beside.term, record.Name)
		}
		committing = err == nil
		return err
	})
	if committing && beside != nil {
		s.unlock()
	}
	if err != nil && !(committing && first.IsClosed()) {
		return err
	}
	if err == nil {
		s.mu.Update(func() { s.unvetted[record.ID] = stamp })
		s.noteRecord(record)
	}
	if beside != nil {
		s.mu.Update(beside.recorded)
	}
	if err != nil {
		s.fail(err) // the next connection reads whether it is recorded
		return err
	}
	s.cfg.Logger.Info("database created", "database", record.Name, "id", record.ID.String())
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.ended, cancel)()
	if err := s.mu.Await(ctx, func() bool { return !s.isReleased(record.ID) }); err != nil {
		return fmt.Errorf("wait until database %s is connected: %w", record.Name, err)
	}
	return nil
}

// sendCreation writes the image and the record of a database into a transaction. It returns the database's stamp: see
// catalog.PresentDatabase.
func (s *Set) sendCreation(ctx context.Context, tx pgx.Tx, record catalog.Database, image io.Reader) (stamp string, err error) {
	if err := catalog.SendDatabaseImage(ctx, tx, record.ID, image); err != nil {
		return "", err
	}
	census, err := catalog.TakeCensus(ctx, tx.Conn())
	if err != nil {
		return "", err
	}
	present := census.WithOID(record.OID)
	if present == nil || present.Name != record.Name {
		return "", errors.New("a direct connection has dropped or renamed the database meanwhile")
	}
	return present.Stamp, catalog.RecordDatabase(ctx, tx, s.instance, record)
}

// lockWhileOpen takes the lock for changes if the fences are open in a term. They then stay open, so a transfer waits
// for a commit that is made under the lock.
func (s *Set) lockWhileOpen(ctx context.Context, term paxosgroup.Ballot, name string) error {
	if err := s.lock(ctx); err != nil {
		return err
	}
	if s.fence == nil || s.standing().Proposing != term {
		s.unlock()
		return refusal("40001", "Repeat the command.", "cannot replicate database %q while the leader changes", name)
	}
	return nil
}

// pacedReader calls wait after each imageWindowBytes.
type pacedReader struct {
	io.Reader
	wait func() error
	read int // since the last wait
}

// Read implements io.Reader.
func (p *pacedReader) Read(b []byte) (int, error) {
	if p.read >= imageWindowBytes {
		if err := p.wait(); err != nil {
			return 0, err
		}
		p.read = 0
	}
	n, err := p.Reader.Read(b)
	p.read += n
	return n, err
}
