package region

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/capture"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/internals"
	"quorate/replication/pgsession"
	"quorate/replication/wal"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/ledger"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/database"
	"quorate/sidecar/shard/streaming"
	"quorate/sidecar/status/admin"
	"quorate/tracing/wait"
)

// Begin implements capture.Handler.
func (r *Region) Begin(b capture.Begin) capture.Disposition {
	r.mu.Lock()
	defer r.mu.Unlock()
	commit := shard.CommitOf(b)
	s := r.shards.Directory().LogOfCommit(b.Schema, commit)
	verdict := r.ledger.Begin(s.Account(), commit, s.Proposing(), s.Horizon())
	if verdict == ledger.Late {
		r.MarkForRepair(fmt.Sprintf("transaction %d began before another region led and committed after it", b.Xid))
	}
	r.receiving = b.Times
	if verdict == ledger.Propose {
		return capture.Propose
	}
	return capture.Digest
}

// noteUnawaited notes that the session of the transaction that is being received does not wait.
func (r *Region) noteUnawaited() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ledger.Capturing.Unawaited = true
}

// noteHoldup tells operators which transaction has made other commits wait.
func (r *Region) noteHoldup(h capture.Holdup) {
	r.metrics.holdups.Inc()
	r.log.Warn("a large transaction held up other commits: docs/guides/migrations.md says which cannot be slowed", "transaction", h.Header.Xid, "tables", h.Tables,
		"changes", h.Header.Changes, "bytes", h.Header.BodyBytes, "waited", h.Waited.Round(time.Millisecond))
}

// Entry implements capture.Handler: it gathers one payload of a commit, to be proposed.
func (r *Region) Entry(ctx context.Context, p entry.Payload) error {
	r.mu.Lock()
	s, term, times := r.shards.OfGroup(r.ledger.Capturing.Of.Group), r.ledger.Capturing.Term, r.receiving
	begin, page, marksFirst := r.ledger.Capturing.LSN, r.carried.WALPageBytes(), r.mayPassMarks(&p)
	refers := s.Refers()
	r.mu.Unlock()
	if refers && (p.Type == entry.TypeTransaction || p.Type == entry.TypeFragment && p.Fragment == 1) {
		if err := s.GatherNeeds(ctx, term); err != nil {
			return err
		}
	}
	if marksFirst { // the commits before it need not wait
		if err := s.Propose(ctx); err != nil {
			return err
		}
	}
	if p.Header.Tag != 0 {
		if r.result != nil {
			p.Result = r.result(p.Header.Tag, p.Header.Xid)
		}
		// The search for commands on roles ends only after this entry has left.
		if wal.MayInvalidate(uint64(begin), uint64(p.Header.EndLSN), page) {
			p.Result = []byte(entry.MayBePartial)
		}
	}
	var st *shard.Stamps
	if p.Type.IsCommit() {
		st = stampsOf(times, p.Header)
	}
	if err := s.Gather(ctx, term, p, st); err != nil {
		return err
	}
	r.noteEntry(s, &p, st)
	if marksFirst {
		r.awaitMarksProposed(ctx, s, term, p.Header.Database)
	}
	return nil
}

// noteEntry adds a payload that was gathered to the ledger. A commit comes with its stamps.
func (r *Region) noteEntry(s *shard.Shard, p *entry.Payload, st *shard.Stamps) {
	r.mu.Lock()
	defer r.mu.Unlock()
	commands := p.MayHaveCommands()
	if db := p.Header.Database; commands && (db == entry.FirstDatabase || r.databases().WithID(db) != nil) {
		r.ledger.NoteDDL(db, p.Header.Xid)
	}
	if st != nil {
		r.shards.Waits().Captured(&st.Commit)
		r.ledger.Add(shard.Position{
			LSN: p.Header.EndLSN, Of: s.Account(), Header: p.Header, At: time.Now(), Note: st,
			Unawaited: r.ledger.Capturing.Unawaited || commands && announces(p.Body),
		})
		r.mu.Notify()
	}
}

// Digest implements capture.Handler. It receives a commit that is not proposed, because
// the log already holds it or because this region may not propose it now.
func (r *Region) Digest(_ context.Context, h entry.Header) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ledger.Digested(h, time.Now()) {
		defer r.mu.WakeWatchers()
	}
	if !r.ledger.Full { // Its client may have waited since an earlier stream.
		r.ledger.Pending[len(r.ledger.Pending)-1].Note = stampsOf(r.receiving, h)
	}
	r.Confirm()
	r.mu.Notify()
	return nil
}

