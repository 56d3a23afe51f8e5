package parity

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// hangsAfter ends a wait that would go on for ever. It decides no outcome.
const hangsAfter = 2 * time.Minute

// thisDatabase stands for the name of a server's database in the statements of its observer.
const thisDatabase = "this_database"

// server is one side of the comparison.
type server struct {
	t        *testing.T
	name     string
	database string
	dsn      string    // Clients connect here.
	observer *pgx.Conn // This superuser's session takes no part in the tries.
	clients  []*client
}

type client struct {
	conn    *pgconn.PgConn
	pid     int32
	ended   chan struct{} // It is nil unless a statement is running, or its outcome has not been taken.
	outcome outcome
}

// outcome is what has become of a statement so far.
type outcome struct {
	result   string // This is "waits", the SQLSTATE, or the command tags and rows.
	err      *pgconn.PgError
	blockers []int  // These are the sessions for which it waits.
	lock     string // This is the kind and the mode of the lock for which it waits.
}

func (o outcome) waits() bool { return o.blockers != nil }

func (o outcome) String() string {
	switch {
	case o.waits():
		return fmt.Sprintf("waits for sessions %v (%s)", o.blockers, o.lock)
	case o.err != nil:
		return strings.Join(slices.DeleteFunc([]string{o.err.Code + " " + o.err.Message, o.err.Detail}, func(s string) bool { return s == "" }), "; ")
	}
	return o.result
}

func (s *server) exec(sql string, args ...any) {
	s.t.Helper()
	if _, err := s.observer.Exec(s.t.Context(), strings.ReplaceAll(sql, thisDatabase, s.database), args...); err != nil {
		s.t.Fatalf("%s: %s: %v", s.name, sql, err)
	}
}

// open makes the objects of a try, and connects its sessions.
func (s *server) open(t try) {
	s.exec(strings.Join(t.setup, "; "))
	for _, script := range t.scripts {
		cfg, err := pgconn.ParseConfig(s.dsn)
		if err != nil {
			s.t.Fatal(err)
		}
		cfg.User, cfg.Password = script.role, password
		cfg.RuntimeParams["search_path"], cfg.RuntimeParams["default_transaction_isolation"] = script.schema, t.isolation
		c := &client{}
		if c.conn, err = pgconn.ConnectConfig(s.t.Context(), cfg); err != nil {
			s.t.Fatalf("%s: %s: %v", t, s.name, err)
		}
		s.clients = append(s.clients, c)
		// The gateway does not pass on the server's process id.
		if _, err := fmt.Sscanf(c.run(s.t, "SELECT pg_backend_pid()").result, "SELECT 1 [[%d]]", &c.pid); err != nil {
			s.t.Fatalf("%s: %s: read the process id: %v", t, s.name, err)
		}
	}
}

// removal drops all that a try has made.
const removal = `DO $$ DECLARE name text; BEGIN
	DROP PUBLICATION IF EXISTS everything;
	EXECUTE (SELECT format('DROP SCHEMA %s CASCADE', string_agg(nspname, ', ')) FROM pg_namespace WHERE nspname !~ '^(pg_|quorate|information_schema$|public$)');
	PERFORM lo_unlink(oid) FROM pg_largeobject_metadata;
	FOR name IN SELECT rolname FROM pg_roles WHERE rolname LIKE 'guest%' LOOP EXECUTE 'DROP ROLE ' || name; END LOOP;
END $$`

// close undoes open, wherever the try has ended.
func (s *server) close(t try) {
	for n, c := range s.clients {
		if c.ended != nil {
			s.cancel(n)
		}
	}
	for _, c := range s.clients {
		// A backend would keep its locks and its temporary tables for a moment after the client has left.
		c.run(s.t, "ROLLBACK")
		c.run(s.t, "DISCARD TEMP")
		c.conn.Close(s.t.Context())
	}
	s.clients = nil
	s.exec(removal)
	if t.hardened {
		s.exec(strings.Join(changePrivileges("GRANT", "TO"), "; "))
	}
}

func (c *client) run(t *testing.T, sql string) outcome {
	results, err := c.conn.Exec(t.Context(), sql).ReadAll()
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return outcome{result: pg.Code, err: pg}
	} else if err != nil {
		return outcome{result: err.Error()}
	}
	var parts []string
	for _, r := range results {
		if parts = append(parts, r.CommandTag.String()); len(r.Rows) > 0 {
			parts = append(parts, fmt.Sprintf("%s", r.Rows))
		}
	}
	return outcome{result: strings.Join(parts, " ")}
}

