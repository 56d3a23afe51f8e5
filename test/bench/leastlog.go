package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

const (
	// The first argument of the processes of a leastLog.
	leastLeader   = "least-leader"
	leastFollower = "least-follower"
	leastWatcher  = "least-watcher" // a follower that also reads what its server writes

	leastName  = "least"               // of publication, slot and standby
	leastApply = 40 * time.Millisecond // from one transaction of a follower to the next
	leastRest  = 5 * time.Millisecond
	leastTrail = 20 * time.Millisecond // from one message to the next, to followers that no commit waits for
)

// runLeast is what a process of a leastLog does until it is killed. Its log is in file; the
// leader gets the addresses of the followers, and each follower its own.
func runLeast(ctx context.Context, role, file, dsn, addresses string) error {
	log, err := os.Create(file)
	if err != nil {
		return err
	}
	defer log.Close()
	switch role {
	case leastFollower:
		return leastFollow(ctx, log, dsn, addresses)
	case leastWatcher:
		tasks, ctx := errgroup.WithContext(ctx)
		tasks.Go(func() error { return leastFollow(ctx, log, dsn, addresses) })
		tasks.Go(func() error { return leastWatch(ctx, dsn) })
		return tasks.Wait()
	}
	return leastLead(ctx, log, dsn, strings.Split(addresses, ","))
}

// leastDisks is up to which position each disk has the log.
type leastDisks struct {
	mu    sync.Mutex
	has   []pglogrepl.LSN
	moved chan struct{}
}

func (d *leastDisks) reached(at pglogrepl.LSN, disks ...int) {
	d.mu.Lock()
	for _, i := range disks {
		d.has[i] = max(d.has[i], at)
	}
	d.mu.Unlock()
	wake(d.moved)
}

// majority returns what most disks have.
func (d *leastDisks) majority() pglogrepl.LSN {
	d.mu.Lock()
	defer d.mu.Unlock()
	sorted := slices.Sorted(slices.Values(d.has))
	return sorted[(len(sorted)-1)/2]
}