// Position implements capture.Handler.
func (r *Region) Position(_ context.Context, lsn entry.LSN) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ledger.Add(shard.Position{LSN: lsn, At: time.Now()})
	r.Confirm()
	r.mu.Notify()
	return nil
}

// startOver forgets everything that capture has received: the new stream sends
// everything again that was not confirmed. serverStarted is when the server last started or recovered from a crash.
func (r *Region) startOver(stream *capture.Stream, serverStarted time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.stream != nil { // the server may send commits again that were confirmed, and those are rightly visible
		r.notWaiting.through = max(r.notWaiting.through, r.stream.Confirmed())
	}
	r.stream, r.notWaiting.before = stream, serverStarted
	r.shards.Waits().StreamOpened(time.Now())
	r.ledger.StartOver()
	for _, s := range r.shards.Running() {
		s.StartOver()
	}
	r.mu.WakeWatchers()
}

// Drained implements capture.Handler: it proposes the gathered entries.
func (r *Region) Drained(ctx context.Context) error {
	for _, s := range r.shards.All() {
		if err := s.Propose(ctx); err != nil {
			return err
		}
	}
	return nil
}

// Confirm tells PostgreSQL about every pending position that may be confirmed. The
// caller holds mu.
func (r *Region) Confirm() {
	if r.stream == nil {
		return
	}
	follows, leads := true, false
	for _, s := range r.shards.Running() {
		follows = follows && s.State() == admin.StateFollowing
		leads = leads || s.State() == admin.StateLeading
	}
	r.stream.Relax(follows)
	if r.held || r.unwatched || !r.shards.Directory().Decided() {
		r.noteHold(wait.Suspension, nil)
		return
	}
	// Nothing is checked before the next confirmation is due: all that has arrived stays pending.
	if r.paced > 0 && leads && time.Since(r.told) < r.paced {
		r.noteHold(wait.Throttle, nil)
		return
	}
	n, stranger := r.ledger.Confirmable()
	if stranger != nil {
		r.markForReseed(fmt.Sprintf("the commit of transaction %d at %s differs from the one in the log: the server was restored or replaced",
			stranger.Xid, stranger.EndLSN))
	}
	if n == 0 {
		r.noteObstacle()
		return
	}
	to := r.ledger.Pending[n-1].LSN
	now := time.Now()
	r.told = now
	for i := range r.ledger.Pending[:n] {
		p := &r.ledger.Pending[i]
		if p.Of == nil {
			continue
		}
		r.metrics.commitSeconds.Observe(now.Sub(p.At).Seconds())
		if !p.Header.CommitTime.Before(r.notWaiting.before) { // Otherwise the time since the commit is the server's downtime, not a wait.
			r.shards.OfGroup(p.Of.Group).Commits().Released(p, now)
		}
	}
	r.ledger.Drop(n)
	r.stream.Confirm(to)
	r.noteObstacle()
}

// PostponeCapture implements shard.Database.
func (r *Region) PostponeCapture(until time.Time) {
	if r.stream != nil {
		r.stream.Postpone(until)
	}
}

// slotBusyMax bounds how long a new stream waits for the previous stream's walsender.
const slotBusyMax = 10 * time.Second

// runCapture runs one stream after the other, until ctx ends or a stream fails. The end of its session alone is no failure.
func (c *connection) runCapture(ctx context.Context) error {
	// Commits that the server sends again are recognised by the chosen entries.
	known, _ := c.main.Group().Chosen()
	if err := c.mu.Await(ctx, func() bool { return c.main.Learned() >= known }); err != nil {
		return nil
	}
	c.mu.Update(func() { c.ledger.Vetting.Needed = true })
	var busy time.Time // since when another walsender has held the slot
	for {
		streamCtx, stop := context.WithCancel(ctx)
		streams, err := c.openStreams(streamCtx, capture.Config{
			Publication: catalog.DefaultPublication, ApplicationName: c.cfg.Postgres.ApplicationName, FragmentBytesMax: int(c.cfg.Capture.FragmentBytesMax),
			Unawaited: c.region.noteUnawaited, AppliedApart: c.remoteApply, Counter: c.shards.Counter,
			OneLog: c.shards.OneLog, Torn: c.region.torn, AddsKeys: c.shards.AddsKeys, HeldUp: c.region.noteHoldup,
			Working: func() bool { return time.Since(time.Unix(0, c.sending.Load())) < sendingSeen },
		})
		if (pgserver.IsCode(err, "55006") || pgsession.Lost(err)) && (busy.IsZero() || time.Since(busy) < slotBusyMax) {
			stop()
			// The previous stream's walsender is still decoding, and has not noticed
			// that the stream ended. Or the new walsender was terminated at once.
			if busy.IsZero() {
				busy = time.Now()
			}
			select {
			case <-time.After(50 * time.Millisecond):
				continue
			case <-ctx.Done():
				return nil
			}
		}
		if err != nil {
			stop()
			return endOf(ctx, fmt.Errorf("capture: %w", err))
		}
		busy = time.Time{}
		c.region.startOver(streams.Standby(), time.UnixMicro(c.mark.Run))
		var again bool // whether the streams were ended on request
		var asking sync.WaitGroup
		asking.Go(func() {
			defer stop()
			again = c.mu.Await(streamCtx, c.shards.MustStartOver) == nil
		})
		reopens, err := streams.Run()
		stop()
		asking.Wait()
		if ctx.Err() != nil {
			return nil
		}
		if !again && !reopens && !c.outlastsLoss(ctx, err) {
			if err == nil {
				err = errors.New("the stream ended")
			}
			return c.uncaptured(ctx, fmt.Errorf("capture: %w", err))
		}
		if err := c.mu.Await(ctx, c.shards.NoProposalsInFlight); err != nil {
			return nil
		}
	}
}

