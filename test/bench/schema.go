package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/test/eventually"
)

const (
	schemaRegions = 3
	// schemaRole runs the cases. It is no superuser, and its password is its name.
	schemaRole = "developer"
	// bystanders is the number of tables that no case touches.
	bystanders = 50
)

// schemaSide is a contender of part schema.
type schemaSide struct {
	contender
	*bench
	ordinary url.URL     // of schemaRole
	marker   *pgx.Conn   // writes the table bench_mark
	watchers []*pgx.Conn // read it, one in each replica
	own      map[string][]int
	marks    int
	sessions []*pgx.Conn // of the current turn
}

// schemaTurn is what one turn has cost.
type schemaTurn struct {
	wait time.Duration
	used cpu
}

// schema measures migrations, restores, new databases and the like, through the gateway of three regions and on a
// primary with two standbys.
func (b *bench) schema(ctx context.Context, cases *regexp.Regexp) error {
	dir := filepath.Join(b.dir, "schema")
	b.progress("schema: starting the peer and quorate")
	peer, err := startQuorumCommit(ctx, filepath.Join(dir, "peer"), b.pgBin, sandbox.WANNone, 0, schemaRegions)
	if err != nil {
		return fmt.Errorf("start the peer: %w", err)
	}
	defer peer.stop()
	ours, err := b.startQuorate(ctx, filepath.Join(dir, "quorate"), sandbox.WANNone, schemaRegions)
	if err != nil {
		return fmt.Errorf("start quorate: %w", err)
	}
	defer ours.stop()
	gateway, err := ours.gatewayIn(ours.leads, "gateway", plainText)
	if err != nil {
		return err
	}
	var followers, standbys []string
	for _, name := range ours.names {
		if name != ours.leads {
			followers = append(followers, ours.dsns[name])
		}
	}
	for _, s := range peer.standbys {
		standbys = append(standbys, s.DSN(benchDatabase))
	}
	sides := [2]*schemaSide{{contender: viaGateway{ours, gateway}, bench: b}, {contender: peer, bench: b}}
	for i, replicas := range [][]string{followers, standbys} {
		defer sides[i].close()
		if err := sides[i].open(ctx, replicas); err != nil {
			return fmt.Errorf("prepare %s: %w", sides[i].name(), err)
		}
	}
	var errs []error
	for _, c := range schemaCases {
		if !cases.MatchString(c.name) {
			continue
		}
		if err := b.compareSchemaCase(ctx, c, sides); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", c.name, err))
		}
	}
	return errors.Join(errs...)
}

// compareSchemaCase lets Quorate and the peer take turns, and reports the medians.
func (b *bench) compareSchemaCase(ctx context.Context, c schemaCase, sides [2]*schemaSide) error {
	var waits, totals [2][]float64
	shares := map[string][]float64{}
	for range b.schemaRounds {
		for i, side := range sides {
			turn, err := side.turn(ctx, c)
			if err != nil {
				return fmt.Errorf("%s: %w", side.name(), err)
			}
			var total time.Duration
			for part, used := range turn.used {
				if total += used; i == 0 {
					shares[part] = append(shares[part], millis(used))
				}
			}
			waits[i], totals[i] = append(waits[i], millis(turn.wait)), append(totals[i], millis(total))
			b.progress("  %s, %s: waited %.0f ms, used %.0f ms", c.name, side.name(), millis(turn.wait), millis(total))
		}
	}
	var told []string
	for _, part := range cpuParts {
		if shares[part] != nil {
			told = append(told, fmt.Sprintf("%s %.0f", part, median(shares[part])))
		}
	}
	b.report.note("%s, %s: ms of processor time: %s", c.name, c.is, strings.Join(told, ", "))
	peerIs := fmt.Sprintf("%s; medians of %d turns", sides[1].is(), b.schemaRounds)
	b.report.add(
		figure{name: c.name + "_wait", quorate: median(waits[0]), peer: median(waits[1]), target: fmt.Sprint("<=", c.waitMax), unit: "ms", peerIs: peerIs},
		figure{name: c.name + "_cpu", quorate: median(totals[0]), peer: median(totals[1]), target: fmt.Sprint("<=", c.cpuMax), unit: "ms", peerIs: peerIs})
	return nil
}

