package differential

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
	"quorate/replication/pgversion"
	"quorate/test/cluster"
	"quorate/test/spelling"
)

const superuser = "postgres"

// sessions is the number of sessions that take turns.
const sessions = 3

// hangsAfter ends a statement or a wait that would go on for ever.
const hangsAfter = 2 * time.Minute

// world is a cluster on which tries run one after the other, until one fails.
type world struct {
	*cluster.Cluster
	t         *testing.T
	tally     *tally
	database  string               // see enter
	observers map[string]*pgx.Conn // by region

	tries   int // that have passed
	sampled moment
}

// The tries play in the cluster's first database, or in a further one.
const firstDatabase, furtherDatabase = "app", "further"

// databaseOf returns the one in which the try of a seed plays.
func databaseOf(seed uint64) string {
	return cmp.Or(*playsIn, []string{firstDatabase, furtherDatabase}[rand.New(rand.NewPCG(seed, 4)).IntN(2)])
}

// enter makes a database the one to which the cluster's URLs and the observers lead.
func (w *world) enter(database string) {
	if w.database == database {
		return
	}
	for _, conn := range w.observers {
		conn.Close(w.t.Context())
	}
	w.Cluster, w.database = w.In(database), database
	clear(w.observers)
}

func start(t *testing.T, totals *tally) *world {
	options := cluster.Options{Regions: 3, Backup: true, Postgres: map[string]string{"deadlock_timeout": "200ms"}}
	// Even moderate transactions are sent while they run.
	options.Settings = map[string]string{"capture.fragment_bytes_max": "16KiB"}
	w := &world{Cluster: cluster.Start(t, options), t: t, tally: totals, observers: map[string]*pgx.Conn{}}
	w.InFurther(furtherDatabase)
	for _, database := range []string{furtherDatabase, firstDatabase} {
		w.enter(database)
		w.Exec(w.Leader(), "CREATE SCHEMA marker", "CREATE TABLE marker.marker (n bigint PRIMARY KEY)", "DROP SCHEMA public")
	}
	w.Backup(true)
	servers = pgversion.Major(w.observer(w.Leader()).PgConn().ParameterStatus("server_version"))
	return w
}

// observer returns a superuser's session that takes no part in the tries.
func (w *world) observer(region string) *pgx.Conn {
	if conn := w.observers[region]; conn == nil || conn.IsClosed() {
		w.observers[region] = w.Connect(region)
	}
	return w.observers[region]
}

func (w *world) connect(ctx context.Context, region, user string) *pgx.Conn {
	cfg, err := pgx.ParseConfig(w.DSN(region))
	if err != nil {
		w.t.Fatal(err)
	}
	cfg.User = user
	cfg.DefaultQueryExecMode = pgx.QueryExecModeSimpleProtocol // strings of several statements
	// Sessions take turns: one that waited for another's lock would wait for good.
	cfg.RuntimeParams["lock_timeout"] = "100ms"
	cfg.RuntimeParams["statement_timeout"] = fmt.Sprint(hangsAfter.Milliseconds())
	conn, err := pgx.ConnectConfig(ctx, cfg)
	if err != nil {
		w.t.Fatal(err)
	}
	return conn
}

// shared is what a superuser makes before each try.
var shared = []string{
	"CREATE ROLE dt_app", "CREATE ROLE dt_reader", "CREATE SCHEMA public", "GRANT ALL ON SCHEMA public TO PUBLIC", "CREATE SCHEMA other AUTHORIZATION dt_app",
	"CREATE TABLE journal (n serial PRIMARY KEY, what text)", "GRANT ALL ON journal, journal_n_seq TO PUBLIC",
	"CREATE FUNCTION noted() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO public.journal (what) VALUES (TG_OP); RETURN coalesce(NEW, OLD); END $$",
	"CREATE FUNCTION counted() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO public.journal (what) SELECT count(*) FROM fresh; RETURN NULL; END $$",
	"CREATE FUNCTION told() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO public.journal (what) SELECT command_tag || object_type FROM pg_event_trigger_ddl_commands(); END $$",
	"CREATE FUNCTION build(name text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE format('CREATE TABLE %s (id serial PRIMARY KEY, a int); INSERT INTO %1$s VALUES (1, 1)', name); END $$",
	gated,
}