// lostStreamWithin bounds the wait for the outcome of what a lost stream has proposed. The replication slot has no user meanwhile.
const lostStreamWithin = 5 * time.Second

// outlastsLoss reports whether err is the loss of a stream's session, and a new stream can follow in this connection. A
// new stream forgets the commits that are not decided until the server sends them again. Only a shard that takes writes
// can tolerate that, because the other shards may be about to conclude that they have no such commit. Intact needs
// everything from the beginning of the connection in one stream.
func (c *connection) outlastsLoss(ctx context.Context, err error) bool {
	if !pgsession.Lost(err) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, lostStreamWithin)
	defer cancel()
	var bears bool
	if c.mu.Await(ctx, func() bool {
		bears = !c.ledger.Looking && !slices.ContainsFunc(c.shards.Running(), func(s *shard.Shard) bool { return s.Unresolved() > 0 && !s.Writable() })
		return c.shards.NoProposalsInFlight()
	}) != nil || !bears {
		return false
	}
	c.log.Warn("PostgreSQL ended the stream of commits, opening another", "err", err)
	return true
}

// openStreams opens the streams of all databases, also while a shard that is not settled keeps the databases closed.
func (c *connection) openStreams(ctx context.Context, cfg capture.Config) (streams *database.Streams, err error) {
	c.region.accessMu.Lock()
	defer c.region.accessMu.Unlock()
	shut := c.staysClosed()
	if shut {
		if _, err := c.server.OpenForSession(ctx); err != nil {
			return nil, err
		}
	}
	streams, err = c.databases.OpenStreams(ctx, c.region, c.region, cfg)
	if shut {
		err = cmp.Or(err, c.server.RefuseConnections(ctx))
	}
	if err != nil && streams != nil {
		streams.Close()
	}
	return streams, err
}

// Intact reports whether the server still has every effective commit of this
// incarnation. If not, it was restored or rolled back, and the database is marked for re-seeding. A
// rollback also resets the replication slot's position, which was read before the
// stream began: the server must have sent every effective commit after it again. This
// is checked once per session, when all WAL that existed at its start has been
// captured; later commits come from that WAL anyway. The caller holds mu.
func (c *connection) Intact() bool {
	if !c.ledger.Looking {
		return true
	}
	if c.flushed < c.redelivered ||
		slices.ContainsFunc(c.shards.Running(), func(s *shard.Shard) bool { return !s.Account().Own.AllResent(c.resumptions, c.ledger.Seen) }) {
		c.region.markForReseed(fmt.Sprintf("the server's WAL (up to %s when the sidecar connected) lacks effective commits of this database, "+
			"the last of which ends at %s: it was restored or replaced", c.flushed, c.main.Account().Effective))
		return false
	}
	c.ledger.Looking, c.ledger.Seen = false, nil
	return true
}

// Piece implements capture.Pieces.
func (r *Region) Piece(ctx context.Context, schema string, p entry.Payload) (uint64, error) {
	r.mu.Lock()
	s := r.shards.Directory().LogOf(schema)
	r.mu.Unlock()
	return s.ProposePiece(ctx, p)
}

// Continues implements capture.Pieces.
func (r *Region) Continues(attempt uint64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.shards.OfGroup(r.ledger.Capturing.Of.Group).ConcludePieces(attempt) == r.ledger.Capturing.Term
}

