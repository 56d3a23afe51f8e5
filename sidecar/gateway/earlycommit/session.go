package earlycommit

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"quorate/replication/entry"
	"quorate/replication/pgsession"
)

const (
	permitFor  = time.Second
	renewEvery = permitFor / 4
	// drainEvery is the interval of the checks that Drain waits for.
	drainEvery = 5 * time.Millisecond
	// holdersMax is how long a transaction with a permit may keep Drain waiting.
	holdersMax = 2 * time.Second
	// gatherMax is how long a round waits for more members while the one before it is not confirmed.
	gatherMax = 8 * time.Millisecond
	// roundsMax bounds the rounds that are not confirmed. Then no further one begins, and the permit runs out.
	roundsMax = 1024
)

// session is the Keeper's work on one connection to the server, and within one connection of the region.
type session struct {
	keeper *Keeper
	region Region
	conn   *pgx.Conn

	begun   chan *round // to be confirmed, in order
	last    *round      // that was begun; nil: none
	lastAt  time.Time
	steered time.Time

	proof      *round      // the Keeper's own, whose end shows that commits are confirmed; nil: none
	withdrawal *withdrawal // nil: the permit has not been withdrawn
}

// withdrawal is the way from a withdrawn permit to the end of holding.
type withdrawal struct {
	at      time.Time
	holders []string // virtual ids of the transactions that may have read the permit, and have not ended
}

// serve returns nil when the Keeper is not busy any more.
func (k *Keeper) serve(ctx context.Context, region Region, connect func(context.Context) (*pgx.Conn, error)) error {
	confirmed, err := region.Confirmations(ctx)
	if err != nil {
		return err
	}
	conn, err := connect(ctx)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	if k.holds() {
		k.store(k.load() + nextEpoch)
	}
	s := &session{keeper: k, region: region, conn: conn, begun: make(chan *round, roundsMax)}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		for r := range s.begun {
			err := confirmed(ctx, r.end)
			if r.finish(err); err != nil {
				return err
			}
		}
		return nil
	})
	g.Go(func() error {
		defer close(s.begun)
		return s.run(ctx)
	})
	err = g.Wait()
	for r := range s.begun {
		r.finish(errLost)
	}
	return err
}

