package globals

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"

	"quorate/replication/wal"
)

// Sightings say where the commits that a Watcher has reported may have an effect, and what else has happened in the
// further databases.
type Sightings struct {
	Databases bool // the list of the server's databases may have changed
	Shared    bool // a catalog of the whole server may have, and so the State of each database
	InFurther bool // a commit in a further database has changed such a catalog
	Local     bool // some of the commits have no replication origin

	In map[uint32]Sighting // by the OID of a further database
}

// Sighting is what has happened in one database.
type Sighting struct {
	Wrote   bool // a row was changed, or a change was committed
	Drew    bool // a sequence has moved
	Suspect bool // a reported commit was made here
}

// Files are those of the catalogs that a Watcher follows in a further database.
type Files struct{ EventTriggers, Indexes uint32 }

const selectFiles = "SELECT pg_catalog.pg_relation_filenode('pg_catalog.pg_event_trigger'), pg_catalog.pg_relation_filenode('pg_catalog.pg_index')"

// LocateFiles looks them up in the database to which conn leads.
func LocateFiles(ctx context.Context, conn Conn) (f Files, err error) {
	if err := conn.QueryRow(ctx, selectFiles).Scan(&f.EventTriggers, &f.Indexes); err != nil {
		return f, fmt.Errorf("look up the files of catalogs: %w", err)
	}
	return f, nil
}

// Follow names the further databases by their OIDs, for the next calls of Commits.
func (w *Watcher) Follow(files map[uint32]Files) { w.beside.files = files }

// Sightings returns what the calls of Commits have found since the last call of this method.
func (w *Watcher) Sightings() (found Sightings) {
	found, w.beside.found = w.beside.found, Sightings{}
	return found
}

// beside is the part of a Watcher that collects Sightings.
type beside struct {
	files             map[uint32]Files
	found             Sightings
	unseen            uint64 // a transaction with a lower id may have written anything
	shared, databases writerSet
}

// writerSet has the running transactions that have written some catalogs.
type writerSet struct {
	xids map[uint64]bool
	max  uint64
}

// add reports false if the set had to forget the earlier ones.
func (s *writerSet) add(xid uint64) (kept bool) {
	if kept = len(s.xids) < writersMax; !kept || s.xids == nil {
		s.xids = make(map[uint64]bool)
	}
	s.xids[xid], s.max = true, max(s.max, xid)
	return kept
}

// has reports whether the transaction of a commit record may be in the set, or one of its subtransactions.
func (s *writerSet) has(xid uint64, r wal.Record) bool {
	if s.xids[xid] || xid >= s.max {
		return s.xids[xid]
	}
	below, whole := subtransactions(r)
	return !whole || slices.ContainsFunc(below, func(sub uint32) bool { return s.xids[xid+uint64(sub-uint32(xid))] })
}

// begin is locate for a Watcher that has missed a part of the WAL.
func (w *Watcher) begin(ctx context.Context) error {
	err := w.locate(ctx)
	w.beside.unseen = w.unseen
	return err
}

func (b *beside) note(database uint32, change func(*Sighting)) {
	if b.found.In == nil {
		b.found.In = make(map[uint32]Sighting)
	}
	s := b.found.In[database]
	change(&s)
	b.found.In[database] = s
}

// noteBlock takes a record that changes a row or a sequence. It reports whether that makes a suspect in a further database.
func (w *Watcher) noteBlock(xid uint64, r wal.Record, tablespace, database, file uint32) (suspect bool) {
	b := &w.beside
	if tablespace == globalTablespace {
		if file != w.dependencies && !b.shared.add(xid) || file == w.databases && !b.databases.add(xid) {
			b.unseen = w.newest + 1
		}
		return false
	}
	files, further := b.files[database]
	if !further {
		return false
	}
	drew, op := r.Manager() == wal.ManagerSequence, r.Info()&operation
	b.note(database, func(s *Sighting) { s.Wrote, s.Drew = true, s.Drew || drew })
	return file == files.EventTriggers || file == files.Indexes && r.Manager() == wal.ManagerHeap && (op == heapUpdate || op == heapHotUpdate)
}

// noteCommit takes the record of a commit that is reported.
func (b *beside) noteCommit(xid uint64, r wal.Record) {
	database, origin, known := placeOfCommit(r)
	shared, unknown := b.shared.has(xid, r), xid < b.unseen || !known
	b.found.Databases = b.found.Databases || unknown || b.databases.has(xid, r)
	b.found.Shared = b.found.Shared || unknown || shared
	b.found.Local = b.found.Local || !origin
	if _, further := b.files[database]; further {
		b.found.InFurther = b.found.InFurther || shared
		b.note(database, func(s *Sighting) { s.Wrote, s.Suspect = true, true })
	}
}

// noteEnd takes the record of any commit or abort. What a long transaction wrote becomes visible only now.
func (b *beside) noteEnd(xid uint64, r wal.Record) {
	if len(b.files) > 0 && !wal.ChangesNothing(r) {
		database, _, _ := placeOfCommit(r)
		if _, further := b.files[database]; further {
			b.note(database, func(s *Sighting) { s.Wrote = true })
		}
	}
	delete(b.shared.xids, xid)
	delete(b.databases.xids, xid)
}

// placeOfCommit returns the database that a commit record names, as each does with wal_level = logical, and
// whether it has a replication origin.
func placeOfCommit(r wal.Record) (database uint32, origin, known bool) {
	data, origin := commitData(r)
	if len(data) < 8 || binary.LittleEndian.Uint32(data)&xactHasDatabase == 0 {
		return 0, origin, false
	}
	return binary.LittleEndian.Uint32(data[4:]), origin, true
}
