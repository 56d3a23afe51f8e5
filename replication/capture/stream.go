package capture

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"golang.org/x/sync/errgroup"

	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/tick"
)

// Stream is one replication connection. It ends at the first error; to continue, open
// another.
//
// Reading and writing the socket happen at the same time, so the connection is taken out
// of pgconn once the stream has started: pgconn's contexts set deadlines on the
// connection, which would interrupt the writer together with the reader. From then on
//
//   - only the read loop uses the Frontend, and only Frontend.Receive, which touches its
//     read buffer and its message values;
//   - only the write loop writes, to the net.Conn directly. The Frontend's write buffer
//     stays empty and unused;
//   - a net.Conn, whether TCP, Unix socket or TLS, may be read and written by two
//     goroutines at a time. The end of the context interrupts the reader with a read
//     deadline, which does not affect a write in progress.
type Stream struct {
	cfg      Config
	conn     net.Conn
	hijacked *pgconn.HijackedConn
	socket   *socket // the socket that frontend reads
	frontend *pgproto3.Frontend
	decoder  *decoder
	rounds   rounds
	further  sync.Map // has the running streams of which this is the Config.First

	confirmed atomic.Uint64
	applied   atomic.Uint64 // with Config.AppliedApart
	relaxed   atomic.Bool   // see Relax
	postponed atomic.Int64  // until when, after opened, a relaxed stream is not read: see Postpone
	kept      atomic.Bool   // see KeepConnection
	reply     atomic.Bool   // the server has asked for an answer
	wake      chan struct{} // capacity 1
	opened    time.Time
	reading   atomic.Int64 // since when, after opened, the read loop has been waiting for the server; 0: it is not
}

// Open connects, and starts the stream at the replication slot's position. Until Run is
// called, the server can send only what the socket's buffers hold. Errors of the server
// are *pgconn.PgError: 42704 if the replication slot does not exist, 55006 while
// another connection uses it.
func Open(ctx context.Context, cfg Config) (*Stream, error) {
	if err := cfg.complete(); err != nil {
		return nil, fmt.Errorf("capture: %w", err)
	}
	cc, err := cfg.connConfig()
	if err != nil {
		return nil, fmt.Errorf("capture: %w", err)
	}
	sock := &socket{}
	cc.BuildFrontend = sock.frontend
	conn, err := pgsession.ConnectPlain(ctx, cc, cfg.session())
	if err != nil {
		return nil, fmt.Errorf("capture: connect for replication: %w", err)
	}
	s, err := start(ctx, conn, sock, cfg)
	if err != nil {
		closeCtx, cancel := context.WithTimeout(context.Background(), closeTimeout)
		defer cancel()
		conn.Close(closeCtx)
		return nil, fmt.Errorf("capture: %w", err)
	}
	return s, nil
}

func start(ctx context.Context, conn *pgconn.PgConn, sock *socket, cfg Config) (*Stream, error) {
	if cfg.SameServer != nil {
		if err := cfg.SameServer(ctx, conn); err != nil {
			return nil, err
		}
	}
	newest, err := newestXid(ctx, conn)
	if err != nil {
		return nil, err
	}
	protocol := []string{"proto_version '1'"}
	if cfg.Pieces != nil {
		protocol = []string{"proto_version '2'", "streaming 'on'"}
	}
	err = pglogrepl.StartReplication(ctx, conn, cfg.ReplicationSlot, 0, pglogrepl.StartReplicationOptions{
		Mode:       pglogrepl.LogicalReplication,
		PluginArgs: append(protocol, "publication_names "+quoteLiteral(quoteIdentifier(cfg.Publication)), "messages 'true'"),
	})
	if err != nil {
		return nil, fmt.Errorf("start replication from %s: %w", cfg.ReplicationSlot, err)
	}
	hijacked, err := conn.Hijack()
	if err != nil {
		return nil, fmt.Errorf("take over the replication connection: %w", err)
	}
	decoder := newDecoder(cfg.Handler, cfg.FragmentBytesMax, newest, firstAttempt())
	if lane, merged := cfg.Handler.(*Lane); merged {
		decoder.attempts = &lane.merger.attempts
	}
	decoder.authentic, decoder.unawaited, decoder.oneLog, decoder.torn = cfg.Authentic, cfg.Unawaited, cfg.OneLog, cfg.Torn
	decoder.addsKeys = cfg.AddsKeys
	decoder.wantsSnapshot = cfg.WantsSnapshot
	decoder.holdups.report = cfg.HeldUp
	decoder.blocks.pieces, decoder.blocks.inspector = cfg.Pieces, &inspector{session: cfg.Session}
	return &Stream{
		cfg: cfg, conn: hijacked.Conn, hijacked: hijacked, socket: sock, frontend: hijacked.Frontend,
		decoder: decoder, rounds: rounds{done: make(chan struct{}, 1)},
		wake:   make(chan struct{}, 1),
		opened: time.Now(),
	}, nil
}