// GiveUp implements capture.Pieces.
func (r *Region) GiveUp(ctx context.Context, p entry.Payload) error {
	var of *shard.Shard
	var term paxosgroup.Ballot
	r.mu.Lock()
	for _, s := range r.shards.Running() {
		if t := s.ConcludePieces(p.Attempt); !t.IsZero() && t == s.Proposing() {
			of, term = s, t
		}
	}
	r.mu.Unlock()
	if of == nil {
		return nil // the end of the term gives it up
	}
	return of.Gather(ctx, term, p, nil)
}

// orphansWithin bounds the wait for room in a log. The next round retries.
const orphansWithin = 200 * time.Millisecond

// streamingConfig returns what package streaming needs for a database.
func (c *connection) streamingConfig(d *database.Database) streaming.Config {
	var meter shard.PieceMeter
	return streaming.Config{
		Connect: func(ctx context.Context) (*pgx.Conn, error) { return d.Server.Connect(ctx, purpose.LargeTransactions) },
		ConnectToServer: func(ctx context.Context) (*pgx.Conn, error) {
			return c.server.ConnectToServer(ctx, purpose.LargeTransactions)
		},
		Slot: d.SlotName(), Brake: c.cfg.Capture.Brake != config.BrakeOff, Health: c.region.health, Log: d.Log,
		Streams:      c.cfg.Capture.Streaming && !c.probed.Failed(internals.WALSequences),
		DecodesAgain: func(reason capture.Reason) { c.region.metrics.decodedAgain.WithLabelValues(string(reason)).Inc() },
		Backlog:      func(now time.Time) streaming.Backlog { return streaming.Backlog(meter.Measure(c.shards, now)) },
		Braked:       c.region.noteBraked,
		Upkeep: func(ctx context.Context) {
			if !d.IsFirst() { // once is enough for all logs
				return
			}
			ctx, cancel := context.WithTimeout(ctx, orphansWithin)
			defer cancel()
			for _, s := range c.shards.All() {
				if err := s.GiveUpOrphans(ctx); err != nil {
					s.Logger().Debug("cannot give up pieces that no commit will refer to, retrying", "err", err)
				}
			}
		},
	}
}

// fitBrakes gives the tables the brake of large transactions, if the settings ask for that.
func (c *connection) fitBrakes(ctx context.Context, d *database.Database) error {
	streaming.FitBrakes(ctx, c.streamingConfig(d))
	return nil
}

// torn implements capture.Config.Torn. No log can hold all of a commit that has written in two shards, unless both
// shards had the same log when it was made and PostgreSQL only sends it again.
func (r *Region) torn(b capture.Begin, other string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if slices.ContainsFunc(r.shards.Running(), func(s *shard.Shard) bool {
		return s.Account().Own.Has(shard.CommitOf(b)) || b.CommitLSN < s.Account().Repaired
	}) {
		return
	}
	r.markForReseed(fmt.Sprintf("transaction %d has written in shards %s and %s, past the fence", b.Xid, r.shards.Directory().LogOf(b.Schema).Name(),
		r.shards.Directory().LogOf(other).Name()))
}

// adoptShards takes in the shards that only the database knows, where no other
// region has a database that could replace it. Capture and replay then begin again with them.
func (c *connection) adoptShards(ctx context.Context, names []string, members paxosgroup.Membership) error {
	c.mu.Lock()
	unknown := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return c.shards.Knows(name) })
	c.mu.Unlock()
	if len(unknown) == 0 {
		return nil
	}
	placed, err := catalog.ReadPlaced(ctx, c.ctl, unknown)
	if err != nil {
		return err
	}
	var records []cluster.ShardRecord
	for _, p := range placed {
		r := cluster.ShardRecord{Name: p.Name, Number: p.Number, Schemas: p.Schemas, Leader: p.Leader, Members: paxosgroup.EncodeMembership(members.WithoutRecord())}
		r.Apart, r.Decided = p.Apart, paxosgroup.Slot(p.Decided)
		records = append(records, r)
	}
	c.shards.Adopt(records...)
	return fmt.Errorf("%w: shards %s were missing in %s", pgserver.ErrBeginAgain, strings.Join(unknown, ", "), cluster.IdentityFile)
}

// shareSnapshots gets the leader's snapshots to a database that wants them, until ctx ends.
func (c *connection) shareSnapshots(ctx context.Context, d *database.Database) error {
	c.region.snapshots.Serve(ctx, d.ID, func(ctx context.Context) error {
		return d.Periodic(ctx, func(conn *pgx.Conn) error { return catalog.SendSnapshot(ctx, conn) })
	})
	return nil
}
