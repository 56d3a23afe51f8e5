package cluster

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/test/eventually"
)

// Appender is a workload in which every transaction can be identified: clients append
// rows (client, number) to table appended and remember which commits were acknowledged.
// A client finds the leader as an application would, by trying the regions in turn.
//
// A row's place shows the order in which the leader committed. Each transaction also
// takes the next place from a counter row of its client, so that the check finds lost,
// doubled and reordered transactions.
type Appender struct {
	c       *Cluster
	schema  string // of its tables
	load    Load
	stop    context.CancelFunc
	wait    sync.WaitGroup
	quiet   sync.RWMutex // held by each client during a transaction
	hurried atomic.Bool  // keeps yielding clients from resting
	mu      sync.Mutex
	acked   map[int][]int // by client: numbers acknowledged, ascending
	tried   map[int]int   // by client: highest number tried
	lastAck time.Time
	gap     time.Duration // longest time between two acknowledgements, whichever client gets them
}

// Load describes the clients of an Appender.
type Load struct {
	Clients int
	Schema  string        // of the tables; empty: public
	Gateway bool          // the clients connect to the regions' gateways instead of their servers
	Pause   time.Duration // of each client after each commit
	// Yielding makes each client rest after each attempt for four times as long as the attempt took. A fifth of
	// the clients are then in a transaction on any machine, and the regions keep processor time for their work.
	Yielding bool
}

// restMax bounds the rest of a yielding client, so that a commit that has waited for a leader does not idle it.
const restMax = 200 * time.Millisecond

// fullSpeed keeps the clients of StartAppender from yielding. The flag -speed sets it.
var fullSpeed bool

// AppenderSchema creates the tables, after dropping existing ones.
func AppenderSchema(c *Cluster, leader string) { appenderIn(c, leader, "public") }

// StartLoad creates the schema and the tables of an Appender, and runs its clients until Stop, Finish or
// the end of the test.
func StartLoad(c *Cluster, load Load) *Appender {
	c.t.Helper()
	load.Schema = cmp.Or(load.Schema, "public")
	leader := c.Leader()
	c.Exec(leader, "CREATE SCHEMA IF NOT EXISTS "+load.Schema)
	appenderIn(c, leader, load.Schema)
	a := startClients(c, load)
	c.t.Cleanup(a.Stop)
	return a
}

func appenderIn(c *Cluster, leader, schema string) {
	c.Exec(leader, `SET search_path = `+schema, `DROP TABLE IF EXISTS appended, clients`, `CREATE TABLE appended (client int, number int, at timestamptz DEFAULT clock_timestamp(), PRIMARY KEY (client, number))`,
		`CREATE TABLE clients (client int PRIMARY KEY, last int NOT NULL, appended int NOT NULL)`,
		`INSERT INTO clients SELECT n, 0, 0 FROM generate_series(0, 63) n`)
}

// StartAppender runs clients until Stop.
func StartAppender(c *Cluster, clients int) *Appender { return startIn(c, clients, "public") }

// startIn runs clients that write in a schema, wherever that is possible.
func startIn(c *Cluster, clients int, schema string) *Appender {
	return startClients(c, Load{Clients: clients, Schema: schema, Yielding: !fullSpeed})
}

func startClients(c *Cluster, load Load) *Appender {
	ctx, cancel := context.WithCancel(context.Background())
	a := &Appender{c: c, schema: load.Schema, load: load, stop: cancel, acked: map[int][]int{}, tried: map[int]int{}, lastAck: time.Now()}
	for id := range load.Clients {
		a.wait.Go(func() { a.client(ctx, id) })
	}
	return a
}

func (a *Appender) client(ctx context.Context, id int) {
	var conn *pgx.Conn
	defer func() {
		if conn != nil {
			conn.Close(context.Background())
		}
	}()
	region := id
	number := 0
	for ctx.Err() == nil {
		begun := time.Now()
		if conn == nil || conn.IsClosed() {
			region++
			dialCtx, cancel := context.WithTimeout(ctx, 2*time.Second)
			var err error
			conn, err = pgx.Connect(dialCtx, a.dsn(a.c.Names[region%len(a.c.Names)]))
			cancel()
			if err != nil {
				conn = nil
				a.rest(ctx, begun, 20*time.Millisecond)
				continue
			}
		}
		number++
		a.mu.Lock()
		a.tried[id] = number
		a.mu.Unlock()
		// A COMMIT may wait for as long as there is no quorum; the client gives up
		// after a while and does not know how it ended.
		a.quiet.RLock()
		opCtx, cancel := context.WithTimeout(ctx, 5*time.Second)
		err := a.append(opCtx, conn, id, number)
		cancel()
		a.quiet.RUnlock()
		if err != nil {
			conn.Close(context.Background())
			conn = nil
			a.rest(ctx, begun, 10*time.Millisecond)
			continue
		}
		a.mu.Lock()
		a.acked[id] = append(a.acked[id], number)
		now := time.Now()
		a.gap = max(a.gap, now.Sub(a.lastAck))
		a.lastAck = now
		a.mu.Unlock()
		a.rest(ctx, begun, a.load.Pause)
	}
}