func wake(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

func leastLead(ctx context.Context, log *os.File, dsn string, followers []string) error {
	conn, err := leastStream(ctx, dsn)
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	disks := &leastDisks{has: make([]pglogrepl.LSN, len(followers)+1), moved: make(chan struct{}, 1)}
	tasks, ctx := errgroup.WithContext(ctx)
	var links []net.Conn
	for i, address := range followers {
		link, err := net.Dial("tcp", address)
		if err != nil {
			return err
		}
		defer link.Close()
		links = append(links, link)
		tasks.Go(func() error {
			in := bufio.NewReader(link)
			for {
				var at uint64
				if err := binary.Read(in, binary.BigEndian, &at); err != nil {
					return err
				}
				if in.Buffered() == 0 {
					disks.reached(pglogrepl.LSN(at), i+1)
				}
			}
		})
	}
	tasks.Go(func() error {
		for range disks.moved {
			at := disks.majority()
			if err := pglogrepl.SendStandbyStatusUpdate(ctx, conn, pglogrepl.StandbyStatusUpdate{WALWritePosition: at, WALFlushPosition: at, WALApplyPosition: at}); err != nil {
				return err
			}
		}
		return nil
	})
	var mu sync.Mutex
	var unwritten leastBatch
	var unsent leastBuffer
	near, far := links[:len(links)/2], links[len(links)/2:]
	tasks.Go(func() error { return unsent.passOn(leastTrail, func(b []byte) error { return leastSend(far, b) }) })
	written := make(chan struct{}, 1)
	tasks.Go(func() error {
		for range written {
			mu.Lock()
			now := unwritten
			unwritten = leastBatch{}
			mu.Unlock()
			if err := now.store(log); err != nil {
				return err
			}
			disks.reached(now.end, 0)
		}
		return nil
	})
	tasks.Go(func() error {
		var last pglogrepl.LSN
		for {
			batch, idleAt, err := leastRead(ctx, conn)
			if err != nil {
				return err
			}
			if len(batch.changes) == 0 {
				if disks.majority() >= last { // all is confirmed, so what is not for the log is too
					for i := range disks.has {
						disks.reached(idleAt, i)
					}
				}
				continue
			}
			last = max(last, batch.end)
			if err := leastSend(near, batch.changes); err != nil {
				return err
			}
			unsent.mu.Lock()
			unsent.bytes = append(unsent.bytes, batch.changes...)
			unsent.mu.Unlock()
			mu.Lock()
			unwritten.changes, unwritten.end = append(unwritten.changes, batch.changes...), batch.end
			mu.Unlock()
			wake(written)
		}
	})
	return tasks.Wait()
}

// leastBuffer gathers what is passed on only now and then.
type leastBuffer struct {
	mu    sync.Mutex
	bytes []byte
}

// passOn gives what has gathered to a function at each interval, until that fails.
func (b *leastBuffer) passOn(interval time.Duration, to func([]byte) error) error {
	for range time.Tick(interval) {
		b.mu.Lock()
		now := b.bytes
		b.bytes = nil
		b.mu.Unlock()
		if len(now) == 0 {
			continue
		}
		if err := to(now); err != nil {
			return err
		}
	}
	return nil
}

// leastSend sends changes, first to the last follower, which is the farthest.
func leastSend(links []net.Conn, changes []byte) error {
	for _, link := range slices.Backward(links) {
		if _, err := link.Write(changes); err != nil {
			return err
		}
	}
	return nil
}

// leastStream has the server send what is written there.
func leastStream(ctx context.Context, dsn string) (*pgconn.PgConn, error) {
	conn, err := pgconn.Connect(ctx, dsn+"?replication=database&application_name="+leastName)
	if err != nil {
		return nil, err
	}
	return conn, pglogrepl.StartReplication(ctx, conn, leastName, 0, pglogrepl.StartReplicationOptions{
		PluginArgs: []string{"proto_version '1'", "publication_names '" + leastName + "'"}})
}

// leastWatch reads what the server writes, and confirms it now and then. The server sends each
// row by itself, so it rests before it reads more.
func leastWatch(ctx context.Context, dsn string) error {
	conn, err := leastStream(ctx, dsn)
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	for told := time.Now(); ; {
		batch, idleAt, err := leastRead(ctx, conn)
		if err != nil {
			return err
		}
		if at := max(batch.end, idleAt); at > 0 && time.Since(told) > leastApply {
			told = time.Now()
			if err := pglogrepl.SendStandbyStatusUpdate(ctx, conn, pglogrepl.StandbyStatusUpdate{WALWritePosition: at, WALFlushPosition: at, WALApplyPosition: at}); err != nil {
				return err
			}
		}
		time.Sleep(leastRest)
	}
}

// leastBatch holds changes, each after its length, and where the last commit among them ends.
type leastBatch struct {
	changes []byte
	end     pglogrepl.LSN
}

func (b *leastBatch) add(change []byte) {
	b.changes = binary.BigEndian.AppendUint32(b.changes, uint32(len(change)))
	b.changes = append(b.changes, change...)
	if change[0] == 'C' { // flags, and the positions of the commit and of its end
		b.end = pglogrepl.LSN(binary.BigEndian.Uint64(change[10:]))
	}
}

func (b *leastBatch) store(log *os.File) error {
	if _, err := log.Write(b.changes); err != nil {
		return err
	}
	return unix.Fdatasync(int(log.Fd()))
}

// leastRead takes all that the server has sent. idleAt is how far it has read without a change.
func leastRead(ctx context.Context, conn *pgconn.PgConn) (batch leastBatch, idleAt pglogrepl.LSN, err error) {
	for first := true; first || conn.Frontend().ReadBufferLen() > 0; first = false {
		message, err := conn.ReceiveMessage(ctx)
		if err != nil {
			return batch, 0, err
		}
		data, ok := message.(*pgproto3.CopyData)
		switch {
		case !ok:
			return batch, 0, fmt.Errorf("the server sent %T", message)
		case data.Data[0] == pglogrepl.PrimaryKeepaliveMessageByteID:
			idleAt = pglogrepl.LSN(binary.BigEndian.Uint64(data.Data[1:]))
		default:
			batch.add(data.Data[25:]) // after two positions and a time
		}
	}
	return batch, idleAt, nil
}

func leastFollow(ctx context.Context, log *os.File, dsn, address string) error {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	defer listener.Close()
	conn, err := pgconn.Connect(ctx, dsn+"?synchronous_commit=off")
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	link, err := listener.Accept()
	if err != nil {
		return err
	}
	defer link.Close()
	var rows leastBuffer
	tasks, ctx := errgroup.WithContext(ctx)
	tasks.Go(func() error {
		return rows.passOn(leastApply, func(b []byte) error {
			_, err := conn.CopyFrom(ctx, bytes.NewReader(b), "COPY bench_insert FROM STDIN")
			return err
		})
	})
	tasks.Go(func() error {
		in := bufio.NewReaderSize(link, 64<<10)
		for {
			var batch leastBatch
			for first := true; first || in.Buffered() > 0; first = false {
				var size uint32
				if err := binary.Read(in, binary.BigEndian, &size); err != nil {
					return err
				}
				change := make([]byte, size)
				if _, err := io.ReadFull(in, change); err != nil {
					return err
				}
				batch.add(change)
				if change[0] == 'I' {
					rows.mu.Lock()
					rows.bytes = appendLeastRow(rows.bytes, change)
					rows.mu.Unlock()
				}
			}
			if err := batch.store(log); err != nil {
				return err
			}
			if batch.end > 0 {
				if err := binary.Write(link, binary.BigEndian, uint64(batch.end)); err != nil {
					return err
				}
			}
		}
	})
	return tasks.Wait()
}

// appendLeastRow appends an inserted row as COPY takes it. The values of insert.sql are never
// null and need no escapes.
func appendLeastRow(rows, change []byte) []byte {
	for rest := change[8:]; len(rest) > 0; { // after the relation and the number of columns
		size := binary.BigEndian.Uint32(rest[1:])
		rows = append(append(rows, rest[5:5+size]...), '\t')
		rest = rest[5+size:]
	}
	rows[len(rows)-1] = '\n'
	return rows
}
