package snapshot

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/snapshot/snapshotpb"
)

// An image has all replicated databases of a server at one slot. Each further database is an image of its own, with its
// own number and manifest, which lasts no longer than that of the first database.

// FurtherDatabase names a further database, as it is called at the image's slot.
type FurtherDatabase struct {
	ID   entry.Database
	Name string
}

// Further is the snapshot of a further database.
type Further struct {
	FurtherDatabase
	ConnString, SnapshotName string
	// Release, if set, ends this snapshot before Exported.Release does. It may be called again.
	Release func()
}

// in returns the snapshot of a further database as one that stands alone.
func (e *Exported) in(f Further) *Exported {
	one := *e
	one.ConnString, one.SnapshotName, one.Release = f.ConnString, f.SnapshotName, f.Release
	one.Further, one.Verify = nil, nil
	if one.Release == nil {
		one.Release = func() {}
	}
	return &one
}

func furtherOf(listed []*snapshotpb.FurtherDatabase) (all []FurtherDatabase) {
	for _, d := range listed {
		all = append(all, FurtherDatabase{ID: entry.Database(d.Id), Name: d.Name})
	}
	return all
}

// prepareFurther adds the images of the further databases to that of the first.
func (s *Server) prepareFurther(ctx context.Context, first *image) error {
	for _, f := range first.exported.Further {
		s.mu.Lock()
		s.last++
		id := s.last
		s.mu.Unlock()
		img := s.newImage(ctx, id, first.exported.in(f), first.protected)
		img.database = f.Name
		first.further = append(first.further, img)
		if err := s.prepare(ctx, img); err != nil {
			return img.named(err)
		}
		img.disconnect() // it may be long until its turn
		first.manifest.Further = append(first.manifest.Further, &snapshotpb.FurtherDatabase{Id: uint64(f.ID), Name: f.Name, Manifest: img.manifest})
	}
	return nil
}

// named adds the name of a further database to an error.
func (img *image) named(err error) error { return inDatabase(img.database, err) }

func inDatabase(name string, err error) error {
	if name == "" || err == nil {
		return err
	}
	return fmt.Errorf("database %q: %w", name, err)
}

// completeFurther ends the sessions of the image in a further database, which may then be dropped or renamed.
func (img *image) completeFurther(ctx context.Context) error {
	// checkTypes has found the database by its name. It has kept that name if the session of the snapshot is still there.
	conn, err := img.adopt(ctx, pgx.ReadOnly)
	if err != nil {
		return err
	}
	pgsession.Close(conn)
	img.disconnect()
	img.exported.Release()
	img.completed.Store(true)
	return nil
}

// furtherLoaders returns a loader for each further database that the caller wants.
func (l *loader) furtherLoaders(ctx context.Context) (all []*loader, _ error) {
	for _, d := range l.m.Further {
		if l.cfg.Further == nil {
			return nil, errors.New("the image has several databases, and only one was expected")
		}
		if d.Manifest == nil || d.Id == 0 || d.Name == "" {
			return nil, fmt.Errorf("%w: the manifest of database %q is incomplete", ErrCorrupt, d.Name)
		}
		cfg := *l.cfg
		cfg.ConnString, cfg.Name, cfg.AsFurther, cfg.Resume = "", d.Name, true, ""
		cfg.Create, cfg.Brings, cfg.Found, cfg.Omit, cfg.Further = nil, nil, nil, nil, nil
		if !l.cfg.Further(FurtherDatabase{ID: entry.Database(d.Id), Name: d.Name}, &cfg) {
			if _, err := l.client.Complete(ctx, &snapshotpb.CompleteRequest{Image: d.Manifest.Image}); err != nil {
				return nil, fmt.Errorf("pass over database %q: %w", d.Name, err)
			}
			continue
		}
		if err := cfg.setDefaults(); err != nil {
			return nil, inDatabase(d.Name, err)
		}
		further := newLoader(&cfg, l.client, d.Manifest, l.tally)
		further.database, further.release = d.Name, func() {}
		all = append(all, further)
	}
	return all, nil
}
