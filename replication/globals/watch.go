package globals

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/wal"
	"quorate/replication/xid"
)

// Watcher finds in the WAL the commits that may have changed the State. It errs only to one
// side: a commit that it does not report has written neither a catalog of the whole server nor
// an event trigger, except for what pg_shdepend says of the objects that it has created or dropped.
// It also reports those that may have made an index valid or invalid, which no event trigger tells of either.
type Watcher struct {
	conn   *pgx.Conn
	reader *wal.Reader

	eventTriggers uint32 // files of catalogs
	dependencies  uint32
	indexes       uint32
	databases     uint32
	exact         bool

	newest    uint64          // transaction id, by which those of the WAL get their epoch
	unseen    uint64          // a transaction with a lower id may have written unnoticed
	writers   map[uint64]bool // transactions and subtransactions that have written such a catalog
	writerMax uint64
	deleter   uint64 // see followsDeletion; 0: none
	committed []uint64
	beside    beside
	lost      error // why the WAL cannot be followed, until the Watcher has begun anew at its end
}

// writersMax bounds Watcher.writers, in which subtransactions that commit stay behind.
const writersMax = 4096

// NewWatcher watches the commits that end after a position, at which a record begins.
func NewWatcher(ctx context.Context, conn *pgx.Conn, from uint64) (*Watcher, error) {
	reader, err := wal.NewReader(ctx, conn.PgConn())
	if err != nil {
		return nil, fmt.Errorf("watch for changes of roles: %w", err)
	}
	reader.Seek(from)
	w := &Watcher{conn: conn, reader: reader, writers: map[uint64]bool{}}
	return w, w.begin(ctx)
}

// Resume continues in another session with the same database, where the Watcher has stopped.
func (w *Watcher) Resume(ctx context.Context, conn *pgx.Conn) error {
	w.conn = conn
	return w.reader.Resume(ctx, conn.PgConn())
}

// OnlyCertain makes the Watcher err to the other side, for a caller that cannot examine what is
// reported: it reports only the commits that it has seen write such a catalog. pg_shdepend does not
// count, because DROP TABLE and CREATE TYPE write it as REASSIGN OWNED does. Nor does pg_index.
func (w *Watcher) OnlyCertain() { w.exact = true }

// PageBytes returns the size of the WAL's pages.
func (w *Watcher) PageBytes() uint64 { return w.reader.PageBytes() }

// locate looks up the files of catalogs, and suspects all transactions that have begun so far.
func (w *Watcher) locate(ctx context.Context) error {
	// A snapshot does not tell the id that comes next, but age counts up to it.
	err := w.conn.QueryRow(ctx, `SELECT pg_catalog.pg_relation_filenode('pg_catalog.pg_event_trigger'), pg_catalog.pg_relation_filenode('pg_catalog.pg_shdepend'),
		pg_catalog.pg_relation_filenode('pg_catalog.pg_index'), pg_catalog.pg_relation_filenode('pg_catalog.pg_database'), x::text::bigint + pg_catalog.age(x::xid)
		FROM pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot()) x`).Scan(&w.eventTriggers, &w.dependencies, &w.indexes, &w.databases, &w.unseen)
	if err != nil {
		return fmt.Errorf("watch for changes of roles: %w", err)
	}
	w.newest, w.deleter = w.unseen, 0
	clear(w.writers)
	return nil
}

// SuspectRunning makes Commits report the transactions that have begun so far, whatever they write. It
// returns an id above theirs.
func (w *Watcher) SuspectRunning(ctx context.Context) (below uint64, err error) {
	err = w.locate(ctx)
	return w.unseen, err
}

// Commits returns those that may have changed the State, among all that were on disk when the
// call began and that no earlier call has covered. If the WAL cannot be followed, lost says why,
// and any commit may have.
func (w *Watcher) Commits(ctx context.Context) (xids []uint64, lost, err error) {
	return w.CommitsFor(ctx, wal.Need{})
}