func (s *session) run(ctx context.Context) error {
	tick := time.NewTimer(renewEvery)
	defer tick.Stop()
	for s.keeper.busy(s.region) {
		if err := s.steer(ctx); err != nil {
			return err
		}
		if err := s.beginRound(ctx); err != nil {
			return err
		}
		var proved chan struct{}
		if s.proof != nil {
			proved = s.proof.done
		}
		tick.Reset(s.interval())
		select {
		case <-s.keeper.attention:
		case <-proved:
			if s.proof.err != nil {
				return s.proof.err
			}
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func (s *session) interval() time.Duration {
	if s.keeper.drainers.Load() > 0 {
		return drainEvery
	}
	return renewEvery
}

// steer takes the next step towards a permit, or towards the end of holding.
func (s *session) steer(ctx context.Context) error {
	k := s.keeper
	if !k.holds() {
		if !k.wanted(s.region) {
			return nil
		}
		if err := k.beginHolding(); err != nil {
			return err
		}
	} else if !s.proof.succeeded() && time.Since(s.steered) < s.interval() {
		return nil
	}
	s.steered = time.Now()
	// The region is asked after holding has begun, and Drain looks after the answer has changed. So one sees the other.
	if k.wanted(s.region) {
		return s.renew(ctx)
	}
	return s.withdraw(ctx)
}

// renew gives the permit each time that a round of its own has been confirmed.
func (s *session) renew(ctx context.Context) error {
	s.withdrawal = nil
	if s.proof == nil {
		s.proof, _ = s.keeper.join(nil)
	}
	if !s.proof.succeeded() {
		return nil
	}
	s.proof = nil
	return s.permit(ctx, permitFor)
}

func (s *session) permit(ctx context.Context, d time.Duration) error {
	if _, err := s.conn.Exec(ctx, "SELECT quorate.permit_early($1)", d.Milliseconds()); err != nil {
		return fmt.Errorf("set the permit for early commits: %w", err)
	}
	return nil
}

// withdraw takes the permit away, waits for the transactions that have read it, and then for their commits.
func (s *session) withdraw(ctx context.Context) error {
	w := s.withdrawal
	switch {
	case w == nil:
		if err := s.permit(ctx, 0); err != nil {
			return err
		}
		w = &withdrawal{at: time.Now()} // without holders yet, which stands for all
		s.withdrawal, s.proof = w, nil
	case s.proof.succeeded():
		s.withdrawal, s.proof = nil, nil
		return s.keeper.endHolding()
	case s.proof != nil:
		return nil
	}
	if err := s.conn.QueryRow(ctx, "SELECT ARRAY(SELECT virtual_id FROM quorate.permit_holders($1))", w.holders).Scan(&w.holders); err != nil {
		return fmt.Errorf("list the transactions that may commit early: %w", err)
	}
	if len(w.holders) > 0 && s.keeper.drainers.Load() > 0 && time.Since(w.at) > holdersMax {
		// The gateway holds back all answers until these commits are confirmed, so they need no Interrupt.
		_, err := pgsession.Terminate(ctx, s.conn.PgConn(), pgsession.Termination{Reason: pgsession.ForEarlyCommit, Caution: pgsession.Never,
			Of: "SELECT pid FROM quorate.permit_holders($1)", Args: []string{"{" + strings.Join(w.holders, ",") + "}"}})
		if err != nil {
			return fmt.Errorf("end the transactions that may commit early: %w", err)
		}
	}
	if len(w.holders) == 0 {
		s.proof, _ = s.keeper.join(nil)
	}
	return nil
}

// beginRound begins the round that sessions wait for, if there is one.
func (s *session) beginRound(ctx context.Context) error {
	if rest := gatherMax - time.Since(s.lastAt); rest > 0 {
		select {
		case <-s.last.done:
		case <-time.After(rest):
		}
	}
	r := s.keeper.take()
	if r == nil {
		return nil
	}
	s.last, s.lastAt = r, time.Now()
	err := s.locate(ctx, r)
	if err == nil {
		select {
		case s.begun <- r:
			return nil
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	r.finish(err)
	return err
}

// flushWAL returns a position above every commit, up to which the WAL is flushed: the server sends no more than
// that, and an early commit does not flush.
const flushWAL = `SELECT (CASE WHEN inserted <= pg_current_wal_flush_lsn() THEN inserted ELSE pg_logical_emit_message(true, $1, 'flush') END)::text
	FROM pg_current_wal_insert_lsn() inserted`

// locate finds out what a round must wait for, and which of its members cannot be helped.
func (s *session) locate(ctx context.Context, r *round) error {
	r.epoch = s.keeper.load() &^ holding
	var older []uint32
	for _, w := range r.members {
		if w.clean != r.epoch {
			older = append(older, w.process)
		}
	}
	// A repair and a crash end every session, so one that still runs has seen nothing that was undone. Only a process that
	// drops its temporary objects outlasts a repair, and its Waiter is Discarded.
	if len(older) > 0 {
		const gone = "SELECT ARRAY(SELECT p FROM unnest($1::int[]) p WHERE NOT EXISTS (SELECT FROM pg_stat_get_activity(p)))"
		if err := s.conn.QueryRow(ctx, gone, older).Scan(&r.gone); err != nil {
			return fmt.Errorf("check that sessions still run: %w", err)
		}
	}
	if !s.keeper.holds() {
		return nil
	}
	if err := s.conn.QueryRow(ctx, flushWAL, entry.LocalPrefix).Scan(&r.end); err != nil {
		return fmt.Errorf("flush the WAL: %w", err)
	}
	return nil
}
