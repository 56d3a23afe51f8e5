package snapshot

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/replication/replay"
	"quorate/snapshot/snapshotpb"
)

// rowsMax is the number of callers of Rows served at the same time. Each of them holds
// back vacuum.
const rowsMax = 2

// rowsBytes is the approximate size of one answer.
const rowsBytes = 256 << 10

// Rows implements the service.
func (s *Server) Rows(stream grpc.BidiStreamingServer[snapshotpb.RowsRequest, snapshotpb.RowsReply]) error {
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	if err := s.admit(first); err != nil {
		return err
	}
	s.mu.Lock()
	busy := s.rows >= rowsMax
	if !busy {
		s.rows++
	}
	s.mu.Unlock()
	if busy {
		return status.Errorf(codes.ResourceExhausted, "rows are being read for %d regions already", rowsMax)
	}
	defer func() {
		s.mu.Lock()
		s.rows--
		s.mu.Unlock()
	}()
	ctx := stream.Context()
	defer s.cfg.HoldSchemaChanges()() // a repair is short, and costs a whole image if it fails
	exported, err := s.cfg.Source.Open(forRegion(ctx))
	if err != nil {
		return statusOf(fmt.Errorf("hold the database at a slot: %w", err))
	}
	defer exported.Release()
	in := &rowSessions{}
	defer in.close()
	if err := in.enter(ctx, exported, 0); err != nil {
		return statusOf(err)
	}
	opened := &snapshotpb.RowsReply{Slot: exported.Slot, Shards: exported.Shards}
	for _, f := range exported.Further { // a caller of release 0.10 asks only for the databases in this list
		opened.Further = append(opened.Further, &snapshotpb.FurtherDatabase{Id: uint64(f.ID), Name: f.Name})
	}
	s.cfg.Logger.Info("sending rows to another region", "slot", exported.Slot)
	if err := stream.Send(opened); err != nil {
		return err
	}
	for {
		req, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if req.Table == nil {
			return status.Error(codes.InvalidArgument, "no table given")
		}
		if err := in.enter(ctx, exported, entry.Database(req.Database)); err != nil {
			return statusOf(err)
		}
		w := &rowsWriter{stream: stream}
		n, err := in.reader.Copy(ctx, replay.RowsQuery{Schema: req.Table.Schema, Table: req.Table.Name, Columns: req.Columns, Key: req.Key, Values: req.Values}, w)
		if unfit, ok := errors.AsType[*replay.UnfitError](err); ok {
			return status.Error(codes.OutOfRange, unfit.Why)
		}
		if err == nil {
			err = unlock(ctx, in.catalogs) // a session learns of schema changes when it takes a new lock
		}
		if err == nil {
			err = checkTables(ctx, in.catalogs, req.Table)
		}
		if err == nil {
			err = w.flush()
		}
		if err == nil {
			err = stream.Send(&snapshotpb.RowsReply{Last: true, Rows: uint64(n), Checksum: w.sum})
		}
		if err != nil {
			return statusOf(err)
		}
	}
}

// rowSessions read rows in one database at a time.
type rowSessions struct {
	database entry.Database
	reader   *replay.RowReader // nil: in none
	catalogs *pgx.Conn
}

// enter moves the sessions to a database, unless they are there.
func (s *rowSessions) enter(ctx context.Context, exported *Exported, id entry.Database) error {
	if s.reader != nil && s.database == id {
		return nil
	}
	s.close()
	if id != 0 {
		i := slices.IndexFunc(exported.Further, func(f Further) bool { return f.ID == id })
		if i < 0 {
			return status.Errorf(codes.NotFound, "there is no database %s at slot %d", id, exported.Slot)
		}
		exported = exported.in(exported.Further[i])
	}
	reader, err := replay.ConnectRows(ctx, exported.ConnString, exported.SnapshotName)
	if err != nil {
		return err
	}
	if s.catalogs, err = (&image{exported: exported}).conn(ctx); err != nil {
		reader.Close()
		return err
	}
	s.database, s.reader = id, reader
	return nil
}

func (s *rowSessions) close() {
	if s.reader != nil {
		s.reader.Close()
		pgsession.Close(s.catalogs)
		s.reader = nil
	}
}

