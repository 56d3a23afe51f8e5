package sequence

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

const (
	// limitLockWaits limits how long a sample waits for a locked sequence.
	limitLockWaits = "SET lock_timeout = '5ms'"
	// lockedSteps is how far beyond its last reading a locked sequence is assumed to
	// be, because a session may have called nextval between that reading and the lock.
	lockedSteps = 10_000_000
	// chunk is the number of sequences that one statement reads; each takes a lock.
	chunk = 200
)

// Sampler reads the sequences of a database. One goroutine takes the samples, and others may call ForgetUnmoved.
type Sampler struct {
	mu      sync.Mutex // guards all fields
	conn    *pgconn.PgConn
	known   []definition
	reads   []string         // names of prepared statements, a chunk of known each
	prepare int              // counts prepared statements, so that names are new
	last    map[uint32]State // last known state of each that was read or moved, by OID

	// For samples of the sequences that moved.
	wal        wal
	follow     bool // wal continues where the last sample ended
	files      map[file]*definition
	current    map[uint32]file // by OID: a rewritten sequence has another file
	schemas    map[uint32]bool // that have or had a sequence, by OID
	stale      bool            // a change of the schema is visible that the definitions may lack
	refreshed  time.Time       // when they were last brought up to date
	waiting    map[file]move   // moves of sequences that the catalogs do not show yet
	looked     time.Time       // when waiting and locked ones were last checked
	bounded    bool            // a sequence was locked when it should have been read
	unreported Sample          // moves that ForgetUnmoved has seen, for the next sample

	// For promotions; see Recall.
	rests map[uint32]Rest // by OID
}

// definition is a sequence's definition in the catalogs.
type definition struct {
	OID          uint32
	File         file
	SchemaOID    uint32
	Schema, Name string
	Start        int64
	Increment    int64
	Min, Max     int64
	Unlogged     bool
}

const listStatement = "quorate_sequences"

// System sequences and our own give no values to users, and temporary ones end with
// their session.
const listQuery = `SELECT c.oid, n.nspname, c.relname, s.seqstart, s.seqincrement, s.seqmin, s.seqmax, c.relfilenode,
	coalesce(nullif(c.reltablespace, 0), (SELECT dattablespace FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database())), n.oid, c.relpersistence = 'u'
FROM pg_catalog.pg_sequence s
JOIN pg_catalog.pg_class c ON c.oid = s.seqrelid
JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE c.relpersistence <> 't' AND n.nspname NOT IN ('pg_catalog', 'information_schema', 'quorate')`

// NewSampler prepares sampling on conn, and gives it a short lock_timeout. Others may use conn between two calls of the Sampler.
func NewSampler(ctx context.Context, conn *pgx.Conn) (*Sampler, error) {
	return newSampler(ctx, conn, true)
}

// NewSamplerWithoutWAL is NewSampler for a server on which ProbeWAL fails. Each sample reads all sequences.
func NewSamplerWithoutWAL(ctx context.Context, conn *pgx.Conn) (*Sampler, error) {
	return newSampler(ctx, conn, false)
}

func newSampler(ctx context.Context, conn *pgx.Conn, readsWAL bool) (*Sampler, error) {
	s := &Sampler{last: make(map[uint32]State), waiting: make(map[file]move), rests: make(map[uint32]Rest)}
	if err := s.use(ctx, conn, readsWAL); err != nil {
		return nil, err
	}
	return s, nil
}

// Resume continues in another session with the same database. Moves since the last sample are
// not reported, so the caller's next one must be a Sample.
func (s *Sampler) Resume(ctx context.Context, conn *pgx.Conn) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.use(ctx, conn, s.wal.reader != nil)
}

// use prepares a new session.
func (s *Sampler) use(ctx context.Context, conn *pgx.Conn, readsWAL bool) error {
	s.conn, s.wal.conn, s.reads, s.follow = conn.PgConn(), conn.PgConn(), nil, false
	if _, err := conn.Exec(ctx, limitLockWaits); err != nil {
		return fmt.Errorf("set up sequence sampling: %w", err)
	}
	_, err := s.conn.Prepare(ctx, listStatement, listQuery+" ORDER BY c.oid", nil)
	if err == nil {
		_, err = s.conn.Prepare(ctx, findStatement, findQuery, nil)
	}
	if err == nil {
		_, err = s.conn.Prepare(ctx, rereadStatement, rereadQuery, nil)
	}
	if err == nil {
		_, err = s.conn.Prepare(ctx, runningStatement, runningQuery, nil)
	}
	if err == nil {
		_, err = s.conn.Prepare(ctx, visibleStatement, visibleQuery, nil)
	}
	if err == nil && readsWAL {
		err = s.wal.prepare(ctx)
	}
	if err == nil {
		err = s.adopt(ctx, s.known)
	}
	if err != nil {
		return fmt.Errorf("prepare sequence sampling: %w", err)
	}
	// Not only for the sake of the first sample: this loads the catalogs into the
	// session's caches before another session can lock them.
	_, err = s.sample(ctx)
	return err
}