// CommitsFor is Commits, among those that were on disk at the moment that need names.
func (w *Watcher) CommitsFor(ctx context.Context, need wal.Need) (xids []uint64, lost, err error) {
	if w.lost == nil {
		if err = w.reader.ReadFor(ctx, need, math.MaxUint64, w); errors.Is(err, wal.ErrUnexpected) {
			w.lost = err
		}
	}
	if lost = w.lost; lost != nil {
		if err = w.reader.SeekEnd(ctx); err == nil {
			err = w.begin(ctx)
		}
	}
	if err != nil {
		return nil, lost, fmt.Errorf("watch for changes of roles: %w", err)
	}
	xids, w.committed, w.lost = w.committed, nil, nil
	return xids, lost, nil
}

// Relocate notices that VACUUM FULL or CLUSTER has given pg_event_trigger, pg_index or pg_database another file.
func (w *Watcher) Relocate(ctx context.Context) error {
	var eventTriggers, indexes, databases uint32
	err := w.conn.QueryRow(ctx, selectFiles+", pg_catalog.pg_relation_filenode('pg_catalog.pg_database')").Scan(&eventTriggers, &indexes, &databases)
	if err != nil || eventTriggers == w.eventTriggers && indexes == w.indexes && databases == w.databases {
		return err
	}
	return w.begin(ctx)
}

// From access/xact.h, access/heapam_xlog.h and access/xlogrecord.h.
const (
	operation = 0x70

	xactCommit      = 0x00
	xactAbort       = 0x20
	xactHasInfo     = 0x80
	xactHasDatabase = 1 << 0
	xactHasSubxacts = 1 << 1

	heapInsert       = 0x00
	heapDelete       = 0x10
	heapUpdate       = 0x20
	heapHotUpdate    = 0x40
	heap2MultiInsert = 0x50

	blockIDMax       = 32
	blockHasImage    = 0x10
	imageHasHole     = 0x01
	imageCompressed  = 0x04 | 0x08 | 0x10
	globalTablespace = 1664

	// prefixBytes include the first block's file, or the flags of a commit.
	prefixBytes = wal.HeaderBytes + 32
)

// Wants implements wal.Visitor.
func (w *Watcher) Wants(header wal.Record) uint64 {
	op := header.Info() & operation
	switch manager := header.Manager(); {
	case manager == wal.ManagerXact && op == xactCommit && w.exact:
		return wal.PrefixBytesMax // for its subtransactions
	case manager == wal.ManagerXact && (op == xactCommit || op == xactAbort),
		manager == wal.ManagerHeap && (op == heapInsert || op == heapDelete || op == heapUpdate || op == heapHotUpdate),
		manager == wal.ManagerHeap2 && op == heap2MultiInsert,
		manager == wal.ManagerSequence && len(w.beside.files) > 0:
		return prefixBytes
	}
	return 0
}

// Visit implements wal.Visitor.
func (w *Watcher) Visit(r wal.Record) error {
	xid := xid.Extend(r.Xid(), w.newest)
	w.newest = max(w.newest, xid)
	op := r.Info() & operation
	if r.Manager() == wal.ManagerXact {
		if op == xactCommit && w.wrote(xid, r) {
			w.committed = append(w.committed, xid)
			w.beside.noteCommit(xid, r)
		}
		w.beside.noteEnd(xid, r)
		delete(w.writers, xid)
		return nil
	}
	tablespace, database, file, ok := firstBlock(r)
	if !ok {
		return fmt.Errorf("%w: a change of a row that names no block", wal.ErrUnexpected)
	}
	if w.noteBlock(xid, r, tablespace, database, file) {
		w.writers[xid], w.writerMax = true, max(w.writerMax, xid)
	}
	if r.Manager() == wal.ManagerSequence {
		return nil
	}
	// New objects, temporary tables too, only add their owners, and dropped ones lose them. REASSIGN OWNED changes them.
	dropped := w.followsDeletion(xid, r.Manager() == wal.ManagerHeap && op == heapDelete, tablespace == globalTablespace)
	harmless := r.Manager() == wal.ManagerHeap2 || op == heapInsert || dropped || w.exact
	validity := file == w.indexes && r.Manager() == wal.ManagerHeap && (op == heapUpdate || op == heapHotUpdate) && !w.exact
	if tablespace == globalTablespace && !(file == w.dependencies && harmless) || database == w.reader.Database && (file == w.eventTriggers || validity) {
		w.writers[xid], w.writerMax = true, max(w.writerMax, xid)
	}
	if len(w.writers) > writersMax {
		w.unseen = max(w.unseen, w.writerMax+1)
		clear(w.writers)
	}
	return nil
}

