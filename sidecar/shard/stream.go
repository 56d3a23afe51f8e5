package shard

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"quorate/replication/capture"
	"quorate/replication/catalog"
	"quorate/sidecar/pgserver"
)

// slotBusyMax bounds how long a new stream waits for the previous stream's walsender.
const slotBusyMax = 10 * time.Second

// capture runs one stream after the other, until ctx ends or a stream fails.
func (se *session) capture(ctx context.Context) error {
	authentic := func(content []byte) bool {
		ok := catalog.Authentic(se.ddlKey, content)
		if !ok {
			se.log.Warn("ignored a forged DDL message, written by a client with pg_logical_emit_message")
		}
		return ok
	}
	// Commits that the server sends again are recognised by the chosen entries.
	known, _ := se.group.Chosen()
	if err := se.await(ctx, func() bool { return se.learned >= known }); err != nil {
		return nil
	}
	se.set(func() { se.vets = true })
	var busy time.Time // since when another walsender has held the slot
	for {
		stream, err := se.openStream(ctx, capture.Config{
			ConnString: se.db.DSN, ReplicationSlot: se.incarnationName(), Publication: catalog.DefaultPublication,
			ApplicationName: se.cfg.Postgres.ApplicationName, FragmentBytesMax: int(se.cfg.Capture.FragmentBytesMax),
			Handler: se, Authentic: authentic, Unawaited: se.noteUnawaited, Logger: se.log, AppliedApart: len(se.cfg.RemoteApplyRegions) > 0,
			OneLog: se.oneLog, Torn: se.torn,
			Working: func() bool { return time.Since(time.Unix(0, se.sending.Load())) < sendingSeen },
		})
		if pgserver.IsCode(err, "55006") && (busy.IsZero() || time.Since(busy) < slotBusyMax) {
			// The previous stream's walsender is still decoding, and has not noticed
			// that the stream ended.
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
			return endOf(ctx, fmt.Errorf("capture: %w", err))
		}
		busy = time.Time{}
		se.startOver(stream)
		streamCtx, stop := context.WithCancel(ctx)
		g, streamCtx := errgroup.WithContext(streamCtx)
		g.Go(func() error { return stream.Run(streamCtx) })
		again := false // whether the stream was ended on request
		g.Go(func() error {
			defer stop()
			if se.await(streamCtx, se.mustStartOver) == nil {
				again = true
			}
			return nil
		})
		err = g.Wait()
		stop()
		if ctx.Err() != nil {
			return nil
		}
		if !again {
			if err == nil {
				err = errors.New("the stream ended")
			}
			return se.uncaptured(ctx, fmt.Errorf("capture: %w", err))
		}
		if err := se.await(ctx, se.landed); err != nil {
			return nil
		}
	}
}

// openStream opens a stream also while a shard that is not settled keeps the database closed.
func (se *session) openStream(ctx context.Context, cfg capture.Config) (*capture.Stream, error) {
	se.door.Lock()
	defer se.door.Unlock()
	se.mu.Lock()
	shut := len(se.shut) > 0
	se.mu.Unlock()
	if !shut {
		return capture.Open(ctx, cfg)
	}
	if _, err := se.db.OpenForSession(ctx); err != nil {
		return nil, err
	}
	stream, err := capture.Open(ctx, cfg)
	if refused := se.db.RefuseConnections(ctx); refused != nil && err == nil {
		stream.Close()
		err = refused
	}
	return stream, err
}