// newestXid returns the full transaction id that the server assigns next.
func newestXid(ctx context.Context, conn *pgconn.PgConn) (uint64, error) {
	results, err := conn.Exec(ctx, "SELECT pg_snapshot_xmax(pg_current_snapshot())").ReadAll()
	if err != nil {
		return 0, fmt.Errorf("read the newest transaction id: %w", err)
	}
	if len(results) != 1 || len(results[0].Rows) != 1 || len(results[0].Rows[0]) != 1 {
		return 0, errors.New("read the newest transaction id: not one row")
	}
	xid, err := strconv.ParseUint(string(results[0].Rows[0][0]), 10, 64)
	if err != nil {
		return 0, fmt.Errorf("read the newest transaction id: %w", err)
	}
	return xid, nil
}

func quoteIdentifier(s string) string { return `"` + strings.ReplaceAll(s, `"`, `""`) + `"` }

// quoteLiteral is for replication commands, whose grammar has no escapes.
func quoteLiteral(s string) string { return `'` + strings.ReplaceAll(s, `'`, `''`) + `'` }

// Confirm tells PostgreSQL that everything which ends at or below lsn is safe. This
// releases the COMMITs that wait for it, and cannot be undone. A position below an
// earlier one has no effect. Confirm returns at once, and may be called from any
// goroutine at any time.
func (s *Stream) Confirm(lsn entry.LSN) {
	s.raise(&s.confirmed, lsn)
	s.noteConfirmed(lsn)
	s.further.Range(func(other, _ any) bool {
		other.(*Stream).noteConfirmed(lsn)
		return true
	})
}

// first returns the stream that receives confirmations for this one. The others tell the server only at their
// StatusInterval, because no COMMIT waits for them.
func (s *Stream) first() *Stream { return cmp.Or(s.cfg.First, s) }

func (s *Stream) noteConfirmed(lsn entry.LSN) {
	s.rounds.confirm(lsn, time.Now())
	if s.decoder != nil { // the zero Stream only records positions
		s.decoder.holdups.confirm(lsn)
	}
}

// ConfirmApplied is Confirm for COMMITs with synchronous_commit = remote_apply, if
// Config.AppliedApart is set. What is not confirmed does not count as applied either.
func (s *Stream) ConfirmApplied(lsn entry.LSN) { s.raise(&s.applied, lsn) }

func (s *Stream) raise(position *atomic.Uint64, lsn entry.LSN) {
	for {
		old := position.Load()
		if uint64(lsn) <= old {
			return
		}
		if position.CompareAndSwap(old, uint64(lsn)) {
			s.signal()
			return
		}
	}
}

// Relax says that hardly any COMMIT waits for this stream: most of it is what replay wrote.
// PostgreSQL sends each row by itself, and to wake up for each costs more than to read it.
// So a relaxed stream is read, and answered, only every few milliseconds.
func (s *Stream) Relax(relaxed bool) { s.relaxed.Store(relaxed) }

// Postpone leaves a relaxed stream unread until a time, or until the next call. PostgreSQL
// stops decoding when the socket's buffers are full, and goes on from there.
func (s *Stream) Postpone(until time.Time) { s.postponed.Store(int64(until.Sub(s.opened))) }

// awaitPostponed returns when the stream may be read.
func (s *Stream) awaitPostponed(ctx context.Context) {
	for first := s.first(); first.relaxed.Load() && int64(time.Since(first.opened)) < first.postponed.Load() && ctx.Err() == nil; {
		time.Sleep(relaxedRead)
	}
}