// common is what the role of the sessions makes before each try.
var common = []string{
	"CREATE TYPE mood AS ENUM ('happy', 'sad')", "CREATE DOMAIN positive AS int CHECK (value > 0)",
	"CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NEW; END $$",
	"CREATE TYPE pair AS (x int, y text)", "CREATE DOMAIN token AS uuid DEFAULT gen_random_uuid()",
	"CREATE TABLE t1 (id serial PRIMARY KEY, a int, b text, c timestamptz DEFAULT now(), \"select\" numeric)", "INSERT INTO t1 (a, b) SELECT g, 'row ' || g FROM generate_series(1, 50) g",
	"CREATE TABLE t2 (id int PRIMARY KEY DEFAULT (random() * 1e9)::int, a money, b text[], e bytea, c jsonb)", "INSERT INTO t2 VALUES (1, 9.99, '{x,NULL}', '\\x00')",
	`CREATE TABLE "Mixed Case" (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, "select" text, a varchar(20), e float8)`, "CREATE TABLE other.t1 (id serial PRIMARY KEY, a uuid, b text, c date) PARTITION BY RANGE (id)",
	"CREATE TABLE other.t2 PARTITION OF other.t1 FOR VALUES FROM (0) TO (1000)",
	`GRANT ALL ON t1, t2, "Mixed Case", other.t1 TO dt_app`,
}

// removal drops all that a try has made. It is part of the try, because the followers must be able to do the same.
var removal = []string{
	forEach(`evtname FROM pg_event_trigger WHERE evtname !~ 'quorate'`, "DROP EVENT TRIGGER %I"),
	forEach(`nspname FROM pg_namespace WHERE nspname !~ '^(pg_|quorate|information_schema$|marker$|race$)'`, "DROP SCHEMA %I CASCADE"),
	"ALTER DEFAULT PRIVILEGES GRANT EXECUTE ON FUNCTIONS TO PUBLIC",
	forEach(`rolname FROM pg_roles WHERE rolname LIKE 'dt%'`, "DROP OWNED BY %I CASCADE"),
	forEach(`rolname FROM pg_roles WHERE rolname LIKE 'dt%' ORDER BY oid DESC`, "DROP ROLE %I"),
}

func forEach(names, command string) string {
	return "DO $$ DECLARE name text; BEGIN FOR name IN SELECT " + names + " LOOP EXECUTE format('" + command + "', name); END LOOP; END $$"
}

// player plays one try.
type player struct {
	*world
	try
	leader     string
	turn       turn
	opened     []*session
	transcript []string
	failure    error // A turn that finds a fault sets this.
}

func (p *player) play() error {
	p.leader = p.Leader()
	for _, d := range p.dimensions {
		p.tally.counts[d].seeds++
	}
	defer p.closeSessions()
	p.Exec(p.leader, strings.Join(slices.Concat(shared, ownersObjects(p.owner, p.try.database)), "; "))
	p.turn = turn{number: -1, dimension: plain}
	if err := p.migrator().run(strings.Join(p.objects, "; ")); err != nil {
		return fmt.Errorf("set up: %w", err)
	}
	for i, turn := range p.turns {
		if *kills && p.seed%5 == 0 && i == len(p.turns)/2 {
			p.tell("the leader is killed")
			// The sidecar may be sending what an interrupted command has left, which is a schema change.
			// See docs/decisions/schema-changes.md#what-postgresql-does-not-report.
			p.AllowLostSchemaChanges()
			p.KillNow(p.leader, sandbox.Both)
			// Their backends have ended, and the former leader closes its database while it starts.
			for _, s := range p.opened {
				s.Close(p.t.Context())
			}
			p.opened = nil
			p.Leader(p.Others(p.leader)...)
			p.StartAgain(p.leader)
			p.observer(p.leader).Close(p.t.Context())
			break
		}
		p.turn = turn
		if turn.play(p); p.failure != nil {
			return p.failure
		}
	}
	p.closeSessions()
	if err := p.judge(); err != nil {
		return err
	}
	p.sample(p.t.Context(), p.seed)
	for _, sql := range removal {
		if _, err := p.observer(p.Leader()).Exec(p.t.Context(), sql); err != nil {
			return fmt.Errorf("remove the try's objects: %w", err)
		}
	}
	if err := p.awaitReplay(nil); err != nil {
		return fmt.Errorf("after the try's objects were dropped: %w", err)
	}
	return nil
}

// foreignNames get letters outside ASCII. They are names that only the try's own sessions use.
var foreignNames = []string{"t3", "v1", "m1", "shown", "stamp", "mood", "positive", "pair", "token", "scratch"}

func (p *player) respell(sql string) string {
	return spelling.Style{Seed: p.seed, Names: foreignNames}.Respell(sql)
}

func (p *player) tell(format string, args ...any) {
	p.transcript = append(p.transcript, fmt.Sprintf("turn %d: ", p.turn.number)+fmt.Sprintf(format, args...))
}

// session is a client of the leader.
type session struct {
	*pgx.Conn
	p    *player
	name string
}

func (p *player) open(name, user string) *session {
	s := &session{p.connect(p.t.Context(), p.leader, user), p, name}
	p.opened = append(p.opened, s)
	return s
}

