package replay

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
	"quorate/replication/pgsession"
)

// Shared is a connection in which the sessions of several shards replay in turn. A turn is
// one attempt to apply a batch: between two attempts others go first, so a shard that is
// blocked or refused delays them by LockTimeout for each statement that waits, and never
// stops them. The connection has an origin of its own, which marks what it commits as
// replayed. Where each shard stands is a row of quorate.position.
type Shared struct {
	turn   chan struct{} // holds a token while a session uses the connection
	holder *Session      // has the connection and its origin, and applies nothing itself
}

// NewShared returns a Shared that connects when a session first needs it. It uses only the fields of the
// configuration that concern the connection.
func NewShared(cfg Config) (*Shared, error) {
	if err := cfg.setDefaults(); err != nil {
		return nil, fmt.Errorf("replay: %w", err)
	}
	return &Shared{turn: make(chan struct{}, 1), holder: &Session{cfg: cfg, admin: new(control)}}, nil
}

// Close ends the connection after the sessions that use it were closed.
func (c *Shared) Close() {
	c.turn <- struct{}{}
	defer func() { <-c.turn }()
	c.holder.Close()
}

// take waits for the session's turn.
func (c *Shared) take(ctx context.Context, s *Session) error {
	select {
	case c.turn <- struct{}{}:
		return c.use(ctx, s)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// takeFree is take if no other session uses the connection.
func (c *Shared) takeFree(ctx context.Context, s *Session) (took bool, err error) {
	select {
	case c.turn <- struct{}{}:
		err = c.use(ctx, s)
		return err == nil, err
	default:
		return false, nil
	}
}

// use gives the connection to a session that has the turn. The turn ends after an error.
func (c *Shared) use(ctx context.Context, s *Session) error {
	err := c.lend(ctx, s)
	if err != nil {
		<-c.turn
	}
	return err
}

// lend gives the connection to a session, and first opens it if there is none.
func (c *Shared) lend(ctx context.Context, s *Session) error {
	h := c.holder
	if h.conn == nil || pgsession.Ended(h.conn.PgConn()) {
		h.drop()
		_, err := h.adminConn(ctx)
		if err == nil {
			_, err = h.connect(ctx)
		}
		if err == nil { // have the queries planned that the first transaction needs
			_, err = loadTarget(ctx, h.conn, entry.LocalSchema, "shard")
		}
		if err != nil {
			h.drop()
			return err
		}
	}
	s.using, s.conn, s.told = c, h.conn, h.told
	if s.plans == nil || s.plans.statements != h.plans.statements { // another shard has had all statements forgotten
		s.plans = newPlanCache(h.plans.statements)
	}
	s.replayPID.Store(h.replayPID.Load())
	return nil
}

// pass ends the session's turn.
func (c *Shared) pass(s *Session) {
	c.holder.conn, c.holder.told, c.holder.plans.statements = s.conn, s.told, s.plans.statements
	s.conn = nil
	s.replayPID.Store(0)
	<-c.turn
}

// begin gets a connection for one attempt; end gives it back.
func (s *Session) begin(ctx context.Context, batch []Transaction) error {
	switch {
	case s.closed():
		return ErrClosed
	case s.cfg.Shared == nil:
		return nil
	case s.cfg.Aside != nil && takesLong(batch):
		if took, err := s.cfg.Aside.takeFree(ctx, s); took || err != nil {
			return err
		}
	}
	return s.cfg.Shared.take(ctx, s)
}

func (s *Session) end() {
	if s.cfg.Shared != nil {
		s.using.pass(s)
	}
}

// takesLong reports whether the sessions that share a connection should not wait for a batch:
// it may build an index, fill a materialized view or be large.
func takesLong(batch []Transaction) bool {
	return len(batch) == 1 && batch[0].Payload.MayHaveCommands()
}

// closed reports whether the session was closed, by Close or after an error.
func (s *Session) closed() bool {
	if s.cfg.Shared != nil {
		return s.ended
	}
	return s.conn == nil
}

// enter tells the installed SQL which shard writes.
func (a *applier) enter() error {
	if a.s.cfg.Shared == nil {
		return nil // the connection has the setting from the start
	}
	return a.pl.query("SELECT set_config('quorate.wrote', $1, true)", [][]byte{[]byte(a.s.cfg.Shard)}, expectation{anyRows: true})
}

// lossesMax bounds how often the server may end the connection during one batch, or during the attempts to get
// another. More losses suggest that the batch itself causes them.
const lossesMax = 5

// lost reports whether err is the loss of a connection that the Session replaces.
func (s *Session) lost(ctx context.Context, err error) bool {
	return err != nil && s.cfg.SameServer != nil && ctx.Err() == nil && pgsession.Lost(err)
}

// standAgain is stand for a Session that has lost or given up its connection.
func (s *Session) standAgain(ctx context.Context) (uint64, error) {
	for losses := 0; ; losses++ {
		if progress, err := s.stand(ctx); !s.lost(ctx, err) || losses == lossesMax {
			return progress, err
		}
	}
}

// committedBeforeLoss gets a new connection, and reports whether the lost one has committed the batch that ends at a
// slot. The new connection waits for the origin, so the lost one cannot commit afterwards.
func (s *Session) committedBeforeLoss(ctx context.Context, last uint64) (bool, error) {
	s.retries.Add(1)
	progress, err := s.standAgain(ctx)
	if err != nil || progress == last {
		return err == nil, err
	}
	return false, s.standsWhereItWas(progress)
}

// Renew replaces the connection that applies if the server has ended it between two batches, because the database may be
// closed to new connections when one is needed. It closes the second connection while no batch takes long. It does
// nothing during a batch, or with a Shared.
func (s *Session) Renew(ctx context.Context) error {
	if s.cfg.Shared != nil || !s.mu.TryLock() {
		return nil
	}
	defer s.mu.Unlock()
	if s.closed() {
		return nil
	}
	s.admin.closeIfUnused()
	if !pgsession.Ended(s.conn.PgConn()) {
		return nil
	}
	s.drop()
	err := s.reconnect(ctx)
	if err != nil {
		return fmt.Errorf("replay: %w", err)
	}
	return nil
}

// A backend compiles the function of a trigger once for each table on which it fires, and keeps the result and its
// plans until it exits, also after the table is dropped. Each table has the trigger of the fence, and each change
// of the catalogs makes the backend go through all its plans. So a schema change would cost more with every table
// that replay has ever written. A connection that has written tablesMax tables is replaced before the next schema
// change.
const tablesMax = 64

const tablesKey = "replay.tables"

// tablesOf returns the oids of the tables that a connection has written. The set belongs to the connection,
// because the sessions of several shards may share a connection.
func tablesOf(conn *pgx.Conn) map[uint32]bool {
	data := conn.PgConn().CustomData()
	if data[tablesKey] == nil {
		data[tablesKey] = make(map[uint32]bool)
	}
	return data[tablesKey].(map[uint32]bool)
}

// renew replaces the connection if it has written many tables and the batch may change the schema.
func (s *Session) renew(ctx context.Context, batch []Transaction) error {
	if len(tablesOf(s.conn)) < tablesMax || !slices.ContainsFunc(batch, func(t Transaction) bool { return t.Payload.MayChangeSchema() }) {
		return nil
	}
	s.drop()
	if s.cfg.Shared == nil {
		return s.reconnect(ctx)
	}
	s.using.holder.conn = nil
	return s.using.lend(ctx, s)
}
