package chaos

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/test/cluster"
)

// keptSessions are clients of the gateways that rely on their sessions to outlast the leader. They never close a
// connection, and their table has no key that would hide a statement that took effect twice. Each row has a
// payload of its own, and the value that a setting of the session had.
type keptSessions struct {
	run  *run
	open atomic.Int32 // open counts the sessions that have their settings and statements.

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
	countedEnds     = "of these ended"
	countedMoves    = "of these at another server"
	countedKept     = "sessions kept"
	// atMember ends the keys for the gateway member. Only these clients use it, so its metrics count no others.
	atMember = " at the gateway member"
)

const (
	// sessionsPerRegion and sessionsPerMember say how many of these clients a region with a database and a gateway
	// member have, in all shards together.
	sessionsPerRegion = 3
	sessionsPerMember = 6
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
	var turn atomic.Int32 // The clients take the habits in turn, and both values of quorate.keep_session.
	turn.Store(rng.Int32N(2 * int32(habits)))
	for i := range w.clientsAt(region) {
		rng := rand.New(rand.NewPCG(rng.Uint64(), 0))
		dsn := w.run.gateway(region, "gateway", "")
		if w.run.commitsEarly() && i == 1 {
			dsn += "&quorate.commit=early"
		}
		clients.Go(func() {
			for ; ctx.Err() == nil; sleep(ctx, 100*time.Millisecond) {
				n := turn.Add(1)
				s := &keptSession{work: w, rng: rng, gateway: region, habit: habit(n) % habits, always: n%2 == 0}
				if conn, err := connect(ctx, dsn+s.startUp(), nil); err == nil {
					s.conn = conn.PgConn()
					w.serve(ctx, s)
				}
			}
		})
	}
	for ; ctx.Err() == nil; sleep(ctx, time.Second) {
		w.countKept(ctx, region)
	}
}

// clientsAt returns how many clients of this shard a gateway has.
func (w *keptSessions) clientsAt(region string) int {
	if w.where(region) == atMember {
		return max(sessionsPerMember/len(w.run.shards), 2)
	}
	return max(sessionsPerRegion/len(w.run.shards), 2)
}

// awaitOpen returns when all clients have a session, or when ctx ends.
func (w *keptSessions) awaitOpen(ctx context.Context) {
	clients := 0
	for _, region := range w.run.sidecars() {
		clients += w.clientsAt(region)
	}
	for ctx.Err() == nil && int(w.open.Load()) < clients {
		sleep(ctx, 10*time.Millisecond)
	}
}

// awaitKeptSessions returns when a plan begins. That is later than intended if its first fault would otherwise
// find no session to keep, as happens on a busy machine. A brief run does not wait.
func (r *run) awaitKeptSessions(ctx context.Context, p plan, intended time.Time) time.Time {
	if !r.features.has(withKeptSessions) || r.brief {
		return intended
	}
	ctx, cancel := context.WithTimeout(ctx, 2*patience)
	defer cancel()
	for _, s := range r.shards {
		workloadOf[*keptSessions](s).awaitOpen(ctx)
	}
	if ctx.Err() != nil {
		r.note("the faults begin, though some sessions that rely on being kept are not open")
	}
	return intended.Add(max(0, time.Since(intended)-p[0].at))
}

// where returns the end of the keys under which a gateway's sessions are counted.
func (w *keptSessions) where(region string) string {
	if w.run.Cluster != nil && slices.Contains(w.run.Gateways, region) {
		return atMember
	}
	return ""
}

