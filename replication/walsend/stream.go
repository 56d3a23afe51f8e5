package walsend

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/feed"
)

const (
	timeoutDefault = time.Minute
	// lastWriteWithin is how long a write may take once the stream has failed. The error that
	// follows can be understood only after a whole message.
	lastWriteWithin = time.Second
)

// Config says what a stream reads, and whom it reports to.
type Config struct {
	// From is the position of the replication slot. A start below it begins there.
	From Position
	// Source returns effective entries. Their slots may have gaps. A batch must stay valid
	// while later ones are read. Besides transactions it has the fragments of large ones, and an
	// item with an empty payload for each opening of a term.
	Source feed.Source
	// End returns the last slot that Source has.
	End func() uint64

	// Server is a superuser's connection to the serving database, for this stream alone. Stream
	// changes its settings, and may leave it closed.
	Server *pgx.Conn
	// Incarnation is that of the serving database.
	Incarnation uint64
	// Role is the consumer's role, whose privileges count.
	Role string
	// Settings has the values of OutputSettings in the consumer's session. One that is missing is the log's.
	Settings map[string]string
	// Shard is the shard whose tables the source has; empty for main.
	Shard string

	// Confirm receives each higher position that the consumer has flushed. Its Facts are the
	// same pointer as before unless they have changed. Confirm must not block.
	Confirm func(Position)
	// Sent, unless nil, receives the slot up to which everything was written.
	Sent func(slot uint64)
	// Timeout ends the stream of a consumer that is silent for so long; default one minute.
	Timeout time.Duration
}

// Stream serves a START_REPLICATION, from CopyBothResponse to CommandComplete. It returns nil
// when the consumer has ended the stream, and the cause of ctx when that ends. Nothing else may
// use conn meanwhile. See Started for the state of conn after an error.
func Stream(ctx context.Context, conn net.Conn, command StartReplication, cfg Config) error {
	start := max(cfg.From.Slot, Through(command.Start))
	if end := max(cfg.From.Slot, cfg.End()); start > end {
		return errorf(codeWrongState, "requested start position %s is ahead of the cluster's log, which ends at %s", command.Start, End(end)).
			hint("The position is from another cluster, or from a replication slot of one region. Drop the replication slot, and copy the tables again.")
	}
	p := &progress{confirm: cfg.Confirm, confirmed: cfg.From, start: start, sent: cfg.From.Slot}
	l := newLink(conn, cmp.Or(cfg.Timeout, timeoutDefault), p)
	s, err := newSender(ctx, cfg, command.Options, l, start)
	if err != nil {
		return err
	}
	defer conn.SetDeadline(time.Time{})
	if err := cmp.Or(run(ctx, l, s), p.complete(ctx, cfg.Source)); err != nil {
		return startedError{explainCut(err)}
	}
	return nil
}

// run runs the three goroutines of a stream until one of them ends.
func run(ctx context.Context, l *link, s *sender) error {
	_ = l.conn.SetDeadline(time.Time{}) // if the connection is broken, the write says so
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var group sync.WaitGroup
	group.Go(func() {
		<-ctx.Done()
		within := lastWriteWithin
		if errors.Is(context.Cause(ctx), errCopyDone) {
			within = l.timeout
		}
		_ = l.conn.SetReadDeadline(time.Now())
		_ = l.conn.SetWriteDeadline(time.Now().Add(within))
	})
	_, err := l.conn.Write(encode(&pgproto3.CopyBothResponse{}))
	if err == nil {
		group.Go(func() { stop(l.listen(stop)) })
		group.Go(func() { stop(l.keepAlive(ctx)) })
		err = s.run(ctx)
	}
	stop(err)
	group.Wait()
	if cause := context.Cause(ctx); !errors.Is(cause, errCopyDone) {
		return cause
	}
	// After a write that failed, the deadline or the same fault stops this one.
	if _, err := l.conn.Write(encode(&pgproto3.CopyDone{}, complete("COPY 0"), complete("START_REPLICATION"))); err != nil {
		return fmt.Errorf("end the stream: %w", err)
	}
	return nil
}
