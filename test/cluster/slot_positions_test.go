package cluster

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"golang.org/x/sync/errgroup"
)

// askLSNs returns the values of a query's row, which are LSNs.
func askLSNs(ctx context.Context, conn *pgconn.PgConn, sql string) ([]pglogrepl.LSN, error) {
	row, err := firstRow(ctx, conn, sql)
	lsns := make([]pglogrepl.LSN, len(row))
	for i := 0; i < len(row) && err == nil; i++ {
		lsns[i], err = pglogrepl.ParseLSN(row[i])
	}
	return lsns, err
}

// currentPositions returns pg_current_wal_lsn() of a role, asked where main is led and where a shard is.
func (c *Cluster) currentPositions(t *testing.T, role, shard string) (positions []pglogrepl.LSN) {
	t.Helper()
	for _, options := range []string{"", "&options=-cquorate.shard%3D" + shard} {
		conn, err := pgconn.Connect(t.Context(), c.ConsumerDSN(role)+options)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(t.Context())
		current, err := askLSNs(t.Context(), conn, "SELECT pg_current_wal_lsn()")
		if err != nil {
			t.Fatal(err)
		}
		positions = append(positions, current...)
	}
	return positions
}

// requireReached checks positions that were asked for after a commit, which a stream has just sent: none is below its
// end, and keepalives get to all.
func requireReached(t *testing.T, stream *pgconn.PgConn, end pglogrepl.LSN, positions []pglogrepl.LSN) {
	t.Helper()
	if slices.Min(positions) < end {
		t.Errorf("the current positions were %s after the commit at %s", positions, end)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for end < slices.Max(positions) {
		m, err := stream.ReceiveMessage(ctx)
		if err != nil {
			t.Fatalf("the stream stays at %s, and the current positions were %s: %v", end, positions, err)
		}
		if data, ok := m.(*pgproto3.CopyData); ok && data.Data[0] == pglogrepl.PrimaryKeepaliveMessageByteID {
			keepalive, _ := pglogrepl.ParsePrimaryKeepaliveMessage(data.Data[1:])
			end = keepalive.ServerWALEnd
		}
	}
}

// positionProbe is what a session has seen after the transaction with a number was acknowledged.
type positionProbe struct {
	number  int
	current pglogrepl.LSN // pg_current_wal_lsn()
	visible int           // how many transactions the next snapshot had
}

// writeAndProbe commits transactions with the numbers from first on, some of them large. After each it asks for the
// current position, by one of the ways that consumers have.
func writeAndProbe(ctx context.Context, writer, consumer *pgconn.PgConn, first, count int) (probes []positionProbe, err error) {
	for number := first; number < first+count; number++ {
		rows := 1
		if number%10 == 5 {
			rows = 2000 + rand.IntN(2000)
		}
		if _, err := firstRow(ctx, writer, fmt.Sprintf("INSERT INTO ordered SELECT %d, i, repeat('x', 1000) FROM generate_series(1, %d) i", number, rows)); err != nil {
			return nil, err
		}
		var current pglogrepl.LSN
		if rand.IntN(3) == 0 {
			var system pglogrepl.IdentifySystemResult
			system, err = pglogrepl.IdentifySystem(ctx, consumer)
			current = system.XLogPos
		} else if lsns, failed := askLSNs(ctx, consumer, "BEGIN ISOLATION LEVEL "+[]string{"READ COMMITTED", "REPEATABLE READ"}[rand.IntN(2)]+
			"; SELECT confirmed_flush_lsn, pg_current_wal_lsn() FROM pg_replication_slots WHERE slot_name = 'ordered'"); failed != nil {
			err = failed
		} else if current = lsns[1]; lsns[0] > current {
			err = fmt.Errorf("the slot is at %s, beyond the current position %s", lsns[0], current)
		} else {
			_, err = firstRow(ctx, consumer, "COMMIT")
		}
		if err != nil {
			return nil, err
		}
		row, err := firstRow(ctx, consumer, "SELECT count(*) FROM ordered WHERE part = 1")
		if err != nil {
			return nil, err
		}
		visible, _ := strconv.Atoi(row[0])
		probes = append(probes, positionProbe{number, current, visible})
	}
	return probes, nil
}

// readWithRestarts reads slot ordered until it has some commits, and returns their ends by the transactions' numbers.
// It confirms whatever LSN it sees, and starts again at random, also within transactions.
func readWithRestarts(ctx context.Context, conn *pgconn.PgConn, count int) (map[int]pglogrepl.LSN, error) {
	ends := map[int]pglogrepl.LSN{}
	for last := pglogrepl.LSN(0); len(ends) < count; {
		slot, err := askLSNs(ctx, conn, "SELECT restart_lsn, confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = 'ordered'")
		if err == nil && slot[1] < last {
			err = fmt.Errorf("the slot is at %s after the stream that confirmed %s", slot[1], last)
		}
		if err == nil {
			err = startStreamOf(ctx, conn, "ordered", slot[0], "ordered")
		}
		if err != nil {
			return nil, err
		}
		for number, left := 0, 1+rand.IntN(6000); left > 0 && len(ends) < count; left-- {
			m, err := conn.ReceiveMessage(ctx)
			data, ok := m.(*pgproto3.CopyData)
			if !ok {
				return nil, fmt.Errorf("got %v, %v in a stream", m, err)
			}
			keepalive, _ := pglogrepl.ParsePrimaryKeepaliveMessage(data.Data[1:])
			seen := keepalive.ServerWALEnd
			if x, _ := pglogrepl.ParseXLogData(data.Data[1:]); data.Data[0] == pglogrepl.XLogDataByteID {
				switch change, _ := pglogrepl.Parse(x.WALData); change := change.(type) {
				case *pglogrepl.InsertMessage:
					if number, _ = strconv.Atoi(string(change.Tuple.Columns[0].Data)); x.WALStart <= slot[0] {
						return nil, fmt.Errorf("a change is at %s, and restart_lsn was %s", x.WALStart, slot[0])
					}
					if left > 1 {
						continue
					}
				case *pglogrepl.CommitMessage:
					if _, again := ends[number]; again {
						return nil, fmt.Errorf("transaction %d came again after it was confirmed", number)
					}
					ends[number], last = change.TransactionEndLSN, change.TransactionEndLSN
				}
				seen = x.WALStart
			}
			if err := pglogrepl.SendStandbyStatusUpdate(ctx, conn, pglogrepl.StandbyStatusUpdate{WALWritePosition: seen}); err != nil {
				return nil, err
			}
		}
		if _, err := pglogrepl.SendStandbyCopyDone(ctx, conn); err != nil {
			return nil, err
		}
	}
	return ends, nil
}

// requireOrderOfPositions checks the order that docs/guides/subscribers.md states, beside two writers.
func (c *Cluster) requireOrderOfPositions(t *testing.T, region string) {
	const writers, each = 2, 20
	c.Exec(c.Leader(), "CREATE TABLE ordered (number int, part int, filler text, PRIMARY KEY (part, number))", "CREATE PUBLICATION ordered FOR TABLE ordered")
	reader := c.replicate("copier", region)
	defer reader.Close(t.Context())
	createSlot(t, reader, "ordered", "", "nothing")
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	g, ctx := errgroup.WithContext(ctx)
	var ends map[int]pglogrepl.LSN
	g.Go(func() (err error) {
		ends, err = readWithRestarts(ctx, reader, writers*each)
		return err
	})
	var probes [writers][]positionProbe
	for i := range writers {
		writer, consumer := c.Connect(c.Leader()).PgConn(), c.replicate("copier", region)
		defer consumer.Close(t.Context())
		g.Go(func() (err error) {
			probes[i], err = writeAndProbe(ctx, writer, consumer, i*each, each)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		t.Fatal(err)
	}
	for _, p := range slices.Concat(probes[:]...) {
		below := 0
		for _, end := range ends {
			if end <= p.current {
				below++
			}
		}
		if ends[p.number] > p.current || below > p.visible {
			t.Errorf("after the commit at %s the position was %s, with %d commits up to it; the next snapshot had %d", ends[p.number], p.current, below, p.visible)
		}
	}
	wantRow(t, reader, "SELECT end_lsn >= '"+probes[0][each-1].current.String()+"' FROM pg_replication_slot_advance('ordered', pg_current_wal_lsn())", "t")
	wantRow(t, reader, "DROP_REPLICATION_SLOT ordered", "")
}