// serve is the life of one client.
func (w *keptSessions) serve(ctx context.Context, s *keptSession) {
	defer func() {
		closing, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
		defer cancel()
		s.conn.Close(closing)
	}()
	if !s.begin(ctx) {
		w.run.count("sessions that could not make their settings and statements", 1)
		return
	}
	w.run.count(countedSessions, 1)
	w.open.Add(1)
	defer w.open.Add(-1)
	for ; ctx.Err() == nil && !s.conn.IsClosed(); sleep(ctx, time.Duration(s.rng.IntN(150))*time.Millisecond) {
		s.step(ctx)
	}
	if s.conn.IsClosed() {
		w.run.count(countedEnds+w.where(s.gateway)+" ("+s.ending+")", 1)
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
			w.run.count("sessions not kept"+w.where(region), more)
			continue
		}
		w.run.count(countedKept+w.where(region), more)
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
		for _, region := range r.sidecars() {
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

// habit says when a client makes its settings. A session ends with its leader until the gateway has read
// what SET has changed, and faults come within seconds. So not all clients may use SET.
type habit int

const (
	setsOnce      habit = iota
	setsAgain           // It also changes a setting in one of 16 transaction blocks.
	setsAtStartUp       // The settings are in its start-up packet.
	habits
)

// keptSession is one of these clients. It is used by one goroutine.
type keptSession struct {
	work    *keptSessions
	conn    *pgconn.PgConn
	rng     *rand.Rand
	gateway string
	habit   habit
	always  bool // always says that it has asked to go on when it loses a transaction. The default is safe.

	mark   string // mark is the value of the setting chaos.mark.
	server string // server is the port of the server that has answered last.
	ending string // ending says how the session has ended.
}

const (
	insertUnkeyed = `INSERT INTO unkeyed VALUES (%s, current_setting('chaos.mark', true))`
	sessionState  = `SELECT current_setting('chaos.mark', true), current_setting('work_mem'), current_setting('port')`
	keptWorkMem   = "4321kB"
)

// startUp returns the end of the client's URL.
func (s *keptSession) startUp() (parameters string) {
	if s.always {
		parameters = "&" + cluster.KeepAlways
	}
	if s.habit != setsAtStartUp {
		return parameters
	}
	s.mark = s.nextMark()
	return parameters + "&work_mem=" + keptWorkMem + "&chaos.mark=" + s.mark
}

// begin gives the session its settings and its named statements, and reports whether it has them.
func (s *keptSession) begin(ctx context.Context) bool {
	limited, cancel := context.WithTimeout(ctx, longPatience)
	defer cancel()
	var err error
	if s.habit != setsAtStartUp {
		s.mark = s.nextMark()
		_, err = s.simple(limited, "SET work_mem = '"+keptWorkMem+"'; SET chaos.mark = '"+s.mark+"'")
	}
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
		if way += " in a block"; s.habit == setsAgain && s.rng.IntN(16) == 0 {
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
		s.ending = cmp.Or(s.ending, endingOf(err))
		return
	}
	want := afterSuccess
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		want = afterError
		s.work.run.count("errors "+pg.Code, 1)
		switch pg.Code {
		case "40001":
			if !s.always {
				s.violate("goes on after it has lost a transaction, and has not asked for that: %v", err)
			}
		case "26000":
			s.violate("has lost a prepared statement: %v", err)
		case "57014": // A fault's cancel has come late. It may have hit BEGIN or COMMIT at any step.
			if _, err := s.simple(ctx, "ROLLBACK"); s.conn.IsClosed() {
				s.ending = endingOf(err)
			}
			return
		case "25P02":
			s.violate("is in a failed transaction at %s, and was told of no error", request)
		}
	}
	if got := s.conn.TxStatus(); got != want {
		s.violate("has the transaction status %c after %s (%v), want %c", got, request, err, want)
	}
}

// endingOf names the error with which a session has ended.
func endingOf(err error) string {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return pg.Code
	}
	if pgconn.Timeout(err) {
		return "no answer"
	}
	return "no error message"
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
		s.work.run.count(countedMoves+s.work.where(s.gateway), 1)
	}
	s.server = server
}

func (s *keptSession) violate(format string, args ...any) {
	s.work.run.violate("a session of %s through %s "+format, append([]any{s.work.run.shard, s.gateway}, args...)...)
}