// start sends a statement, and does not wait for it.
func (s *server) start(session int, sql string) {
	c, ended := s.clients[session], make(chan struct{})
	c.ended = ended
	go func() {
		defer close(ended)
		c.outcome = c.run(s.t, sql)
	}()
}

// cancel returns when a session's statement has ended.
func (s *server) cancel(session int) {
	c := s.clients[session]
	s.exec("SELECT pg_cancel_backend($1)", c.pid)
	select {
	case <-c.ended:
	case <-time.After(hangsAfter):
		s.hangs()
	}
}

// settle returns the outcomes of the started statements, by session, as soon as each has ended or waits for another session.
// Nothing changes then until the next statement is sent. A wait for the sidecar or the observer does not count: it must end by itself.
func (s *server) settle() map[int]outcome {
	outcomes, end := map[int]outcome{}, time.Now().Add(hangsAfter)
	for pause := 2 * time.Millisecond; time.Now().Before(end); pause = min(2*pause, 50*time.Millisecond) {
		var running []int
		for n, c := range s.clients {
			if c.ended == nil {
				continue
			}
			select {
			case <-c.ended:
				outcomes[n], c.ended = c.outcome, nil
			case <-time.After(pause):
				running = append(running, n)
			}
		}
		if !slices.ContainsFunc(running, func(n int) bool { outcomes[n] = s.look(n); return !outcomes[n].waits() }) {
			return outcomes
		}
	}
	s.hangs()
	return nil
}

// look returns for which sessions a running statement waits, if any.
func (s *server) look(session int) outcome {
	o := outcome{result: "waits"}
	var pids []int32
	err := s.observer.QueryRow(s.t.Context(), "SELECT pg_blocking_pids(pid), locktype || ' ' || mode FROM pg_locks WHERE pid = $1 AND NOT granted",
		s.clients[session].pid).Scan(&pids, &o.lock)
	if err != nil && !errors.Is(err, pgx.ErrNoRows) {
		s.t.Fatalf("%s: %v", s.name, err)
	}
	for n, c := range s.clients {
		// Between a client's transactions, its backend runs only the gateway's own queries, which end by themselves.
		if slices.Contains(pids, c.pid) && (c.ended != nil || c.conn.TxStatus() != 'I') {
			o.blockers = append(o.blockers, n)
		}
	}
	return o
}

func (s *server) hangs() {
	var activity string
	err := s.observer.QueryRow(s.t.Context(), `SELECT string_agg(concat_ws(' ', pid, usename, state, wait_event, pg_blocking_pids(pid), left(query, 200)), E'\n')
		FROM pg_stat_activity WHERE state <> 'idle'`).Scan(&activity)
	s.t.Fatalf("%s: a statement neither ends nor waits for another session (%v):\n%s", s.name, err, activity)
}

// frames finds the functions and lines of a context, in any language.
var frames = regexp.MustCompile(`PL/pgSQL.*?(quorate\w*\.\w+)\(.*?\)\D*(\d+)`)

// clue returns the functions of Quorate in which a statement has failed or waits, and the predicate locks that may have made it fail.
// It cancels a statement that waits.
func (s *server) clue(session int, o outcome) (clue string) {
	if o.waits() {
		s.cancel(session)
		o = s.clients[session].outcome
	}
	if o.err == nil {
		return ""
	}
	for _, f := range frames.FindAllStringSubmatch(o.err.Where, 3) {
		clue += "; in " + f[1] + ", line " + f[2]
	}
	if hasDependencies(o.err) {
		clue += "; predicate locks: " + s.predicateLocks()
	}
	return clue
}

func (s *server) predicateLocks() (list string) {
	err := s.observer.QueryRow(s.t.Context(), `SELECT concat(string_agg(DISTINCT c.relname || ' ' || l.locktype, ', '))
		FROM pg_locks l JOIN pg_class c ON c.oid = l.relation WHERE l.mode = 'SIReadLock' AND c.relnamespace = 'quorate'::regnamespace`).Scan(&list)
	if err != nil {
		s.t.Fatalf("%s: %v", s.name, err)
	}
	return list
}
