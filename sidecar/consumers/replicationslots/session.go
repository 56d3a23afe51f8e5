package replicationslots

import (
	"bytes"
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"quorate/replication/walsend"
	"quorate/sidecar/postgres/pgwire"
)

const (
	// queryBytesMax bounds a message of a replication connection.
	queryBytesMax = 16 << 20
	// farewellWithin is how long a consumer may take to read why its session ends.
	farewellWithin = 2 * time.Second
	// watchEvery is how often a session checks that this region leads, and leaselessMax how long the region may
	// be without a lease. A leader that is cut off would otherwise keep its consumers from going elsewhere.
	watchEvery   = 100 * time.Millisecond
	leaselessMax = 2 * time.Second
)

// session is a replication connection. It answers the replication commands, and passes SQL on to the server.
type session struct {
	consumer *consumer
	client   *clientConn
	backend  backend
	refused  bool        // a message of the extended protocol was, and no Sync has followed
	exported *export     // the snapshot of the last command; nil: none
	waiting  atomic.Bool // a command may wait for long, and reads nothing meanwhile
}

// clientConn is the session's end of its connection. After a write that failed nothing more is written: the
// client would take it for the rest of a message.
type clientConn struct {
	net.Conn
	broken atomic.Bool
}

// Write implements io.Writer.
func (c *clientConn) Write(p []byte) (int, error) {
	if c.broken.Load() {
		return 0, net.ErrClosed
	}
	n, err := c.Conn.Write(p)
	if err != nil {
		c.broken.Store(true)
	}
	return n, err
}

// gatewayConn is the gateway's end of a session.
type gatewayConn struct {
	net.Conn
	session *session
}

// serveReplication runs a session until its connection is closed.
func serveReplication(ctx context.Context, server net.Conn, c *consumer) net.Conn {
	theirs, ours := net.Pipe()
	s := &session{consumer: c, client: &clientConn{Conn: ours}, backend: backend{conn: server}}
	go s.run(ctx) // ends soon after Close
	return &gatewayConn{Conn: theirs, session: s}
}

// Write implements io.Writer.
func (c *gatewayConn) Write(p []byte) (int, error) {
	if c.session.waiting.Load() && bytes.Equal(p, pgwire.Frame(pgwire.Terminate, nil)) {
		c.session.consumer.end(net.ErrClosed)
	}
	return c.Conn.Write(p)
}

// Close ends the session. It does not wait, because the gateway calls it under its locks.
func (c *gatewayConn) Close() error {
	c.session.consumer.end(net.ErrClosed)
	return c.Conn.Close()
}

func (s *session) run(ctx context.Context) {
	end := s.consumer.end
	var helpers sync.WaitGroup
	helpers.Go(func() { end(s.backend.read()) })
	helpers.Go(func() {
		end(s.consumer.service.awaitDeposition(ctx))
		s.backend.conn.Close()
		_ = s.client.SetReadDeadline(time.Now())
		_ = s.client.SetWriteDeadline(time.Now().Add(farewellWithin))
	})
	end(s.serve(ctx))
	helpers.Wait()
	s.releaseSnapshot()
	// While the server owes an answer, the client may be in the middle of a message.
	if why, ok := errors.AsType[*walsend.Error](context.Cause(ctx)); ok && s.backend.running.Load() == nil {
		_ = s.client.SetWriteDeadline(time.Now().Add(farewellWithin))
		_, _ = s.client.Write(walsend.ErrorResponse(why, "FATAL")) // it may be gone
	}
	s.client.Close()
}

// awaitDeposition returns why this region no longer serves slots, or when ctx ends.
func (s *Service) awaitDeposition(ctx context.Context) error {
	tick := time.NewTicker(watchEvery)
	defer tick.Stop()
	for led := time.Now(); s.main.Snapshot().Writable && time.Since(led) < leaselessMax; {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-tick.C:
		}
		if s.leads() {
			led = time.Now()
		}
	}
	return s.notLeading()
}