// WithoutLockTimeout runs a step of another user of the Sampler's connection, which waits for locks meanwhile.
func (s *Sampler) WithoutLockTimeout(ctx context.Context, step func() error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	err := s.conn.Exec(ctx, "RESET lock_timeout").Close()
	if err == nil {
		err = step()
	}
	if s.conn.Exec(ctx, limitLockWaits).Close() != nil {
		_ = s.conn.Close(ctx) // a sample would wait for locks
	}
	return err
}

// IsClosed reports whether the connection is broken. If it is not, an error of another
// method concerns only that call, which may be repeated.
func (s *Sampler) IsClosed() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.conn.IsClosed()
}

const (
	visibleStatement = "quorate_visible_transactions"
	// The subquery hides the length of the array, for which the server would plan each call.
	visibleQuery = `SELECT x FROM pg_catalog.unnest((SELECT $1::pg_catalog.xid8[])) AS x
		WHERE pg_catalog.pg_visible_in_snapshot(x, pg_catalog.pg_current_snapshot())`
)

// Visible returns those of the transactions that are visible or were aborted.
func (s *Sampler) Visible(ctx context.Context, xids []uint64) ([]uint64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.conn.ExecPrepared(ctx, visibleStatement, [][]byte{arrayOf(xids)}, nil, nil).Read()
	if r.Err != nil {
		return nil, fmt.Errorf("look which transactions are visible: %w", r.Err)
	}
	visible := make([]uint64, 0, len(r.Rows))
	for _, row := range r.Rows {
		xid, err := strconv.ParseUint(string(row[0]), 10, 64)
		if err != nil {
			return nil, fmt.Errorf("look which transactions are visible: %w", err)
		}
		visible = append(visible, xid)
	}
	return visible, nil
}

// Any reports whether there were sequences at the last sample.
func (s *Sampler) Any() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.files) > 0
}

// Sample reads every sequence, in one round trip if no sequence was created or dropped.
// It includes everything that was handed out before the call began.
func (s *Sampler) Sample(ctx context.Context) (Sample, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.sample(ctx)
}

func (s *Sampler) sample(ctx context.Context) (Sample, error) {
	// Sequences that move while they are read are in the next sample as well.
	s.follow, s.unreported = false, Sample{}
	clear(s.rests)
	readsWAL := s.wal.reader != nil
	if readsWAL {
		if err := s.wal.begin(ctx); err != nil {
			return Sample{}, fmt.Errorf("sample sequences: %w", err)
		}
	}
	sample, err := s.readAll(ctx)
	if err == nil {
		s.follow, s.stale, s.refreshed = readsWAL, false, time.Now()
		s.bounded = slices.ContainsFunc(sample.States, func(s State) bool { return s.Locked })
	}
	return sample, err
}

func (s *Sampler) readAll(ctx context.Context) (Sample, error) {
	const attemptsMax = 5 // one for each time that a sequence was created, dropped or renamed meanwhile
	for range attemptsMax {
		at := time.Now()
		list, states, err := s.attempt(ctx)
		if err != nil {
			return Sample{}, fmt.Errorf("sample sequences: %w", err)
		}
		if list != nil && !slices.Equal(list, s.known) {
			if err := s.adopt(ctx, list); err != nil {
				return Sample{}, fmt.Errorf("sample sequences: %w", err)
			}
			continue
		}
		if states == nil {
			continue
		}
		clear(s.last)
		for i := range states {
			s.last[states[i].OID] = states[i]
		}
		return Sample{At: at, Whole: true, States: states}, nil
	}
	// The set of sequences keeps changing. Read the last known set, one at a time; the
	// next sample includes new ones.
	at := time.Now()
	states := make([]State, 0, len(s.known))
	for i := range s.known {
		state, exists, err := s.readOne(ctx, &s.known[i])
		if err != nil {
			return Sample{}, fmt.Errorf("sample sequences: %w", err)
		}
		if exists {
			states = append(states, state)
		}
	}
	return Sample{At: at, Whole: true, States: states}, nil
}

