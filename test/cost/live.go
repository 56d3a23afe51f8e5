package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres"
)

// liveCluster is a sandbox whose servers run under callgrind, beside their sidecars. Callgrind counts only in chosen
// backends, so the others are fast enough. The follower is a learner, which replays as a voter does, and does
// not take over from a slow leader.
type liveCluster struct {
	sandbox       *sandbox.Supervisor
	dir, program  string
	valgrind      string
	gateway       url.URL // of the first database
	regions       []sandbox.RegionStatus
	servers       [2]countedServer
	countsLeader  bool
	first         *liveSession // with the first database. It stays open, so that it shows what a feature leaves in a session.
	stopConsuming func() error
}

// The places in liveCluster.regions and liveCluster.servers.
const (
	liveLeader = iota
	liveFollower
)

// liveSession is a client of the leader's gateway.
type liveSession struct {
	markedSession
	reader    *pgconn.PgConn // with the follower. Its queries wait until that has replayed what the client has committed.
	readerDSN string
}

// start creates the grid's tables at full speed, and then puts the servers under callgrind. The caller's thread must outlive them.
func (c *liveCluster) start(ctx context.Context) (err error) {
	settings := map[string]string{"autovacuum": "off", "jit": "off", "checkpoint_timeout": "1h"}
	c.sandbox, err = sandbox.New(ctx, sandbox.Options{Dir: c.dir, QuorateBin: c.program, Regions: new(2), Learners: []string{"r2"}, PostgresSettings: settings,
		// This cluster lives long enough for a comparison of the regions, whose snapshots would keep replay from pruning pages.
		Settings: map[string]string{"verify.every": "0s"}})
	if err != nil {
		return err
	}
	if err := errors.Join(c.sandbox.Start(ctx), c.sandbox.AwaitReady(ctx)); err != nil {
		return err
	}
	status := c.sandbox.Status(ctx)
	gateway, err := url.Parse(status.GatewayDSN)
	if err != nil {
		return err
	}
	c.regions, c.gateway = status.Regions, *gateway
	if err := c.run(ctx, "", slices.Concat([]string{"CREATE ROLE " + ordinaryRole, createTable}, gridSchema(), firstDraws())...); err != nil {
		return err
	}
	if err := errors.Join(c.sandbox.AwaitReady(ctx), c.awaitStatistics(ctx)); err != nil {
		return err
	}
	for i, r := range c.regions {
		if i == liveLeader && !c.countsLeader {
			continue
		}
		s := &c.servers[i]
		s.Server = postgres.Server{Dir: filepath.Dir(r.DataDirs["postgres"]), Settings: settings}
		address, err := url.Parse(r.DSN)
		if err != nil {
			return err
		}
		if s.Port, err = strconv.Atoi(address.Port()); err != nil {
			return err
		}
		if err := errors.Join(c.sandbox.Kill(ctx, r.Region, sandbox.Sidecar), s.Stop(ctx, syscall.SIGINT)); err != nil {
			return err
		}
		// Only a child that is traced listens to vgdb.
		if err := s.startUnder(ctx, callgrindCommand(c.valgrind, "--instr-atstart=no", "--trace-children=yes", s.vgdbPrefix())); err != nil {
			return err
		}
	}
	return c.startSidecars(ctx)
}

// awaitStatistics returns when the follower has repeated the ANALYZE of the grid's tables, which it does some seconds after
// the leader. During a count, each such ANALYZE would make replay check its cached plans and make some of them again.
func (c *liveCluster) awaitStatistics(ctx context.Context) error {
	const pending = `SELECT relation::regclass::text FROM quorate.analyze_queue UNION ALL
		SELECT relid::regclass::text FROM pg_stat_user_tables WHERE schemaname <> 'quorate' AND last_analyze IS NULL`
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	conn, err := pgconn.Connect(ctx, c.regions[liveFollower].DSN)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	for {
		table, err := queryText(ctx, conn, pending)
		if err != nil || table == "" {
			return err
		}
		if err := sleep(ctx, 100*time.Millisecond); err != nil {
			return fmt.Errorf("wait until the follower has analyzed %s: %w", table, err)
		}
	}
}

// startSidecars starts those that do not run, and opens the client's session.
func (c *liveCluster) startSidecars(ctx context.Context) (err error) {
	if err := c.sandbox.Start(ctx); err != nil {
		return err
	}
	if err := c.sandbox.AwaitReady(ctx); err != nil {
		return err
	}
	c.first, err = c.open(ctx, "", "")
	return err
}

func (c *liveCluster) stop(ctx context.Context) (err error) {
	if c.stopConsuming != nil {
		err = c.stopConsuming()
	}
	if c.first != nil {
		c.first.close(ctx)
	}
	if c.sandbox == nil {
		return err
	}
	return errors.Join(err, c.sandbox.Down())
}

// dsn names a listener of a region, and a database; empty: the first.
func (c *liveCluster) dsn(region int, listener, database, settings string) string {
	address := c.gateway
	address.Host, address.RawQuery = c.regions[region].Addresses[listener], settings
	if database != "" {
		address.Path = "/" + database
	}
	return address.String()
}

// run sends statements through the leader's gateway as the superuser.
func (c *liveCluster) run(ctx context.Context, database string, statements ...string) error {
	conn, err := pgconn.Connect(ctx, c.dsn(liveLeader, "gateway", database, ""))
	if err != nil {
		return err
	}
	return errors.Join(queries(statements, nil)(ctx, conn, 0), conn.Close(ctx))
}