// named returns the open session with this name. It opens one with these settings if there is none.
func (p *player) named(name, user, settings string) *session {
	if i := slices.IndexFunc(p.opened, func(s *session) bool { return s.name == name && !s.IsClosed() }); i >= 0 {
		return p.opened[i]
	}
	s := p.open(name, user)
	s.quietly(settings)
	return s
}

// session returns one of the sessions that take turns. The last is always a superuser's, and sees the others' schema.
func (p *player) session(n int) *session {
	if n == sessions-1 && p.owner != superuser {
		return p.named(fmt.Sprint("s", n), superuser, "SET search_path = "+pgx.Identifier{p.owner}.Sanitize()+", public")
	}
	return p.named(fmt.Sprint("s", n), p.owner, "")
}

// migrator returns a session that waits for locks, keeps its settings, and leaves the application's event triggers idle.
// So it can make the objects that a turn needs.
func (p *player) migrator() *session {
	return p.named("migrator", p.owner, "SET lock_timeout = 0; "+muteTriggers)
}

// commitAll ends the open transactions, for a turn that must know who holds which locks.
func (p *player) commitAll() {
	for _, s := range p.opened {
		if !s.IsClosed() && inTransaction(s.Conn) {
			s.run("COMMIT")
		}
	}
}

// closeSessions returns when the backends have ended, because they drop their temporary objects and hold locks until then.
func (p *player) closeSessions() {
	var pids []uint32
	for _, s := range p.opened {
		pids = append(pids, s.PgConn().PID())
		s.Close(p.t.Context())
	}
	if p.opened = nil; pids != nil {
		p.await(nil, "SELECT NOT EXISTS (SELECT FROM pg_stat_activity WHERE pid = ANY ($1))", pids)
	}
}

// await returns true as soon as a query on the leader does, and false if the channel is closed before.
func (p *player) await(ended <-chan struct{}, query string, args ...any) bool {
	for end := time.Now().Add(hangsAfter); ; {
		var holds bool
		if err := p.observer(p.leader).QueryRow(p.t.Context(), query, args...).Scan(&holds); err != nil || time.Now().After(end) {
			p.t.Fatalf("wait for %s with %v: %v", query, args, err)
		}
		if holds {
			return true
		}
		select {
		case <-ended:
			return false
		case <-time.After(5 * time.Millisecond):
		}
	}
}

func inTransaction(conn *pgx.Conn) bool { return conn.PgConn().TxStatus() != 'I' }

// quietly runs a statement that is no part of the transcript.
func (s *session) quietly(sql string) { s.PgConn().Exec(s.p.t.Context(), s.p.respell(sql)).Close() }

// run runs a statement, and adds it to the transcript with its result.
func (s *session) run(sql string) error {
	sql = s.p.respell(sql)
	_, err := s.PgConn().Exec(s.p.t.Context(), sql).ReadAll()
	return s.note(sql, err)
}

// running is a statement beside which other sessions act.
type running struct {
	s     *session
	sql   string
	ended chan struct{}
	err   error
}

func (s *session) begin(sql string) *running {
	sql = s.p.respell(sql)
	s.p.tell("%s begins: %s", s.name, sql)
	r := &running{s: s, sql: sql, ended: make(chan struct{})}
	go func() {
		defer close(r.ended)
		_, r.err = s.PgConn().Exec(s.p.t.Context(), sql).ReadAll()
	}()
	return r
}

func (r *running) finish() error {
	<-r.ended
	return r.s.note(r.sql, r.err)
}

func (s *session) note(sql string, err error) error {
	p := s.p
	count := p.tally.counts[p.turn.dimension]
	count.statements++
	if err == nil {
		count.accepted++
		p.tell("%s: %s", s.name, sql)
		return nil
	}
	if !s.IsClosed() && s.PgConn().TxStatus() == 'E' { // Otherwise everything after it would fail.
		if _, back := s.PgConn().Exec(p.t.Context(), "ROLLBACK TO s").ReadAll(); back != nil {
			s.quietly("ROLLBACK")
		}
	}
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && isRefusal(pg) {
		p.tally.refusals[pg.Code+" "+quoted.ReplaceAllString(figures.ReplaceAllString(pg.Message, "N"), "X")]++
	}
	p.tell("%s: %s  -- %v", s.name, sql, err)
	return err
}

// isRefusal reports whether an error is Quorate's. A timeout or a deadlock may strike in Quorate's functions too.
func isRefusal(pg *pgconn.PgError) bool {
	return strings.Contains(pg.Message, "cannot replicate") || strings.Contains(pg.Where, "quorate") && !slices.Contains([]string{"57014", "57P01", "55P03", "40P01"}, pg.Code)
}
