package sequence

import (
	"context"
	"encoding/binary"
	"fmt"

	"github.com/jackc/pgx/v5/pgconn"

	serverwal "quorate/replication/wal"
)

// wal extracts what the server's WAL says about sequences: everything that moves a sequence
// writes a record with the last value that will be handed out before the next record.
type wal struct {
	conn   *pgconn.PgConn
	reader *serverwal.Reader
	moves  []move

	logical bool // the WAL says which objects each command has changed
	touched touched
}

// errWAL: the WAL cannot be followed from the last position.
var errWAL = serverwal.ErrUnexpected

// move is what one record says about a sequence.
type move struct {
	file   file
	xid    uint32 // of the transaction, or subtransaction; 0: it has none
	value  int64  // the last value that is handed out without another record
	called bool
}

// file identifies a relation's file in the database, until the relation is rewritten.
type file struct{ tablespace, node uint32 }

// prepare determines the format of the server's WAL.
func (w *wal) prepare(ctx context.Context) (err error) {
	r := w.conn.ExecParams(ctx, "SELECT pg_catalog.current_setting('wal_level')", nil, nil, nil, nil).Read()
	if r.Err != nil {
		return r.Err
	}
	w.logical = string(r.Rows[0][0]) == "logical"
	if w.reader != nil {
		return w.reader.Resume(ctx, w.conn)
	}
	w.reader, err = serverwal.NewReader(ctx, w.conn)
	return err
}

// begin starts at the current end of the WAL.
func (w *wal) begin(ctx context.Context) error {
	w.touched.lose()
	return w.reader.SeekEnd(ctx)
}

// moved returns, in order, the moves in the WAL that is on disk at the moment that need names
// and was not read before; errWAL if that is more than bytesMax.
func (w *wal) moved(ctx context.Context, need serverwal.Need, bytesMax uint64) ([]move, error) {
	w.moves = nil
	if !w.logical {
		w.touched.lose()
	}
	if err := w.reader.ReadFor(ctx, need, bytesMax, w); err != nil {
		return nil, err
	}
	return w.moves, nil
}

// The parts of a record that matter.
const (
	sequenceData  = 12 + sequenceTuple // the file, and the sequence's row at the end of the record
	sequenceTuple = 24 + 17
)

// Wants implements wal.Visitor.
func (w *wal) Wants(header serverwal.Record) uint64 {
	switch {
	case header.Manager() == serverwal.ManagerSequence:
		return header.Length()
	case header.Invalidates():
		return min(header.Length(), serverwal.PrefixBytesMax)
	}
	return 0
}

// Visit implements wal.Visitor.
func (w *wal) Visit(record serverwal.Record) error {
	if record.Invalidates() {
		return w.noteChanges(record)
	}
	return w.noteMove(record)
}

// noteChanges notes which objects of this database a command has changed.
func (w *wal) noteChanges(record serverwal.Record) error {
	if record.Xid() == 0 { // VACUUM has updated statistics in place
		return nil
	}
	if uint64(len(record)) < record.Length() {
		w.touched.lose()
		return nil
	}
	oids, err := record.Invalidated(w.reader.Database)
	w.touched.add(record.Xid(), oids)
	return err
}

// noteMove notes a move, if it concerns a sequence of this database.
func (w *wal) noteMove(record serverwal.Record) error {
	if len(record) < serverwal.HeaderBytes+sequenceData {
		return fmt.Errorf("%w: %d bytes for a sequence", errWAL, len(record))
	}
	data := record[len(record)-sequenceData:]
	row := data[12:]
	if columns := binary.LittleEndian.Uint16(row[18:]) & 0x7FF; columns != 3 || row[22] != 24 {
		return fmt.Errorf("%w: a sequence with %d columns at %d", errWAL, columns, row[22])
	}
	if binary.LittleEndian.Uint32(data[4:]) != w.reader.Database {
		return nil
	}
	w.moves = append(w.moves, move{
		xid:    record.Xid(),
		file:   file{binary.LittleEndian.Uint32(data), binary.LittleEndian.Uint32(data[8:])},
		value:  int64(binary.LittleEndian.Uint64(row[24:])),
		called: row[40] != 0,
	})
	return nil
}