// followsDeletion takes each change of a row, and reports whether it is a deletion that follows one in a database, with
// no other kind of change by the same transaction in between. That is how a dropped object leaves pg_shdepend: after its own row.
// REASSIGN OWNED to the bootstrap superuser deletes there too, but it has just updated the object's row.
//
// Only one transaction is remembered. If another one deletes in between, the drop is reported, which merely costs time.
func (w *Watcher) followsDeletion(xid uint64, deletes, shared bool) bool {
	switch {
	case deletes && shared:
		return w.deleter == xid
	case deletes:
		w.deleter = xid
	case w.deleter == xid:
		w.deleter = 0
	}
	return false
}

// wrote reports whether the transaction of a commit record counts as having written such a catalog.
func (w *Watcher) wrote(xid uint64, r wal.Record) bool {
	if w.writers[xid] || xid < w.unseen && !w.exact {
		return true
	}
	if xid >= w.writerMax { // a subtransaction has a higher id than its transaction
		return false
	}
	below, whole := subtransactions(r)
	if !w.exact || !whole {
		return len(below) > 0 || !whole
	}
	return slices.ContainsFunc(below, func(sub uint32) bool { return w.writers[xid+uint64(sub-uint32(xid))] })
}

// firstBlock returns the file of the first block that a record changes.
func firstBlock(r wal.Record) (tablespace, database, file uint32, ok bool) {
	b := r[wal.HeaderBytes:]
	if len(b) < 4+12 || b[0] > blockIDMax {
		return 0, 0, 0, false
	}
	at := 4
	if b[1]&blockHasImage != 0 {
		at += 5
		if info := b[at-1]; info&imageHasHole != 0 && info&imageCompressed != 0 {
			at += 2
		}
	}
	if len(b) < at+12 {
		return 0, 0, 0, false
	}
	return binary.LittleEndian.Uint32(b[at:]), binary.LittleEndian.Uint32(b[at+4:]), binary.LittleEndian.Uint32(b[at+8:]), true
}

// subtransactions returns those that a commit record lists. whole is false if there may be others.
func subtransactions(r wal.Record) (xids []uint32, whole bool) {
	if r.Info()&xactHasInfo == 0 {
		return nil, true
	}
	if data, _ := commitData(r); data != nil {
		return listedAfter(data)
	}
	return nil, false
}

// commitData returns the part of a commit record that begins with its flags; nil if it is not found. origin says
// that the record has a replication origin.
func commitData(r wal.Record) (data []byte, origin bool) {
	// Headers of the origin, the top transaction, and the long and short form of the data.
	ids, lengths := []byte{253, 252, 254, 255}, []int{3, 5, 5, 2}
	for b := r[wal.HeaderBytes:]; len(b) > 0 && r.Info()&xactHasInfo != 0; {
		i := slices.Index(ids, b[0])
		const flagsAt = 8 // behind the time
		if i < 0 || len(b) < lengths[i]+flagsAt+4 {
			break
		}
		if b, origin = b[lengths[i]:], origin || i == 0; ids[i] >= 254 {
			return b[flagsAt:], origin
		}
	}
	return nil, origin
}

// listedAfter is subtransactions for the part of a commit record that begins with its flags.
func listedAfter(b []byte) (xids []uint32, whole bool) {
	flags, at := binary.LittleEndian.Uint32(b), 4
	if flags&xactHasSubxacts == 0 {
		return nil, true
	}
	if flags&xactHasDatabase != 0 {
		at += 8
	}
	if len(b) < at+4 {
		return nil, false
	}
	count := int(binary.LittleEndian.Uint32(b[at:]))
	for b = b[at+4:]; len(xids) < count && len(b) >= 4; b = b[4:] {
		xids = append(xids, binary.LittleEndian.Uint32(b))
	}
	return xids, len(xids) == count
}
