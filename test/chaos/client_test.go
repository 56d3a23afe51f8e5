package chaos

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	membership "quorate/sidecar/cluster"
	"quorate/sidecar/postgres/pgserver"
	"quorate/test/cluster"
)

// outcome is the client's knowledge of its transaction.
type outcome int

const (
	aborted outcome = iota // nothing of it may ever be seen
	acknowledged
	unknown
)

func (o outcome) String() string { return [...]string{"aborted", "acknowledged", "unknown"}[o] }

// applicationName identifies the sessions of clients in the servers.
const applicationName = "chaos"

// leaderNamed matches the hint of the fence that names the leader.
var leaderNamed = regexp.MustCompile(`^The leader of shard \w+ is region (\w+)\.$`)

// serializationFailure matches the errors 40001 that PostgreSQL itself raises.
var serializationFailure = regexp.MustCompile(`could not serialize access due to (concurrent|read/write)`)

// patience is how long a client waits for a transaction before it gives up.
const patience = 4 * time.Second

// longPatience is that of a gateway's client whose COMMIT waits. It outlasts the faults, because a client that
// gives up cancels its COMMIT.
const longPatience = 5 * patience

// isolationLevels are drawn for each transaction of the load.
var isolationLevels = []string{readCommitted, readCommitted, "REPEATABLE READ", "SERIALIZABLE"}

const readCommitted = "READ COMMITTED"

// client is one session that follows the leader as an application would, trying
// the regions in turn. It is used by one goroutine.
type client struct {
	run    *run
	id     int
	rng    *rand.Rand
	conn   *pgx.Conn
	region string
	warned atomic.Bool // the server sent a warning since the transaction began

	loose    bool // now and then a commit does not wait for other regions
	unwaited bool // the transaction's commit does not
	collides bool // its transactions may find a key that is there already

	gaveUp bool   // it has run out of patience with the transaction
	code   string // of the error that has ended the transaction; empty: none

	database string // a further one; empty: the first

	gateway   bool // it goes through a gateway
	early     bool // and has quorate.commit = early
	permitted bool // the transaction is known to commit early
}

// connect opens a session that reports warnings.
func connect(ctx context.Context, dsn string, warned *atomic.Bool) (*pgx.Conn, error) {
	cfg, err := pgx.ParseConfig(dsn)
	if err != nil {
		return nil, err
	}
	cfg.ConnectTimeout = patience
	cfg.RuntimeParams["application_name"] = applicationName
	cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
		if warned != nil && n.SeverityUnlocalized == "WARNING" {
			warned.Store(true)
		}
	}
	return pgx.ConnectConfig(ctx, cfg)
}

// ready returns true when the client has a session, preferably in the region that last
// acknowledged another client's write, and false when ctx ends.
func (c *client) ready(ctx context.Context) bool {
	if c.gateway {
		return c.readyAtGateway(ctx)
	}
	for ctx.Err() == nil {
		if c.conn != nil && !c.conn.IsClosed() {
			return true
		}
		if hint := c.run.leading(); hint != "" && hint != c.region {
			c.region = hint
		} else {
			// Sidecars have to connect too, and the clients are many.
			sleep(ctx, time.Duration(len(c.run.shards)-1)*200*time.Millisecond)
			at := slices.Index(c.run.Names, c.region)
			c.region = c.run.Names[(at+1)%len(c.run.Names)]
		}
		conn, err := c.connectToMember(ctx)
		if err == nil {
			c.conn = conn
			return true
		}
		c.run.notLeading(c.region)
		sleep(ctx, time.Duration(10+c.rng.IntN(40))*time.Millisecond)
	}
	return false
}

// inDatabase returns a URL with the client's database.
func (c *client) inDatabase(dsn string) string {
	if c.database == "" {
		return dsn
	}
	return pgserver.WithDatabase(dsn, c.database)
}

// connectToMember opens a session in the client's region. A wiped server is a plain one until its sidecar has met the
// cluster, which it has when it is given an identity. From then on the clients try it, long before it has its copy.
func (c *client) connectToMember(ctx context.Context) (*pgx.Conn, error) {
	conn, err := connect(ctx, c.inDatabase(c.run.tables(c.region)), &c.warned)
	if err != nil || c.run.Cluster == nil {
		return conn, err
	}
	if _, err := os.Stat(filepath.Join(c.run.Dir, c.region, "quorate", membership.IdentityFile)); err != nil {
		conn.Close(ctx)
		return nil, err
	}
	return conn, nil
}

// readyAtGateway is ready for a client of the gateways. Its region stays empty: the gateway chooses the server.
// Now and then it changes gateways, so that it follows the leader.
func (c *client) readyAtGateway(ctx context.Context) bool {
	if c.rng.IntN(20) == 0 {
		c.drop()
	}
	commit := ""
	if c.early {
		commit = "&quorate.commit=early"
	}
	if c.id%2 == 0 { // the others have the default of a new cluster
		commit += "&" + cluster.KeepAlways
	}
	for ctx.Err() == nil && (c.conn == nil || c.conn.IsClosed()) {
		var err error
		if c.conn, err = connect(ctx, c.inDatabase(c.run.gateway(c.run.someGateway(c.rng), "gateway", "")+commit), &c.warned); err != nil {
			sleep(ctx, 50*time.Millisecond)
		}
	}
	return ctx.Err() == nil
}

// rest pauses for up to so long. Tests of a single server do not pause.
func (c *client) rest(ctx context.Context, most time.Duration) {
	if c.run.Cluster != nil {
		sleep(ctx, time.Duration(c.rng.Int64N(int64(most))))
	}
}