// attempt lists the sequences and reads the known ones. list is nil if another session
// has locked the catalogs, and then the known set is used. states is nil if a known
// sequence no longer exists.
func (s *Sampler) attempt(ctx context.Context) (list []definition, states []State, err error) {
	p := s.conn.StartPipeline(ctx)
	p.SendQueryPrepared(listStatement, nil, nil, nil)
	// Each statement ends its own transaction, so that one that fails because of a lock
	// does not affect the others.
	p.SendPipelineSync()
	for _, read := range s.reads {
		p.SendQueryPrepared(read, nil, nil, nil)
		p.SendPipelineSync()
	}
	if err := p.Flush(); err != nil {
		p.Close()
		return nil, nil, err
	}
	rows, err := results(p)
	switch {
	case locked(err):
	case err != nil:
		p.Close()
		return nil, nil, err
	default:
		if list, err = definitions(&pgconn.Result{Rows: rows}); err != nil {
			p.Close()
			return nil, nil, err
		}
	}
	states = make([]State, 0, len(s.known))
	var again []int // chunks with a locked sequence
	gone := false
	for i := range s.reads {
		rows, err := results(p)
		known := s.known[i*chunk : min((i+1)*chunk, len(s.known))]
		switch {
		case locked(err):
			again = append(again, i)
			continue
		case err != nil && pgCode(err) != "":
			gone = true
			continue
		case err != nil:
			p.Close()
			return nil, nil, err
		}
		if len(rows) != len(known) {
			p.Close()
			return nil, nil, fmt.Errorf("%d sequences read, %d asked for", len(rows), len(known))
		}
		for _, row := range rows {
			state, err := parseState(known, row)
			if err != nil {
				p.Close()
				return nil, nil, err
			}
			states = append(states, state)
		}
	}
	if err := p.Close(); err != nil {
		return nil, nil, err
	}
	for _, i := range again {
		for j := i * chunk; j < min((i+1)*chunk, len(s.known)); j++ {
			state, exists, err := s.readOne(ctx, &s.known[j])
			if err != nil {
				return nil, nil, err
			}
			if !exists {
				gone = true
				continue
			}
			states = append(states, state)
		}
	}
	if gone {
		states = nil
	}
	return list, states, nil
}

// readOne reads one sequence, or bounds it if it is locked.
func (s *Sampler) readOne(ctx context.Context, d *definition) (State, bool, error) {
	results, err := s.conn.Exec(ctx, readQuery([]definition{*d})).ReadAll()
	switch {
	case locked(err):
		return s.bound(d), true, nil
	case pgCode(err) != "":
		return State{}, false, nil
	case err != nil:
		return State{}, false, err
	}
	if len(results) != 1 || len(results[0].Rows) != 1 {
		return State{}, false, fmt.Errorf("sequence %q.%q has not one row", d.Schema, d.Name)
	}
	state, err := parseState([]definition{*d}, results[0].Rows[0])
	return state, true, err
}

// bound returns an upper limit for a sequence that cannot be read.
func (s *Sampler) bound(d *definition) State {
	state, ok := s.last[d.OID]
	if !ok {
		state = d.state()
		state.LastValue = d.Start
	}
	state.Schema, state.Name = d.Schema, d.Name
	if !state.Locked { // otherwise the limit would grow with every sample while it stays locked
		state.Locked, state.Called = true, true
		state.LastValue = state.ahead(state.reach(), lockedSteps)
		state.LogCount = 0
	}
	return state
}

// adopt makes list the known set, and prepares the statements that read it.
func (s *Sampler) adopt(ctx context.Context, list []definition) error {
	if err := s.forget(ctx); err != nil {
		return err
	}
	s.setKnown(list)
	for part := range slices.Chunk(list, chunk) {
		s.prepare++
		read := fmt.Sprintf("quorate_read_%d", s.prepare)
		if _, err := s.conn.Prepare(ctx, read, readQuery(part), nil); err != nil {
			if pgCode(err) == "" {
				return err
			}
			// Dropped or locked since it was listed. Without statements the set is
			// listed again.
			return s.forget(ctx)
		}
		s.reads = append(s.reads, read)
	}
	return nil
}

