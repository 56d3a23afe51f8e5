package restore

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/snapshot/snapshotpb"
)

// Database is a replicated database at some slot. The zero value is the first one, whose name the archive does not have.
type Database struct {
	ID   entry.Database
	Name string

	created paxosgroup.Slot // of main's log; 0: the image has the database
}

// databaseChange is a creation, a renaming or a drop.
type databaseChange struct {
	slot paxosgroup.Slot
	catalog.DatabaseChange
}

// readDatabases finds out which further databases the image has, and what becomes of them up to the cut.
func (p *Plan) readDatabases(m *snapshotpb.Manifest) error {
	p.imageRoles = m.Globals
	for _, d := range m.Further {
		p.imageDatabases = append(p.imageDatabases, Database{ID: entry.Database(d.Id), Name: d.Name})
	}
	for _, slot := range upTo(p.mentions.databases, p.Cut[backup.MainGroup]) {
		err := p.databaseChanges(slot, func(c catalog.DatabaseChange) error {
			if c.Step != catalog.DatabasePart {
				p.changes = append(p.changes, databaseChange{slot, c})
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// databaseChanges yields those of the transaction in a slot of main's log.
func (p *Plan) databaseChanges(slot paxosgroup.Slot, yield func(catalog.DatabaseChange) error) error {
	return p.messages(slot, entry.DatabasePrefix, func(content []byte) error {
		c, err := catalog.DecodeDatabaseChange(content)
		if err != nil {
			return err
		}
		return yield(c)
	})
}

// Further lists the further databases at the cut, by name.
func (p *Plan) Further() []Database { return p.furtherAt(p.Cut[backup.MainGroup]) }

// furtherAt is Further for a slot between the image and the cut.
func (p *Plan) furtherAt(slot paxosgroup.Slot) []Database {
	all := slices.Clone(p.imageDatabases)
	for _, c := range p.changes {
		switch i := slices.IndexFunc(all, func(d Database) bool { return d.ID == c.ID }); {
		case c.slot > slot:
		case c.Step == catalog.DatabaseCreated && i < 0:
			all = append(all, Database{ID: c.ID, Name: c.Name, created: c.slot})
		case c.Step == catalog.DatabaseRenamed && i >= 0:
			all[i].Name = c.Name
		case c.Step == catalog.DatabaseDropped && i >= 0:
			all = slices.Delete(all, i, i+1)
		}
	}
	slices.SortFunc(all, func(a, b Database) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// NameAt returns the name of a further database in such a slot; empty if there is no such database.
func (p *Plan) NameAt(id entry.Database, slot paxosgroup.Slot) string {
	for _, d := range p.furtherAt(slot) {
		if d.ID == id {
			return d.Name
		}
	}
	return ""
}

// Selection says which databases a restore makes. The zero value is the first one.
type Selection struct {
	Named string // a further one, as it is called at the target
	All   bool
}

// Select returns the databases of a selection. If the first database is among them, it comes first.
func (p *Plan) Select(s Selection) ([]Database, error) {
	further := p.Further()
	switch {
	case s.All:
		return append([]Database{{}}, further...), p.checkWhole()
	case s.Named == "":
		return []Database{{}}, nil
	}
	if i := indexOf(further, s.Named); i >= 0 {
		return further[i : i+1], nil
	}
	for _, c := range slices.Backward(p.changes) {
		if p.NameAt(c.ID, c.slot-1) != s.Named {
			continue
		}
		why := fmt.Errorf("database %q was dropped in slot %d", s.Named, c.slot)
		if c.Step == catalog.DatabaseRenamed {
			why = fmt.Errorf("database %q was renamed to %q in slot %d, and --database takes its name at the target", s.Named, c.Name, c.slot)
		}
		return nil, &UnreachableError{Why: why, Nearest: Target{Kind: Before, Slot: c.slot}}
	}
	why := fmt.Sprintf("at the target the cluster has no further database %q", s.Named)
	if len(further) > 0 {
		why += ", but " + Names(further)
	}
	return nil, &UnreachableError{Why: errors.New(why + ". For the database of postgres.dsn, leave out --database. paxosctl backup find --op ddl shows when one was created, renamed or dropped")}
}

func indexOf(all []Database, name string) int {
	return slices.IndexFunc(all, func(d Database) bool { return d.Name == name })
}

// Names returns the names of further databases as a list in text.
func Names(further []Database) string {
	names := make([]string, len(further))
	for i, d := range further {
		names[i] = fmt.Sprintf("%q", d.Name)
	}
	return strings.Join(names, ", ")
}

// checkWhole refuses a log with commits of a database whose beginning the archive lacks.
func (p *Plan) checkWhole() error {
	for id, slot := range p.mentions.firstCommits {
		if slot <= p.Cut[backup.MainGroup] && p.NameAt(id, slot) == "" {
			return &UnreachableError{Why: fmt.Errorf("slot %d is a commit in database %s, which is neither in image %s nor created after it: choose a target after the next image", slot, id, p.Image.ID)}
		}
	}
	return nil
}