// drop leaves the session and the region: the client continues in another one.
func (c *client) drop() {
	c.close()
	c.run.notLeading(c.region)
}

// close ends the session, if there is one.
func (c *client) close() {
	if c.conn != nil {
		ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
		defer cancel()
		c.conn.Close(ctx)
		c.conn = nil
	}
}

// missesParent reports whether a foreign key has refused the last transaction.
func (c *client) missesParent() bool { return c.code == "23503" }

// The steps of a transaction return errRollBack to roll it back.
var errRollBack = errors.New("meant to be rolled back")

// transact runs steps once in a transaction, and returns what is known of its outcome.
// The context limits only the wait for a session. Clients of the load use every isolation level.
func (c *client) transact(ctx context.Context, steps func(ctx context.Context, conn *pgx.Conn) error) outcome {
	isolation := readCommitted
	if c.loose || c.gateway {
		isolation = isolationLevels[c.rng.IntN(len(isolationLevels))]
	}
	result := c.transactAt(ctx, isolation, steps)
	if result == acknowledged && isolation != readCommitted {
		c.run.count("acknowledged at "+isolation, 1)
	}
	return result
}

// transactAt is transact at one isolation level.
func (c *client) transactAt(ctx context.Context, isolation string, steps func(ctx context.Context, conn *pgx.Conn) error) outcome {
	return c.attempt(ctx, func(ctx context.Context) outcome {
		region := c.region
		_, err := c.conn.Exec(ctx, "BEGIN ISOLATION LEVEL "+isolation)
		if err == nil {
			err = steps(ctx, c.conn)
		}
		if err == nil && c.early {
			err = c.notePermit(ctx, c.conn)
		}
		if err == nil && c.loose && c.rng.IntN(16) == 0 {
			level := [...]string{"off", "local", "remote_write", "remote_apply"}[c.rng.IntN(4)]
			_, err = c.conn.Exec(ctx, "SET LOCAL synchronous_commit = "+level)
			c.unwaited = level == "off" || level == "local"
		}
		if err != nil { // COMMIT was never sent
			c.failed(ctx, err)
			return aborted
		}
		tag, err := c.conn.Exec(ctx, "COMMIT")
		if err == nil && tag.String() == "ROLLBACK" {
			return aborted
		}
		return c.committed(region, err)
	})
}

// single runs one statement that is a transaction by itself.
func (c *client) single(ctx context.Context, sql string, args ...any) outcome {
	return c.attempt(ctx, func(ctx context.Context) outcome {
		region := c.region
		_, err := c.conn.Exec(ctx, sql, args...)
		return c.committed(region, err)
	})
}

// attempt runs a function in a session, if it gets one before ctx ends.
func (c *client) attempt(ctx context.Context, do func(ctx context.Context) outcome) outcome {
	if c.permitted, c.code = false, ""; !c.ready(ctx) {
		return aborted
	}
	for c.run.locking.Load() && ctx.Err() == nil {
		sleep(ctx, 5*time.Millisecond)
	}
	c.warned.Store(false)
	c.unwaited = false
	limit := patience
	if c.gateway && !c.early {
		limit = longPatience
	}
	opCtx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	result := do(opCtx)
	c.gaveUp = opCtx.Err() != nil
	return result
}

// committed judges the answer to what commits.
func (c *client) committed(region string, err error) outcome {
	var pg *pgconn.PgError
	switch {
	case err == nil && c.unwaited:
		return unknown
	case err == nil && c.early:
		c.run.count("acknowledged with quorate.commit = early", 1)
		return acknowledged
	case err == nil && c.gateway: // it waits on after a cancel
		return acknowledged
	case err == nil && !c.warned.Load():
		c.run.leads(region)
		return acknowledged
	case err == nil:
		// The wait was broken: PostgreSQL says COMMIT, and that it may not be replicated.
		return unknown
	case cluster.Repeatable(err) && !serializationFailure.MatchString(err.Error()):
		// The leader was lost. Its server may have committed the transaction, and shown it to direct connections.
		// The feature kept-sessions checks that no such transaction remains.
		c.failed(context.Background(), err)
		return unknown
	case errors.As(err, &pg) && pg.SeverityUnlocalized == "ERROR":
		c.failed(context.Background(), err)
		return aborted
	}
	c.drop()
	return unknown
}

// failed continues after an error outside COMMIT.
func (c *client) failed(ctx context.Context, err error) {
	var pg *pgconn.PgError
	switch {
	case c.conn.IsClosed():
		c.drop()
	case errors.As(err, &pg) && pg.Code == "42P01": // a wiped region's database is empty until it is seeded
		c.drop()
	case errors.As(err, &pg) && pg.Code == "25006": // the fence
		c.drop()
		if named := leaderNamed.FindStringSubmatch(pg.Hint); named != nil {
			c.run.nowLeads(named[1])
		}
	default:
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
		if _, err := c.conn.Exec(ctx, "ROLLBACK"); err != nil {
			c.drop()
		}
	}
	if errors.As(err, &pg) {
		c.code = pg.Code
		c.run.count("errors "+pg.Code, 1)
	}
	if errors.As(err, &pg) && pg.Code == "23505" && !c.collides {
		c.run.violate("a key was there already: %s %s", pg.Message, pg.Detail)
	}
	if !errors.Is(err, errRollBack) {
		sleep(context.Background(), time.Duration(5+c.rng.IntN(20))*time.Millisecond)
	}
}

func sleep(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
	case <-t.C:
	}
}