// open creates what all cases share, and connects to the replicas.
func (s *schemaSide) open(ctx context.Context, replicas []string) error {
	u, err := url.Parse(s.dsn())
	if err != nil {
		return err
	}
	s.ordinary, s.own = *u, map[string][]int{}
	s.ordinary.User = url.UserPassword(schemaRole, schemaRole)
	if s.marker, err = s.connectUncounted(ctx, s.dsn(), leaderServer); err != nil {
		return err
	}
	for _, dsn := range replicas {
		conn, err := s.connectUncounted(ctx, dsn, followerServer)
		if err != nil {
			return err
		}
		s.watchers = append(s.watchers, conn)
	}
	err = execEach(ctx, s.marker,
		fmt.Sprintf("CREATE ROLE %s LOGIN CREATEDB CREATEROLE PASSWORD '%[1]s'", schemaRole),
		fmt.Sprintf("GRANT CREATE ON DATABASE %s TO %s", s.marker.Config().Database, schemaRole),
		"CREATE TABLE bench_mark (mark int PRIMARY KEY)",
		"CREATE SCHEMA bystanders "+strings.Join(numbered(bystanders, "CREATE TABLE idle%d (id int PRIMARY KEY, day date)"), " "))
	if err != nil {
		return err
	}
	return s.settle(ctx)
}

// connectUncounted opens a session whose processor time does not count for its part.
func (s *schemaSide) connectUncounted(ctx context.Context, dsn, part string) (*pgx.Conn, error) {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return nil, err
	}
	var pid int
	if err := conn.QueryRow(ctx, "SELECT pg_backend_pid()").Scan(&pid); err != nil {
		closeNow(conn)
		return nil, err
	}
	s.own[part] = append(s.own[part], pid)
	return conn, nil
}

func (s *schemaSide) close() {
	for _, conn := range append(s.watchers, s.marker) {
		if conn != nil {
			closeNow(conn)
		}
	}
}

// session connects schemaRole to a database until the turn ends; "" is the first one. Names are those of schema turn.
func (s *schemaSide) session(ctx context.Context, database string) (*pgx.Conn, error) {
	cfg, err := pgx.ParseConfig(s.ordinary.String())
	if err != nil {
		return nil, err
	}
	if database != "" {
		cfg.Database = database
	}
	cfg.RuntimeParams["search_path"], cfg.DefaultQueryExecMode = "turn", pgx.QueryExecModeExec
	conn, err := pgx.ConnectConfig(ctx, cfg)
	if err == nil {
		s.sessions = append(s.sessions, conn)
	}
	return conn, err
}

func (s *schemaSide) endSessions() {
	for _, conn := range s.sessions {
		closeNow(conn)
	}
	s.sessions = nil
}

// turn runs a case once, in an empty schema. Processor time counts until every replica has applied the work.
func (s *schemaSide) turn(ctx context.Context, c schemaCase) (turn schemaTurn, err error) {
	defer s.endSessions()
	if err := execEach(ctx, s.marker, "DROP SCHEMA IF EXISTS turn CASCADE", "CREATE SCHEMA turn AUTHORIZATION "+schemaRole); err != nil {
		return turn, err
	}
	conn, err := s.session(ctx, "")
	if err != nil {
		return turn, err
	}
	work, err := c.prepare(ctx, s, conn)
	if err != nil {
		return turn, err
	}
	running := s.processes(ctx)
	if err := s.awaitReplicas(ctx); err != nil {
		return turn, err
	}
	before := s.used(running)
	if turn.wait, err = timed(work); err != nil {
		return turn, err
	}
	if err := s.awaitReplicas(ctx); err != nil {
		return turn, err
	}
	turn.used = s.used(running)
	for part := range turn.used {
		turn.used[part] -= before[part]
	}
	return turn, execEach(ctx, conn, c.cleanUp...)
}

// used returns the processor time of the servers and sidecars so far.
func (s *schemaSide) used(running processes) cpu {
	used := running.cpu()
	delete(used, relays)
	for part, pids := range s.own {
		for _, pid := range pids {
			used[part] -= runningTime(pid)
		}
	}
	return used
}

// awaitReplicas returns when every replica shows a new row. Unlike settle, it costs the measured processes only one commit.
func (s *schemaSide) awaitReplicas(ctx context.Context) error {
	s.marks++
	if _, err := s.marker.Exec(ctx, "INSERT INTO bench_mark VALUES ($1)", s.marks); err != nil {
		return err
	}
	for _, conn := range s.watchers {
		err := eventually.Poll(ctx, 3*time.Minute, eventually.Pause{Min: time.Millisecond, Max: 20 * time.Millisecond}, func(ctx context.Context) error {
			return conn.QueryRow(ctx, "SELECT FROM bench_mark WHERE mark = $1", s.marks).Scan()
		})
		if err != nil {
			return fmt.Errorf("wait for a replica: %w", err)
		}
	}
	return nil
}

// execEach sends each statement by itself.
func execEach(ctx context.Context, conn *pgx.Conn, statements ...string) error {
	for _, sql := range statements {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return fmt.Errorf("%.80s: %w", sql, err)
		}
	}
	return nil
}

// numbered fills the numbers from 1 to n into a format.
func numbered(n int, format string) []string {
	texts := make([]string, n)
	for i := range texts {
		texts[i] = fmt.Sprintf(format, i+1)
	}
	return texts
}
