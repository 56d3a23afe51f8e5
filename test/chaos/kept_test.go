package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/test/cluster"
)

// keptSessions are clients of the gateways that rely on their sessions to outlast the leader. They never close a
// connection, and their table has no key that would hide a statement that took effect twice. Each row has a
// payload of its own, and the value that a setting of the session had.
type keptSessions struct {
	run *run

	mu      sync.Mutex
	inserts map[int64]insertion
	counted map[[2]string]int // counted has the last value of each metric, by region and request.
}

// insertion is what a client knows of one payload.
type insertion struct {
	outcome outcome
	mark    string // mark is the value that the client had given its setting.
	story   string // story says how the payload was sent, and what the answer was.
}

// The keys under which a run counts what these clients have seen.
const (
	countedSessions = "sessions that rely on being kept"
	countedMoves    = "of these at another server"
	countedKept     = "sessions kept"
)

const (
	// sessionsPerGateway is how many of these clients each region has, in all shards together.
	sessionsPerGateway = 4
	// settleWithin is a rest in which the gateway reads the state of a session.
	settleWithin = 400 * time.Millisecond
)

func newKeptSessions(r *run) *keptSessions {
	return &keptSessions{run: r, inserts: map[int64]insertion{}, counted: map[[2]string]int{}}
}

func (w *keptSessions) expected() []string { return []string{"inserts without a key"} }

func (w *keptSessions) schema() []string {
	return []string{`CREATE TABLE unkeyed (payload bigint NOT NULL, mark text)`}
}

func (w *keptSessions) reset() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.inserts = map[int64]insertion{}
	return []string{`TRUNCATE unkeyed`}
}

func (w *keptSessions) clients() int                  { return 0 }
func (w *keptSessions) step(context.Context, *client) {}

// watch runs the clients of one gateway until ctx ends. A new client replaces one whose session has ended.
func (w *keptSessions) watch(ctx context.Context, region string, rng *rand.Rand) {
	var clients sync.WaitGroup
	defer clients.Wait()
	for i := range max(sessionsPerGateway/len(w.run.shards), 2) {
		rng := rand.New(rand.NewPCG(rng.Uint64(), 0))
		dsn := w.run.gateway(region, "gateway", "")
		if w.run.commitsEarly() && i == 1 {
			dsn += "&quorate.commit=early"
		}
		clients.Go(func() {
			for ; ctx.Err() == nil; sleep(ctx, 100*time.Millisecond) {
				if conn, err := connect(ctx, dsn, nil); err == nil {
					w.serve(ctx, &keptSession{work: w, conn: conn.PgConn(), rng: rng, gateway: region, restless: i == 0})
				}
			}
		})
	}
	for ; ctx.Err() == nil; sleep(ctx, time.Second) {
		w.countKept(ctx, region)
	}
}

// serve is the life of one client.
func (w *keptSessions) serve(ctx context.Context, s *keptSession) {
	defer func() {
		closing, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
		defer cancel()
		s.conn.Close(closing)
	}()
	if !s.begin(ctx) {
		return
	}
	w.run.count(countedSessions, 1)
	for ; ctx.Err() == nil && !s.conn.IsClosed(); sleep(ctx, time.Duration(s.rng.IntN(150))*time.Millisecond) {
		s.step(ctx)
	}
}

// countKept adds to the run's counts what a region's metrics have gained. They begin at zero when its sidecar
// starts, so the run misses what a sidecar has counted in the last second of its life.
func (w *keptSessions) countKept(ctx context.Context, region string) {
	if w.run.shard != mainShard { // The metrics are those of all shards.
		return
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	counts, err := w.run.KeptSessions(ctx, region)
	if err != nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for request, n := range counts {
		key, more := [2]string{region, request}, n
		if n >= w.counted[key] {
			more -= w.counted[key]
		}
		if w.counted[key] = n; request == cluster.NotKept {
			w.run.count("sessions not kept", more)
			continue
		}
		w.run.count(countedKept, more)
		w.run.count(countedKept+" ("+request+")", more)
	}
}

func (w *keptSessions) remember(payload int64, i insertion) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.inserts[payload] = i
}