// forget drops the known set and its prepared statements, by their names, because the
// connection may have others.
func (s *Sampler) forget(ctx context.Context) error {
	for _, read := range s.reads {
		if err := s.conn.Deallocate(ctx, read); err != nil {
			return err
		}
	}
	s.reads = nil
	s.setKnown(nil)
	return nil
}

func (s *Sampler) setKnown(list []definition) {
	s.known = list
	s.setFiles(list)
}

func (s *Sampler) setFiles(list []definition) {
	s.files, s.current = make(map[file]*definition, len(list)), make(map[uint32]file, len(list))
	s.schemas = make(map[uint32]bool)
	for i := range list {
		s.addFile(&list[i])
	}
}

func (s *Sampler) addFile(d *definition) {
	if old, ok := s.current[d.OID]; ok {
		delete(s.files, old)
	}
	s.files[d.File], s.current[d.OID], s.schemas[d.SchemaOID] = d, d.File, true
}

func readQuery(defs []definition) string {
	var q strings.Builder
	for i := range defs {
		if i > 0 {
			q.WriteString(" UNION ALL ")
		}
		fmt.Fprintf(&q, "SELECT %d, last_value, log_cnt, is_called FROM %s", i, pgx.Identifier{defs[i].Schema, defs[i].Name}.Sanitize())
	}
	return q.String()
}

func (d *definition) state() State {
	return State{OID: d.OID, File: d.File.node, Schema: d.Schema, Name: d.Name, Start: d.Start, Increment: d.Increment, Min: d.Min, Max: d.Max}
}

// results reads the rows of one statement of a pipeline and the sync after it.
func results(p *pgconn.Pipeline) (rows [][][]byte, err error) {
	for {
		r, e := p.GetResults()
		if e != nil {
			if pgCode(e) == "" {
				return nil, e
			}
			err = e
			continue
		}
		switch r := r.(type) {
		case *pgconn.ResultReader:
			result := r.Read()
			if result.Err != nil {
				err = result.Err
				continue
			}
			rows = result.Rows
		case *pgconn.PipelineSync:
			return rows, err
		default:
			return nil, fmt.Errorf("unexpected %T in the answer", r)
		}
	}
}

func definitions(r *pgconn.Result) ([]definition, error) {
	list := make([]definition, 0, len(r.Rows))
	for _, row := range r.Rows {
		d, err := parseDefinition(row)
		if err != nil {
			return nil, err
		}
		list = append(list, d)
	}
	return list, r.Err
}

func parseDefinition(row [][]byte) (definition, error) {
	d := definition{Schema: string(row[1]), Name: string(row[2]), Unlogged: string(row[10]) == "t"}
	oid, err := strconv.ParseUint(string(row[0]), 10, 32)
	errs := []error{err}
	d.OID = uint32(oid)
	for i, v := range []*int64{&d.Start, &d.Increment, &d.Min, &d.Max} {
		*v, err = strconv.ParseInt(string(row[3+i]), 10, 64)
		errs = append(errs, err)
	}
	for i, v := range []*uint32{&d.File.node, &d.File.tablespace, &d.SchemaOID} {
		n, err := strconv.ParseUint(string(row[7+i]), 10, 32)
		*v, errs = uint32(n), append(errs, err)
	}
	return d, errors.Join(errs...)
}

func parseState(known []definition, row [][]byte) (State, error) {
	i, err := strconv.Atoi(string(row[0]))
	if err != nil || i < 0 || i >= len(known) {
		return State{}, fmt.Errorf("sequence number %q", row[0])
	}
	s := known[i].state()
	var e1, e2 error
	s.LastValue, e1 = strconv.ParseInt(string(row[1]), 10, 64)
	s.LogCount, e2 = strconv.ParseInt(string(row[2]), 10, 64)
	s.Called = string(row[3]) == "t"
	return s, errors.Join(e1, e2)
}

// pgCode returns the SQLSTATE with which the server has refused a statement. The end of the session has none,
// because it says nothing about a sequence.
func pgCode(err error) string {
	var e *pgconn.PgError
	if errors.As(err, &e) && e.SeverityUnlocalized != "FATAL" {
		return e.Code
	}
	return ""
}

// locked reports whether a statement gave up on a lock.
func locked(err error) bool { return pgCode(err) == "55P03" }