// serve returns why the session ends.
func (s *session) serve(ctx context.Context) error {
	for ctx.Err() == nil {
		kind, body, err := pgwire.ReadMessage(s.client, queryBytesMax)
		switch {
		case errors.Is(err, pgwire.ErrMalformed):
			return refuse(codeProtocol, "", "invalid message length: a replication connection takes up to %d bytes", queryBytesMax)
		case err != nil:
			return err
		}
		if s.refused && kind != 'S' && kind != pgwire.Terminate {
			continue
		}
		switch kind {
		case 'S': // Sync
			s.refused = false
			err = s.reply(ctx, nil, nil)
		case 'H': // Flush; nothing is buffered
		case 'P', 'B', 'D', 'E', 'C':
			s.refused = true
			err = s.fail(ctx, refuse(codeProtocol, "", "extended query protocol not supported in a replication connection"))
		case 'F':
			err = s.reply(ctx, nil, refuse(codeProtocol, "", "fastpath function calls not supported in a replication connection"))
		case 'Q':
			err = s.query(ctx, string(bytes.TrimSuffix(body, []byte{0})))
		case 'd', 'c', 'f': // of COPY FROM STDIN; the server ignores them otherwise
			_, err = s.backend.conn.Write(pgwire.Frame(kind, body))
		case pgwire.Terminate:
			_, _ = s.backend.conn.Write(pgwire.Frame(kind, nil)) // the server may be gone
			return net.ErrClosed
		default:
			return refuse(codeProtocol, "", "invalid frontend message type %d", kind)
		}
		if err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}

// query answers a simple query. An error ends the session.
func (s *session) query(ctx context.Context, text string) error {
	status, err := s.backend.idle(ctx)
	if err != nil {
		return err
	}
	command, err := walsend.Parse(text)
	if command == nil && err == nil {
		return s.backend.send(withoutOwnTables(text), s.client)
	}
	s.releaseSnapshot()
	var reply []byte
	if err == nil {
		reply, err = s.execute(ctx, command, status)
	}
	if why, ok := errors.AsType[*walsend.Error](err); ctx.Err() != nil || ok && why.Code == codeShutdown {
		return errors.Join(context.Cause(ctx), err)
	} else if walsend.Started(err) && !ok {
		return refuse(codeInternal, "", "%v", err)
	} else if walsend.Started(err) {
		return err
	}
	return s.reply(ctx, reply, err)
}

// reply ends a request with its result or, if it has failed, with that error.
func (s *session) reply(ctx context.Context, result []byte, failure error) error {
	if failure != nil {
		if err := s.fail(ctx, failure); err != nil {
			return err
		}
		result = nil
	}
	status, err := s.backend.idle(ctx)
	if err == nil {
		_, err = s.client.Write(append(result, pgwire.Frame(pgwire.ReadyForQuery, []byte{status})...))
	}
	return err
}

// fail sends an error. As any error in PostgreSQL, it aborts the session's transaction.
func (s *session) fail(ctx context.Context, failure error) error {
	status, err := s.backend.idle(ctx)
	if err != nil {
		return err
	}
	if status == 'T' {
		_, _ = s.backend.ask(ctx, "DO $$BEGIN RAISE 'a replication command has failed'; END$$") // it is meant to fail
	}
	_, err = s.client.Write(walsend.ErrorResponse(failure, "ERROR"))
	return err
}

func (s *session) releaseSnapshot() {
	if s.exported != nil {
		s.exported.release()
		s.exported = nil
	}
}

// execute runs a replication command, and returns its reply without ReadyForQuery.
func (s *session) execute(ctx context.Context, command walsend.Command, status byte) ([]byte, error) {
	if status == 'E' {
		return nil, refuse(codeFailedTx, "", "current transaction is aborted, commands ignored until end of transaction block")
	}
	c := s.consumer
	switch command := command.(type) {
	case walsend.IdentifySystem:
		_, g, err := c.grant()
		if err != nil {
			return nil, err
		}
		end, err := c.service.current(ctx, g.Shard)
		return command.Reply(c.service.cfg.ClusterID, end, c.service.databaseName(c.database)), err
	case walsend.CreateSlot:
		s.waiting.Store(true)
		defer s.waiting.Store(false)
		return s.create(ctx, command, status)
	case walsend.DropSlot:
		s.waiting.Store(true)
		defer s.waiting.Store(false)
		return command.Reply(), c.drop(ctx, command.Name, func(*consumer) bool { return command.Wait })
	case walsend.AlterSlot:
		u, _, err := c.acquire(command.Name)
		if err == nil {
			c.service.uses.release(u)
		}
		return command.Reply(), err
	case walsend.StartReplication:
		return nil, s.stream(ctx, command)
	}
	return nil, refuse(codeNotSupported, "", "replication command %T is not served", command)
}

// stream follows the session's settings, as a walsender does.
func (s *session) stream(ctx context.Context, command walsend.StartReplication) error {
	settings, err := s.backend.settings(ctx, append(walsend.OutputSettings(), "client_encoding", "wal_sender_timeout")...)
	if err != nil {
		return err
	}
	if err := walsend.CheckEncoding(settings["client_encoding"]); err != nil {
		return err
	}
	timeout, err := parseTimeout(settings["wal_sender_timeout"])
	if err != nil {
		return err
	}
	ctx, done := s.consumer.cancellable(ctx)
	defer done()
	err = s.consumer.stream(ctx, s.client, command, timeout, settings)
	if err != nil && ctx.Err() != nil && !walsend.Started(err) { // the step that was interrupted has other words for it
		return context.Cause(ctx)
	}
	return err
}

func (s *session) create(ctx context.Context, command walsend.CreateSlot, status byte) ([]byte, error) {
	adopt := func(string) error { return nil }
	switch {
	case command.Snapshot == walsend.SnapshotExport && status != 'I':
		return nil, refuse(codeActiveTx, "", "CREATE_REPLICATION_SLOT ... (SNAPSHOT 'export') must not be called inside a transaction")
	case command.Snapshot == walsend.SnapshotUse && status == 'I':
		return nil, refuse("25P01", "", "CREATE_REPLICATION_SLOT ... (SNAPSHOT 'use') must be called inside a transaction")
	case command.Snapshot == walsend.SnapshotUse:
		adopt = func(snapshot string) error {
			_, err := s.backend.ask(ctx, importSnapshot(snapshot))
			return err
		}
	}
	if status != 'I' { // the snapshot would wait for this very transaction.
		if wrote, err := s.consumer.service.hasWritten(ctx, s.consumer.process); err != nil || wrote {
			return nil, errors.Join(err, refuse(codeActiveTx, "", "cannot create logical replication slot in transaction that has performed writes"))
		}
	}
	shown, err := s.backend.ask(ctx, "SHOW lock_timeout") // unlike a query, SHOW takes no snapshot
	if err != nil {
		return nil, err
	}
	patience, err := parseTimeout(shown)
	if err != nil {
		return nil, err
	}
	e, err := s.consumer.create(ctx, command.Name, command.Temporary, patience, adopt)
	if err != nil {
		return nil, err
	}
	if command.Snapshot != walsend.SnapshotExport {
		e.release()
		return command.Reply(walsend.End(e.end.number()), ""), nil
	}
	s.exported = e
	return command.Reply(walsend.End(e.end.number()), e.name), nil
}