// rowsWriter sends what is written to it.
type rowsWriter struct {
	stream grpc.BidiStreamingServer[snapshotpb.RowsRequest, snapshotpb.RowsReply]
	buf    []byte
	sum    uint32
}

// Write implements io.Writer.
func (w *rowsWriter) Write(p []byte) (int, error) {
	n := len(p)
	for len(p) > 0 {
		take := min(len(p), rowsBytes-len(w.buf))
		w.buf = append(w.buf, p[:take]...)
		p = p[take:]
		if len(w.buf) == rowsBytes {
			if err := w.flush(); err != nil {
				return n - len(p), err
			}
		}
	}
	return n, nil
}

func (w *rowsWriter) flush() error {
	if len(w.buf) == 0 {
		return nil
	}
	w.sum = crc32.Update(w.sum, castagnoli, w.buf)
	data := w.buf
	w.buf = nil // gRPC may still hold it
	return w.stream.Send(&snapshotpb.RowsReply{Data: data})
}

// Rows reads rows from another region's database, all at one slot. Only one goroutine
// may use it.
type Rows struct {
	Slot   uint64
	Shards []byte // as in Exported

	database entry.Database
	stream   grpc.BidiStreamingClient[snapshotpb.RowsRequest, snapshotpb.RowsReply]
	cancel   context.CancelFunc
}

// OpenRows makes the region behind client hold a snapshot of its database until Close,
// or until ctx ends.
func OpenRows(ctx context.Context, client grpc.ClientConnInterface, clusterID string) (*Rows, error) {
	ctx, cancel := context.WithCancel(ctx)
	r := &Rows{cancel: cancel}
	err := func() error {
		var err error
		if r.stream, err = snapshotpb.NewSnapshotClient(client).Rows(ctx); err != nil {
			return err
		}
		if err := r.stream.Send(&snapshotpb.RowsRequest{ClusterId: clusterID, Protocol: protocol, KnowsDatabases: true}); err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		reply, err := r.stream.Recv() // returns the error behind an EOF
		if err == nil {
			r.Slot, r.Shards = reply.Slot, reply.Shards
		}
		return err
	}()
	if err != nil {
		cancel()
		return nil, fmt.Errorf("open rows: %w", err)
	}
	return r, nil
}

// In returns the same Rows for the tables of another database; 0 is the first. The two share their goroutine, and
// are closed together. Going from one database to another costs the source two new sessions.
func (r *Rows) In(id entry.Database) *Rows {
	in := *r
	in.database = id
	return &in
}

// Copy writes the requested rows that exist, in COPY's text format, and returns their
// number. A *replay.UnfitError means that the tables differ.
func (r *Rows) Copy(_ context.Context, q replay.RowsQuery, w io.Writer) (int64, error) {
	n, err := r.copy(q, w)
	if code := status.Code(err); code == codes.OutOfRange || code == codes.NotFound { // NotFound: it lacks the database
		err = &replay.UnfitError{Why: "at the source " + status.Convert(err).Message()}
	}
	if err != nil {
		return 0, fmt.Errorf("fetch rows of %s.%s: %w", q.Schema, q.Table, err)
	}
	return n, nil
}

func (r *Rows) copy(q replay.RowsQuery, w io.Writer) (int64, error) {
	err := r.stream.Send(&snapshotpb.RowsRequest{Database: uint64(r.database), Table: &snapshotpb.Name{Schema: q.Schema, Name: q.Table}, Columns: q.Columns, Key: q.Key, Values: q.Values})
	if err != nil && !errors.Is(err, io.EOF) {
		return 0, err
	}
	var sum uint32
	for {
		reply, err := r.stream.Recv()
		if errors.Is(err, io.EOF) {
			return 0, io.ErrUnexpectedEOF
		}
		if err != nil {
			return 0, err
		}
		if reply.Last {
			if reply.Checksum != sum {
				return 0, fmt.Errorf("%w: rows with checksum %08x, %08x was sent", ErrCorrupt, sum, reply.Checksum)
			}
			return int64(reply.Rows), nil
		}
		sum = crc32.Update(sum, castagnoli, reply.Data)
		if _, err := w.Write(reply.Data); err != nil {
			return 0, err
		}
	}
}

// Close releases the other region's snapshot.
func (r *Rows) Close() { r.cancel() }
