package database

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"quorate/replication/capture"
)

// Streams are those of all databases. When one of them ends, all must begin again.
type Streams struct {
	set     *Set
	merger  *capture.Merger
	cfg     capture.Config // its First is the stream of the first database
	ctx     context.Context
	end     context.CancelCauseFunc
	begun   chan struct{} // closed when the streams may pass things on
	running sync.WaitGroup
	reopens atomic.Bool
}

// OpenStreams opens the streams of all databases, which last until ctx ends. cfg has what does not depend on the
// database, and what concerns the shards. The caller then calls Run.
func (s *Set) OpenStreams(ctx context.Context, handler capture.Handler, pieces capture.Pieces, cfg capture.Config) (*Streams, error) {
	st := &Streams{set: s, cfg: cfg, begun: make(chan struct{})}
	st.ctx, st.end = context.WithCancelCause(ctx)
	st.merger = capture.NewMerger(st.ctx, handler, pieces) // so that no stream waits for one that has ended
	s.capturing.Lock()
	defer s.capturing.Unlock()
	open := func(d *Database) error { return st.open(ctx, d, st.merger.Join(d.ID, d.since)) }
	err := open(s.First())
	if err == nil {
		err = each(s.Further(), open)
	}
	if err != nil {
		st.end(err)
		st.running.Wait()
		return nil, err
	}
	s.streams = st
	return st, nil
}

// Standby returns the stream that is the server's synchronous standby, and so confirms the commits of all databases.
func (st *Streams) Standby() *capture.Stream { return st.cfg.First }

// Run returns when the context has ended, or one of the streams. reopens says that new ones may succeed.
func (st *Streams) Run() (reopens bool, err error) {
	close(st.begun)
	<-st.ctx.Done()
	st.Close()
	if err := context.Cause(st.ctx); !st.reopens.Load() && !errors.Is(err, context.Canceled) {
		return false, err
	}
	return st.reopens.Load(), nil
}

// Close ends streams that do not run.
func (st *Streams) Close() {
	st.end(nil)
	st.set.capturing.Lock()
	defer st.set.capturing.Unlock()
	st.set.streams = nil
	st.running.Wait()
}

// open adds the stream of one database. The caller holds the Set's lock for capture.
func (st *Streams) open(ctx context.Context, d *Database, lane *capture.Lane) error {
	cfg := st.cfg
	cfg.ConnString, cfg.ReplicationSlot, cfg.Logger = d.Server.DSN, d.SlotName(), d.Log
	cfg.Handler, cfg.Session, cfg.Authentic, cfg.SameServer = lane, d.keeper.Session, d.authentic, d.reopener.Check
	cfg.WantsSnapshot = func() { st.set.cfg.WantsSnapshot(d.ID) }
	if !d.IsFirst() {
		cfg.ApplicationName, cfg.OneLog, cfg.Torn, cfg.AppliedApart, cfg.AddsKeys = d.Server.StreamName(), nil, nil, nil, nil
	}
	if d.keeper.Next() {
		cfg.Pieces = lane
	}
	stream, err := capture.Open(ctx, cfg)
	if err != nil {
		return err
	}
	if d.IsFirst() {
		st.cfg.First = stream
	}
	own, stop := context.WithCancel(st.ctx)
	ended := make(chan struct{})
	d.stopStream = func() {
		stop()
		lane.Interrupt()
		<-ended
		if st.ctx.Err() != nil {
			return
		}
		if err := lane.Leave(); err != nil {
			st.reopens.Store(true)
			st.end(err)
		}
	}
	st.running.Go(func() {
		defer close(ended)
		defer stop()
		st.run(own, d, stream)
	})
	return nil
}

func (d *Database) authentic(xid uint64, content []byte) bool {
	ok := d.Keys.Authentic(xid, content)
	if !ok {
		d.Log.Warn("ignored a forged DDL message, written by a client with pg_logical_emit_message")
	}
	return ok
}

// run runs one stream beside its keeper, and ends all streams unless ctx has ended.
func (st *Streams) run(ctx context.Context, d *Database, stream *capture.Stream) {
	select {
	case <-st.begun:
	case <-ctx.Done():
		stream.Close()
		return
	}
	watched, stop := context.WithCancel(ctx)
	var watch sync.WaitGroup
	watch.Go(func() {
		defer stop()
		d.keeper.Watch(watched, stream)
	})
	watch.Go(func() { d.renewSessions(watched) })
	err := stream.Run(watched)
	stop()
	watch.Wait()
	if d.keeper.Reopens(err) || errors.Is(err, capture.ErrOutOfOrder) {
		st.reopens.Store(true)
	}
	if ctx.Err() == nil {
		st.end(d.named(cmp.Or(err, errStreamEnded)))
	}
}

var errStreamEnded = errors.New("the stream ended")

// lateStream is the stream of a database that is not one of the Set yet. The zero value stands for no stream.
type lateStream struct {
	among *Streams
	lane  *capture.Lane
}

// catchUp opens the stream of a database whose fence is closed, and returns when the commits of the other databases
// would hardly have to wait for it. It does nothing in a region that takes no writes. It does not wait while
// all commits wait for a creation anyway, because that comes into service behind this database.
func (s *Set) catchUp(ctx context.Context, d *Database) (late lateStream, err error) {
	if !s.standing().Writable {
		return late, nil
	}
	var near <-chan struct{}
	s.capturing.Lock()
	if late.among = s.streams; late.among != nil {
		late.lane, near = late.among.merger.JoinLate(d.ID, d.since)
		err = late.among.open(ctx, d, late.lane)
	}
	s.capturing.Unlock()
	if late.among == nil || err != nil {
		return late, err
	}
	patience, cancel := context.WithTimeout(late.among.ctx, catchUpWithin)
	defer cancel()
	go func() {
		if s.mu.Await(patience, s.Holding) == nil {
			cancel()
		}
	}()
	select {
	case <-near:
	case <-patience.Done():
	case <-ctx.Done():
	}
	return late, ctx.Err()
}

// catchUpWithin bounds catchUp. After that, the commits of all databases wait for the new stream.
const catchUpWithin = 5 * time.Minute

// join makes a database one of the Set. From then on no position is confirmed that its stream has not passed.
func (s *Set) join(ctx context.Context, d *Database, late lateStream) error {
	s.capturing.Lock()
	defer s.capturing.Unlock()
	s.mu.Update(func() { s.setAll(append(slices.Clone(s.All()), d)) })
	switch s.streams {
	case nil: // the next ones include it
		return nil
	case late.among:
		late.lane.Enter()
		return nil
	}
	return s.streams.open(ctx, d, s.streams.merger.Join(d.ID, d.since))
}

// leave undoes join.
func (s *Set) leave(d *Database) {
	s.capturing.Lock()
	defer s.capturing.Unlock()
	s.mu.Update(func() {
		s.setAll(slices.DeleteFunc(slices.Clone(s.All()), func(other *Database) bool { return other == d }))
		s.replayed = s.replayed.Plus(d.replay.Stats())
	})
	if s.streams != nil && d.stopStream != nil {
		d.stopStream()
	}
}