// Blocks holds a token when the server has begun to send a further block of a running transaction.
func (s *Stream) Blocks() <-chan struct{} { return s.decoder.blocks.begun }

// SilentInBlock returns for how long the server has sent nothing in the middle of such a block; 0 if that is not so.
func (s *Stream) SilentInBlock() time.Duration {
	since := s.reading.Load()
	if since == 0 || !s.decoder.blocks.within.Load() {
		return 0
	}
	return time.Since(s.opened) - time.Duration(since)
}

// Confirmed returns the highest position given to Confirm.
func (s *Stream) Confirmed() entry.LSN { return entry.LSN(s.confirmed.Load()) }

// Applied returns up to where COMMITs with synchronous_commit = remote_apply are released.
func (s *Stream) Applied() entry.LSN { return entry.LSN(s.positions().applied) }

// positions returns the positions to report to PostgreSQL.
func (s *Stream) positions() positions {
	p := positions{flushed: s.first().confirmed.Load()}
	p.applied = p.flushed
	if s.cfg.AppliedApart != nil && s.cfg.AppliedApart() {
		p.applied = min(p.applied, s.applied.Load())
	}
	return p
}

// positions are those of a status update. Written and flushed are the same.
type positions struct{ flushed, applied uint64 }

func (s *Stream) signal() {
	select {
	case s.wake <- struct{}{}:
	default: // the write loop is about to read what was just stored
	}
}

// Run receives until the context ends (then it returns nil), or until the stream or the
// Handler fails (then it returns the error). It closes the connection, and returns when
// the server has released the replication slot, or after a bounded wait for that. It
// may be called only once.
func (s *Stream) Run(ctx context.Context) error {
	if first := s.cfg.First; first != nil {
		first.further.Store(s, nil)
		defer first.further.Delete(s)
	}
	g, gctx := errgroup.WithContext(ctx)
	interrupted := make(chan struct{})
	context.AfterFunc(gctx, func() {
		defer close(interrupted)
		s.conn.SetReadDeadline(time.Unix(1, 0))
		s.conn.SetWriteDeadline(time.Now().Add(closeTimeout)) // a server that does not read must not block us
	})
	g.Go(func() error { return s.read(gctx) })
	g.Go(func() error { return s.write(gctx) })
	err := g.Wait()
	<-interrupted // Wait has ended gctx
	if !s.kept.Load() {
		s.Close()
	}
	if ctx.Err() != nil {
		return nil
	}
	return fmt.Errorf("capture: %w", err)
}

// Close ends a stream that is not running. Run does it by itself.
func (s *Stream) Close() {
	s.conn.SetDeadline(time.Now().Add(closeTimeout))
	// CopyDone and Terminate, both empty.
	if _, err := s.conn.Write([]byte{'c', 0, 0, 0, 4, 'X', 0, 0, 0, 4}); err == nil {
		// The server closes its end when the walsender has released the slot.
		io.Copy(io.Discard, s.conn)
	}
	s.conn.Close()
}

// read carries commits from the socket to the Handler, in one goroutine. What the
// server sent before it ended the stream, for example because of a shutdown, is still
// passed on.
func (s *Stream) read(ctx context.Context) error {
	err := s.readAll(ctx)
	if ctx.Err() == nil {
		if last := s.cfg.Handler.Drained(ctx); err == nil {
			err = last
		}
	}
	return err
}

func (s *Stream) readAll(ctx context.Context) error {
	var refused error // the Handler's error
	s.socket.waits = func() error {
		refused = s.cfg.Handler.Drained(ctx)
		s.awaitPostponed(ctx)
		s.reading.Store(int64(time.Since(s.opened)))
		switch {
		case refused != nil || s.socket.full:
		case s.first().relaxed.Load():
			if !s.socket.much {
				time.Sleep(relaxedRead)
			}
		case !s.decoder.tx.open:
			s.rounds.gather(ctx, s.decoder.proposed, s.decoder.proposals)
		}
		return refused
	}
	for {
		msg, err := s.frontend.Receive()
		s.reading.Store(0)
		if err != nil {
			switch {
			case ctx.Err() != nil:
				return ctx.Err()
			case refused != nil:
				return refused
			}
			return fmt.Errorf("receive from PostgreSQL: %w", err)
		}
		switch msg := msg.(type) {
		case *pgproto3.CopyData:
			if err := s.receive(ctx, msg.Data); err != nil {
				return err
			}
		case *pgproto3.ErrorResponse:
			return &RefusedError{Begin: s.decoder.tx.begin, Err: pgconn.ErrorResponseToPgError(msg)}
		case *pgproto3.CopyDone, *pgproto3.CommandComplete:
			return errors.New("PostgreSQL ended the stream: it is shutting down")
		case *pgproto3.NoticeResponse, *pgproto3.ParameterStatus:
		default:
			return fmt.Errorf("unexpected %T in the stream", msg)
		}
	}
}