func (c *liveCluster) paxosctl(ctx context.Context, arguments ...string) error {
	out, err := exec.CommandContext(ctx, filepath.Join(filepath.Dir(c.program), "paxosctl"), append(arguments, "--dir", c.dir)...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("paxosctl %v: %w\n%s", arguments, err, out)
	}
	return nil
}

func (c *liveCluster) open(ctx context.Context, database, settings string) (_ *liveSession, err error) {
	s := &liveSession{readerDSN: c.dsn(liveFollower, "gateway_read", database, "quorate.read=linearizable")}
	if s.conn, err = pgconn.Connect(ctx, c.dsn(liveLeader, "gateway", database, "role="+ordinaryRole+"&"+settings)); err != nil {
		return nil, err
	}
	if s.reader, err = pgconn.Connect(ctx, s.readerDSN); err != nil {
		return nil, errors.Join(err, s.conn.Close(ctx))
	}
	return s, nil
}

func (s *liveSession) close(ctx context.Context) {
	s.conn.Close(ctx)
	s.reader.Close(ctx)
}

// read asks the follower when that has replayed the client's commits. The gateway ends a session that has waited for ten
// seconds, and callgrind may take longer to translate a backend's code.
func (s *liveSession) read(ctx context.Context, sql string) (string, error) {
	const attemptsMax = 12
	for attempt := 1; ; attempt++ {
		text, err := queryText(ctx, s.reader, sql)
		if ended, ok := errors.AsType[*pgconn.PgError](err); !ok || ended.Code != "57P03" || attempt == attemptsMax {
			return text, err
		}
		again, err := pgconn.Connect(ctx, s.readerDSN)
		if err != nil {
			return "", err
		}
		s.reader = again
	}
}

func (s *liveSession) awaitReplay(ctx context.Context) error {
	_, err := s.read(ctx, "SELECT 1")
	return err
}

// replayer returns the pid of the backend that replays a write. Others may replay the marks of another shard meanwhile, so
// it repeats the write until only one has worked.
func (s *liveSession) replayer(ctx context.Context, write step) (string, error) {
	const onlyWorker = `SELECT min(pid) FROM pg_stat_activity WHERE datname = current_database() AND application_name LIKE 'quorate%%replay%%'
		AND application_name NOT LIKE '%%control' AND state_change > '%s' HAVING count(*) = 1`
	for range 20 {
		before, err := s.read(ctx, "SELECT now()")
		if err == nil {
			err = write(ctx, s.conn, 0)
		}
		if err != nil {
			return "", err
		}
		if pid, err := s.read(ctx, fmt.Sprintf(onlyWorker, before)); err != nil || pid != "" {
			return pid, err
		}
	}
	return "", errors.New("cannot tell which backend replays the session's commits")
}

// countFollower counts cells in the backend that replays them. The client waits for each commit to be replayed, so a batch
// has one transaction, whatever the machine's load is. write is a step that goes to the same backend.
func (c *liveCluster) countFollower(ctx context.Context, s *liveSession, write step, cells []cell) (counts, error) {
	replayed := func() error { return errors.Join(write(ctx, s.conn, 0), s.awaitReplay(ctx)) }
	pid, err := s.replayer(ctx, write)
	if err != nil {
		return nil, err
	}
	server := &c.servers[liveFollower]
	if err := server.instrument(ctx, c.valgrind, pid, replayed); err != nil {
		return nil, err
	}
	s.files, s.end, s.empty = server.countsFile(pid), s.awaitReplay, 0
	return s.countCells(ctx, cells)
}

// countLeader counts cells in the client's own backend.
func (c *liveCluster) countLeader(ctx context.Context, s *liveSession, write step, cells []cell) (counts, error) {
	pid, err := queryText(ctx, s.conn, "SELECT pg_backend_pid()")
	if err != nil {
		return nil, err
	}
	server := &c.servers[liveLeader]
	if err := server.instrument(ctx, c.valgrind, pid, func() error { return write(ctx, s.conn, 0) }); err != nil {
		return nil, err
	}
	if err := s.countItself(ctx, server.countsFile(pid)); err != nil {
		return nil, err
	}
	return s.countCells(ctx, cells)
}

// queryText returns the first value of a result, or "" if that has no row.
func queryText(ctx context.Context, conn *pgconn.PgConn, sql string) (string, error) {
	result := conn.ExecParams(ctx, sql, nil, nil, nil, nil).Read()
	if result.Err != nil || len(result.Rows) == 0 {
		return "", result.Err
	}
	return string(result.Rows[0][0]), nil
}

func (s *countedServer) vgdbPrefix() string { return "--vgdb-prefix=" + filepath.Join(s.Dir, "vgdb") }

// instrument tells callgrind to count in a backend from now on. Callgrind listens only while the backend runs, which work makes it do.
// Waking it by ptrace would need a privilege.
func (s *countedServer) instrument(ctx context.Context, valgrind, pid string, work func() error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	vgdb := exec.CommandContext(ctx, filepath.Join(filepath.Dir(valgrind), "vgdb"), s.vgdbPrefix(), "--pid="+pid, "--max-invoke-ms=0", "instrumentation", "on")
	vgdb.SysProcAttr = &syscall.SysProcAttr{Credential: s.user} // callgrind answers only a process that it may signal
	told := make(chan error, 1)
	go func() {
		out, err := vgdb.CombinedOutput()
		if err != nil {
			err = fmt.Errorf("vgdb: %w\n%s", err, out)
		}
		told <- err
	}()
	for {
		select {
		case err := <-told:
			return err
		case <-time.After(50 * time.Millisecond):
		}
		if err := work(); err != nil {
			cancel()
			<-told
			return err
		}
	}
}
