package restore

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"quorate/backup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/snapshot"
	"quorate/snapshot/packed"
)

// A restore of all databases is that of the first one, with a Loaded for each further database beside it. They
// are replayed together, because they share the server's roles: a later schema change may use a name that an earlier
// one knew as another role's.

// all returns l and the further databases that are restored with it.
func (l *Loaded) all() []*Loaded { return append([]*Loaded{l}, l.Further...) }

// addFurther adds the databases that are restored with the first one.
func (l *Loaded) addFurther(further []Database) {
	for _, d := range further {
		cfg := l.cfg
		cfg.Database, cfg.Name = furtherName(cfg.Database, d.ID), d.Name
		l.Further = append(l.Further, &Loaded{Plan: l.Plan, Database: d, cfg: cfg})
	}
}

// furtherName is what a further database is called while it is restored beside a first one.
func furtherName(first string, id entry.Database) string { return first + "_" + id.String() }

// named adds the name of a further database to an error.
func (l *Loaded) named(err error) error {
	if err == nil || l.Database.ID == entry.FirstDatabase {
		return err
	}
	return fmt.Errorf("database %q: %w", l.Database.Name, err)
}

// Remarks returns the notes about all databases.
func (l *Loaded) Remarks() []string {
	notes := slices.Clone(l.Notes)
	for _, f := range l.Further {
		for _, note := range slices.Concat(f.Manifest.Notes, f.Notes) {
			if !slices.Contains(l.Notes, note) {
				notes = append(notes, fmt.Sprintf("database %q: %s", f.Database.Name, note))
			}
		}
	}
	return notes
}

// start returns the slots that the database's image holds.
func (l *Loaded) start() backup.Cut {
	cut := l.Plan.Image.Cut()
	cut[backup.MainGroup] = max(cut[backup.MainGroup], l.Database.created)
	return cut
}

// resumeFurther finds the further databases of an interrupted restore, whose first one is at some slots. It reports
// whether that restore can go on: a database cannot be begun once the roles have changed since its image.
func (s *server) resumeFurther(ctx context.Context, l *Loaded, at backup.Cut) (bool, error) {
	var kept []string
	for _, f := range l.Further {
		key, own, err := s.interrupted(ctx, f.cfg.Database)
		if err != nil {
			return false, err
		}
		if f.Resumed = key == f.attempt().key() && l.Plan.Cut.Covers(own); f.Resumed {
			kept = append(kept, f.cfg.Database)
		} else if at[backup.MainGroup] > f.start()[backup.MainGroup] {
			return false, nil
		}
	}
	return true, s.discardFurther(ctx, kept)
}

// unpack writes the image in a database's creation to a file, and opens it.
func (l *Loaded) unpack(path string) (*packed.Image, error) {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, err
	}
	err = l.Plan.databaseChanges(l.Database.created, func(c catalog.DatabaseChange) (err error) {
		if c.Step == catalog.DatabasePart && c.ID == l.Database.ID {
			_, err = file.Write(c.Data)
		}
		return err
	})
	if err = errors.Join(err, file.Close()); err != nil {
		return nil, err
	}
	image, err := packed.Open(path)
	if errors.Is(err, snapshot.ErrCorrupt) { // which is not wrapped, or the archive's image would be given up
		return nil, &UnreachableError{Why: fmt.Errorf("slot %d creates the database without a usable image, so choose a target after the next image: %v", l.Database.created, err.Error())}
	}
	return image, err
}