func (s *Stream) receive(ctx context.Context, data []byte) error {
	if len(data) == 0 {
		return errors.New("empty replication message")
	}
	switch data[0] {
	case 'w': // position, end of WAL, time
		const headerBytes = 25
		if len(data) < headerBytes {
			return errShort
		}
		s.decoder.blocks.at = entry.LSN(binary.BigEndian.Uint64(data[1:]))
		s.decoder.clock.sent = [8]byte(data[17:])
		return s.decoder.message(ctx, data[headerBytes:])
	case 'k':
		if len(data) != 18 {
			return errShort
		}
		if data[17] != 0 {
			s.reply.Store(true)
			s.signal()
		}
		s.decoder.clock.sent = [8]byte(data[9:])
		s.decoder.clock.observe(time.Now())
		return s.decoder.keepalive(ctx, entry.LSN(binary.BigEndian.Uint64(data[1:])))
	}
	return fmt.Errorf("replication message of type %q", data[0])
}

const (
	relaxedPace = 10 * time.Millisecond // the least time between two confirmations of a relaxed stream
	relaxedRead = 5 * time.Millisecond  // how long a relaxed stream gathers before it is read
)

// write sends confirmations: a new one at once, and the last one again when the server
// asks for it or after StatusInterval.
func (s *Stream) write(ctx context.Context) error {
	timer := time.NewTimer(tick.Until(s.cfg.StatusInterval))
	defer timer.Stop()
	var sent positions
	var last time.Time
	var status [39]byte
	for {
		due, ask := false, false
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-s.wake:
		case <-timer.C:
			timer.Reset(tick.Until(s.cfg.StatusInterval))
			due = true
			if s.cfg.Counter != nil {
				if err := s.decoder.xids.follow(s.cfg.Counter(), s.opened, time.Now()); err != nil {
					return err
				}
			}
			if since := s.reading.Load(); since != 0 {
				silence := time.Since(s.opened) - time.Duration(since)
				if silence > s.cfg.ReceiveTimeout && (s.cfg.Working == nil || !s.cfg.Working()) {
					return fmt.Errorf("PostgreSQL was silent for %s", silence.Round(time.Second))
				}
				ask = silence > s.cfg.ReceiveTimeout/2
			}
		}
		// The server wakes up for each confirmation, so they are combined where no COMMIT waits for them.
		if wait := relaxedPace - time.Since(last); wait > 0 && !due && s.relaxed.Load() {
			time.Sleep(wait)
		}
		due = s.reply.Swap(false) || due
		now := s.positions()
		if now == sent && !due {
			continue
		}
		if _, err := s.conn.Write(appendStatus(status[:0], now, time.Now(), ask)); err != nil {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			return fmt.Errorf("send status to PostgreSQL: %w", err)
		}
		sent, last = now, time.Now()
	}
}

// appendStatus encodes a standby status update in a CopyData message. It sets all three
// positions, because a server could interpret a zero.
func appendStatus(dst []byte, p positions, now time.Time, replyRequested bool) []byte {
	dst = append(dst, 'd', 0, 0, 0, 38, 'r')
	dst = binary.BigEndian.AppendUint64(dst, p.flushed) // written
	dst = binary.BigEndian.AppendUint64(dst, p.flushed)
	dst = binary.BigEndian.AppendUint64(dst, p.applied)
	dst = binary.BigEndian.AppendUint64(dst, uint64(now.Sub(postgresEpoch).Microseconds()))
	if replyRequested {
		return append(dst, 1)
	}
	return append(dst, 0)
}