// rest pauses a client after an attempt that began at the given time.
func (a *Appender) rest(ctx context.Context, begun time.Time, least time.Duration) {
	if a.load.Yielding && !a.hurried.Load() {
		least = max(least, min(4*time.Since(begun), restMax))
	}
	if least > 0 {
		sleep(ctx, least)
	}
}

// dsn returns the URL with which a client connects in a region. A gateway finds the shard by search_path.
func (a *Appender) dsn(region string) string {
	if a.load.Gateway {
		return a.c.GatewayAt(region, "gateway", "") + "?search_path=" + a.schema
	}
	return a.c.DSN(region)
}

func (a *Appender) append(ctx context.Context, conn *pgx.Conn, id, number int) error {
	return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "INSERT INTO "+a.schema+".appended (client, number) VALUES ($1, $2)", id, number); err != nil {
			return err
		}
		_, err := tx.Exec(ctx, "UPDATE "+a.schema+".clients SET last = $2, appended = appended + 1 WHERE client = $1 AND last < $2", id, number)
		return err
	})
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// Acked returns how many commits were acknowledged so far.
func (a *Appender) Acked() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	n := 0
	for _, numbers := range a.acked {
		n += len(numbers)
	}
	return n
}

// AwaitProgress waits until this many more commits have been acknowledged. The limit is meant for the cluster, so after a
// quarter of it yielding clients stop resting.
func (a *Appender) AwaitProgress(t testing.TB, more int, within time.Duration) {
	t.Helper()
	begun, before := time.Now(), a.Acked()
	defer a.hurried.Store(false)
	eventually.NoError(t, within, fmt.Sprintf("%d more commits", more), func(context.Context) error {
		a.hurried.Store(time.Since(begun) > within/4)
		if n := a.Acked() - before; n < more {
			return fmt.Errorf("%d were acknowledged", n)
		}
		return nil
	})
}

// Gap returns the longest time in which no client's commit was acknowledged.
func (a *Appender) Gap() time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.gap
}

// Forget starts the measurement of the longest pause again.
func (a *Appender) Forget() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.gap = 0
}

// Quietly runs f while no client writes, for comparisons between two phases of a test.
func (a *Appender) Quietly(f func()) {
	a.quiet.Lock()
	defer a.quiet.Unlock()
	f()
	a.mu.Lock()
	defer a.mu.Unlock()
	a.lastAck = time.Now() // the cluster kept no client from writing
}

// Stop ends the clients.
func (a *Appender) Stop() {
	a.stop()
	a.wait.Wait()
}

// Finish ends the clients between two transactions. After Stop, an interrupted COMMIT may still take effect.
func (a *Appender) Finish() {
	a.Quietly(a.stop)
	a.wait.Wait()
}

// Check fails the test unless every region given holds each acknowledged commit
// exactly once, nothing that was never tried, and whole transactions only.
func (a *Appender) Check(t testing.TB, regions ...string) {
	t.Helper()
	if len(regions) == 0 {
		regions = a.c.Names
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	total := 0
	for _, region := range regions {
		conn := a.c.Connect(region)
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		have := map[int]map[int]bool{}
		rows, err := conn.Query(ctx, "SELECT client, number FROM "+a.schema+".appended")
		if err != nil {
			t.Fatal(err)
		}
		var client, number int
		_, err = pgx.ForEachRow(rows, []any{&client, &number}, func() error {
			if have[client] == nil {
				have[client] = map[int]bool{}
			}
			if have[client][number] { // the primary key forbids it, were it enforced
				t.Errorf("%s holds (%d, %d) twice", region, client, number)
			}
			have[client][number] = true
			if number > a.tried[client] {
				t.Errorf("%s holds (%d, %d), which no client wrote", region, client, number)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		total = 0
		for client, numbers := range a.acked {
			total += len(numbers)
			for _, n := range numbers {
				if !have[client][n] {
					t.Errorf("%s lost the acknowledged commit (%d, %d)", region, client, n)
				}
			}
		}
		var torn int
		err = conn.QueryRow(ctx, strings.ReplaceAll(`SELECT count(*) FROM IN.clients c WHERE appended <> (SELECT count(*) FROM IN.appended a WHERE a.client = c.client)
			OR last <> (SELECT coalesce(max(number), 0) FROM IN.appended a WHERE a.client = c.client)`, "IN.", a.schema+".")).Scan(&torn)
		if err != nil {
			t.Fatal(err)
		}
		if torn != 0 {
			t.Errorf("%s: %d clients' counters do not agree with their rows: a transaction was doubled, torn or reordered", region, torn)
		}
		cancel()
		conn.Close(context.Background())
	}
	if total == 0 {
		t.Error("nothing was acknowledged: the test has shown nothing")
	}
	t.Logf("%d acknowledged commits are in %v; longest pause %v", total, regions, a.gap.Round(time.Millisecond))
}