func (w *keptSessions) check(ctx context.Context, r *run, conn *pgx.Conn) error {
	rows, err := conn.Query(ctx, `SELECT payload, coalesce(mark, '') FROM unkeyed`)
	if err != nil {
		return err
	}
	marks := map[int64][]string{}
	var payload int64
	var mark string
	if _, err := pgx.ForEachRow(rows, []any{&payload, &mark}, func() error {
		marks[payload] = append(marks[payload], mark)
		return nil
	}); err != nil {
		return err
	}
	if r.Cluster != nil {
		for _, region := range r.Names {
			w.countKept(ctx, region)
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	checkInsertions(r, w.inserts, marks)
	return nil
}

// checkInsertions compares what the clients know with the marks of each payload's rows.
func checkInsertions(r *run, known map[int64]insertion, marks map[int64][]string) {
	for payload := range marks {
		if _, ok := known[payload]; !ok {
			r.violate("payload %d is there, but no client wrote it in this round", payload)
		}
	}
	for payload, i := range known {
		switch rows := marks[payload]; {
		case len(rows) > 1:
			r.violate("payload %d is there %d times (%s)", payload, len(rows), i.story)
		case len(rows) == 0 && i.outcome == acknowledged:
			r.violate("payload %d is lost, and its client was told that it was committed (%s)", payload, i.story)
		case len(rows) == 1 && i.outcome == aborted:
			r.violate("payload %d is there, and its client was told that it was not committed (%s)", payload, i.story)
		case len(rows) == 1 && rows[0] != i.mark:
			r.violate("payload %d was written with the setting %q, and its session had set %q (%s)", payload, rows[0], i.mark, i.story)
		}
	}
}

// outcomeOfCommit returns what the answer to a request that commits says of its rows.
func outcomeOfCommit(err error) outcome {
	committed, lost := cluster.Verdict(err)
	pg, told := errors.AsType[*pgconn.PgError](err)
	switch {
	case err == nil, committed:
		return acknowledged
	case lost, told && pg.SeverityUnlocalized == "ERROR":
		return aborted
	}
	return unknown
}

// keptSession is one of these clients. It is used by one goroutine.
type keptSession struct {
	work     *keptSessions
	conn     *pgconn.PgConn
	rng      *rand.Rand
	gateway  string
	restless bool // restless is true if the client changes its setting now and then.

	mark   string // mark is the value of the setting chaos.mark.
	server string // server is the port of the server that has answered last.
}

const (
	insertUnkeyed = `INSERT INTO unkeyed VALUES (%s, current_setting('chaos.mark', true))`
	sessionState  = `SELECT current_setting('chaos.mark', true), current_setting('work_mem'), current_setting('port')`
	keptWorkMem   = "4321kB"
)

// begin gives the session its settings and its named statements, and reports whether it has them.
func (s *keptSession) begin(ctx context.Context) bool {
	limited, cancel := context.WithTimeout(ctx, longPatience)
	defer cancel()
	s.mark = s.nextMark()
	_, err := s.simple(limited, "SET work_mem = '"+keptWorkMem+"'; SET chaos.mark = '"+s.mark+"'")
	if err == nil {
		_, err = s.conn.Prepare(limited, "put", fmt.Sprintf(insertUnkeyed, "$1"), nil)
	}
	if err == nil {
		_, err = s.conn.Prepare(limited, "state", sessionState, nil)
	}
	if err != nil {
		return false
	}
	sleep(ctx, settleWithin)
	s.checkState(limited)
	return true
}

func (s *keptSession) nextMark() string { return strconv.FormatInt(s.work.run.values.Add(1), 10) }

// step inserts one payload, and looks at the session's state afterwards.
func (s *keptSession) step(running context.Context) {
	// A client that gives up has no session any more.
	ctx, cancel := context.WithTimeout(context.Background(), longPatience)
	defer cancel()
	payload := s.work.run.values.Add(1)
	way, insert := s.drawInsert(payload)
	mark := s.mark
	var result outcome
	var err error
	if s.rng.IntN(2) == 0 {
		way += " alone"
		err = insert(ctx)
		result = outcomeOfCommit(err)
		s.expect(ctx, way, err, 'I', 'I')
	} else {
		if way += " in a block"; s.restless && s.rng.IntN(16) == 0 {
			mark = s.nextMark()
		}
		result, err = s.block(ctx, mark, insert)
	}
	s.work.remember(payload, insertion{result, mark, fmt.Sprintf("%s, through %s, answered at %v: %v", way, s.gateway, s.work.run.at(), err)})
	switch {
	case err == nil:
		s.work.run.stamps.worked("inserts without a key")
		if s.mark != mark {
			s.mark = mark
			sleep(running, time.Duration(s.rng.Int64N(int64(2*settleWithin))))
		}
	case cluster.Repeatable(err):
		s.work.run.count("inserts without a key that got 40001", 1)
	case result == acknowledged:
		s.work.run.count("ended sessions that were told of their commit", 1)
	}
	if err != nil || s.rng.IntN(4) == 0 {
		s.checkState(ctx)
	}
}

// drawInsert returns one of the ways to send the statement that inserts a payload.
func (s *keptSession) drawInsert(payload int64) (way string, insert func(context.Context) error) {
	text := strconv.FormatInt(payload, 10)
	values := [][]byte{[]byte(text)}
	switch s.rng.IntN(3) {
	case 0:
		return "a simple query", func(ctx context.Context) error {
			_, err := s.simple(ctx, fmt.Sprintf(insertUnkeyed, text))
			return err
		}
	case 1:
		return "an unnamed statement", func(ctx context.Context) error {
			return s.conn.ExecParams(ctx, fmt.Sprintf(insertUnkeyed, "$1"), values, nil, nil, nil).Read().Err
		}
	}
	return "a named statement", func(ctx context.Context) error {
		return s.conn.ExecPrepared(ctx, "put", values, nil, nil).Read().Err
	}
}

// block inserts in a transaction block, which sets the mark first if that is a new one.
func (s *keptSession) block(ctx context.Context, mark string, insert func(context.Context) error) (outcome, error) {
	send := s.simple
	if s.rng.IntN(2) == 0 {
		send = s.extended
	}
	_, err := send(ctx, "BEGIN")
	s.expect(ctx, "BEGIN", err, 'T', 'I')
	if err == nil && mark != s.mark {
		_, err = send(ctx, "SET chaos.mark = '"+mark+"'")
		s.expect(ctx, "SET in a block", err, 'T', 'E')
	}
	if err == nil {
		err = insert(ctx)
		s.expect(ctx, "INSERT in a block", err, 'T', 'E')
	}
	if err != nil {
		if !s.conn.IsClosed() {
			_, again := send(ctx, "ROLLBACK")
			s.expect(ctx, "ROLLBACK", again, 'I', 'I')
		}
		return aborted, err
	}
	sleep(ctx, time.Duration(s.rng.IntN(60))*time.Millisecond) // Some leaders fail while the block is idle.
	tag, err := send(ctx, "COMMIT")
	s.expect(ctx, "COMMIT", err, 'I', 'I')
	if err == nil && tag != "COMMIT" {
		s.violate("has got the tag %q for the COMMIT of a transaction that had no error", tag)
	}
	return outcomeOfCommit(err), err
}

func (s *keptSession) simple(ctx context.Context, sql string) (tag string, err error) {
	results, err := s.conn.Exec(ctx, sql).ReadAll()
	if len(results) > 0 {
		tag = results[0].CommandTag.String()
	}
	return tag, err
}

func (s *keptSession) extended(ctx context.Context, sql string) (tag string, err error) {
	result := s.conn.ExecParams(ctx, sql, nil, nil, nil, nil).Read()
	return result.CommandTag.String(), result.Err
}

// expect checks that a single server could have given an answer. The session's transaction status must be one value
// after a success, and another after an error.
func (s *keptSession) expect(ctx context.Context, request string, err error, afterSuccess, afterError byte) {
	if s.conn.IsClosed() {
		return
	}
	want := afterSuccess
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		want = afterError
		s.work.run.count("errors "+pg.Code, 1)
		switch pg.Code {
		case "26000":
			s.violate("has lost a prepared statement: %v", err)
		case "57014": // A fault's cancel has come late. It may have hit BEGIN or COMMIT at any step.
			_, _ = s.simple(ctx, "ROLLBACK") // An error ends the session.
			return
		case "25P02":
			s.violate("is in a failed transaction at %s, and was told of no error", request)
		}
	}
	if got := s.conn.TxStatus(); got != want {
		s.violate("has the transaction status %c after %s (%v), want %c", got, request, err, want)
	}
}

// checkState checks that a session that goes on has its settings.
func (s *keptSession) checkState(ctx context.Context) {
	if s.conn.IsClosed() {
		return
	}
	result := s.conn.ExecPrepared(ctx, "state", nil, nil, nil).Read()
	if s.expect(ctx, "a read", result.Err, 'I', 'I'); result.Err != nil {
		return
	}
	if len(result.Rows) != 1 {
		s.violate("has got %d rows for a read of one", len(result.Rows))
		return
	}
	mark, workMem, server := string(result.Rows[0][0]), string(result.Rows[0][1]), string(result.Rows[0][2])
	if mark != s.mark || workMem != keptWorkMem {
		s.violate("has the settings %q and %q, and had set %q and %q", mark, workMem, s.mark, keptWorkMem)
	}
	if s.server != "" && s.server != server {
		s.work.run.count(countedMoves, 1)
	}
	s.server = server
}

func (s *keptSession) violate(format string, args ...any) {
	s.work.run.violate("a session of %s through %s "+format, append([]any{s.work.run.shard, s.gateway}, args...)...)
}
