package pgserver

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/postgres/pgserver/purpose"
)

// ProveLogin returns nil if the server starts a session, or refuses it for a reason that shows no fault:
// clients have used up max_connections, or an operator has locked the sidecar out.
func (db *Server) ProveLogin(ctx context.Context) error {
	if err := db.login(ctx); !locksOut(err) && !Crowded(err) {
		return err
	}
	return nil
}

// Worker names the processes of the server on which a proof depends.
type Worker int

// The workers.
const (
	Flusher  Worker = iota // the session that commits for the proof
	Sender                 // the walsender of the sidecar's stream
	Checkers               // the sessions that look at sequences and roles before a commit is confirmed
	Storer                 // the session of a Storage
)

// Activity tells a server that is busy from one that hangs. PostgreSQL says what a process waits for, and only the
// operating system says whether it runs. Where this machine or container does not show the server's processes,
// what PostgreSQL says has to do. One goroutine at a time may use an Activity.
type Activity struct {
	server   *Server
	proc     string
	switches map[uint32]string // of processes that waited for the disk at the last look
	children []string          // of the postmaster, before the login that is late
}

// NewActivity returns an Activity. It needs BreakDeadlocks to run, because it uses that connection.
func (db *Server) NewActivity() *Activity {
	return &Activity{server: db, proc: "/proc", switches: make(map[uint32]string)}
}

// Busy reports whether a worker has a processor or waits for one, gets on with its reads and writes, or waits for
// a client's lock. A walsender whose output the sidecar does not read counts as busy only with unreadIsBusy.
func (a *Activity) Busy(w Worker, unreadIsBusy bool) (busy bool) {
	seen, current := a.server.waits.recent()
	for _, s := range seen.sessions {
		if !a.server.isWorker(s, w) {
			continue
		}
		if !current {
			s.kind, s.event = "unknown", "unknown"
		}
		busy = a.sessionBusy(s, w, unreadIsBusy) || busy
	}
	return busy
}

func (a *Activity) sessionBusy(s sessionWait, w Worker, unreadIsBusy bool) bool {
	held := s.kind == "lock" || s.event == "walsenderwritedata" && unreadIsBusy
	status := (&Process{proc: a.proc, pid: fmt.Sprint(s.pid)}).status()
	before, known := a.switches[s.pid]
	delete(a.switches, s.pid)
	switch status.state {
	case "R":
		return true
	case "S":
		return held
	case "D":
		if len(a.switches) >= sessionsFollowedMax {
			clear(a.switches)
		}
		a.switches[s.pid] = status.switches
		return w != Flusher && known && before != status.switches // a flush that takes so long is the fault itself
	case "":
		decodes := s.event == "" || s.event == "walread" || strings.HasPrefix(s.event, "reorderbuffer")
		return held || w == Sender && decodes
	}
	return false // stopped
}

// sessionsFollowedMax bounds Activity.switches, in which sessions that have ended would stay.
const sessionsFollowedMax = 64

func (db *Server) isWorker(s sessionWait, w Worker) bool {
	switch w {
	case Flusher:
		return s.name == db.SessionName(purpose.Proof)
	case Sender:
		return s.name == db.app || s.name == db.StreamName()
	case Storer:
		return s.name == db.SessionName(purpose.Storage)
	}
	return s.name == db.SessionName(purpose.Sequences) || strings.HasPrefix(s.name, db.SessionName(purpose.Vetting))
}

// LoginBusy is Busy for a login that is late. It looks at the postmaster and at the processes that have started since
// BeforeLogin, and for a wait on a catalog that all databases share.
func (a *Activity) LoginBusy() bool {
	seen, current := a.server.waits.recent()
	main := a.server.main.Load()
	if main == nil {
		return current && seen.sharedLock
	}
	state := func(pid string) string { return (&Process{proc: a.proc, pid: pid}).status().state }
	switch state(*main) {
	case "R":
		return true
	case "S":
		return current && seen.sharedLock ||
			slices.ContainsFunc(childrenOf(a.proc, *main), func(pid string) bool { return !slices.Contains(a.children, pid) && state(pid) == "R" })
	}
	return false
}

// BeforeLogin notes which processes cannot be that of the next login.
func (a *Activity) BeforeLogin() {
	if main := a.server.main.Load(); main != nil {
		a.children = childrenOf(a.proc, *main)
	}
}

func childrenOf(proc, parent string) []string {
	children, _ := os.ReadFile(proc + "/" + parent + "/task/" + parent + "/children") // none: the process is not shown
	return strings.Fields(string(children))
}

// waitsValid is how long an answer about waits counts, and how long a question is repeated.
const waitsValid = 2 * time.Second

// waits holds what the sidecar's sessions wait for. The server is asked only while a proof is late.
type waits struct {
	mu       sync.Mutex
	asked    time.Time
	answered time.Time
	seen     waitsSeen
}

type waitsSeen struct {
	sessions   []sessionWait
	sharedLock bool // some process waits for a lock on a shared catalog
}

// sessionWait is a row of pg_stat_activity. kind and event are in lower case, because versions spell them differently.
type sessionWait struct {
	pid         uint32
	name        string
	kind, event string
}

// recent returns the last answer, and asks for a new one.
func (w *waits) recent() (seen waitsSeen, current bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.asked = time.Now()
	return w.seen, time.Since(w.answered) < waitsValid
}

// readWaits answers waits.recent. Like the search for deadlocks, it reads no catalog that a client could have locked.
func (db *Server) readWaits(ctx context.Context, conn *pgx.Conn) error {
	w := &db.waits
	w.mu.Lock()
	wanted := time.Since(w.asked) < waitsValid
	w.mu.Unlock()
	if !wanted {
		return nil
	}
	rows, err := conn.Query(ctx, `SELECT pid::int8, application_name, lower(coalesce(wait_event_type, '') COLLATE "C"), lower(coalesce(wait_event, '') COLLATE "C"),
			(SELECT EXISTS (SELECT FROM pg_lock_status() WHERE NOT granted AND locktype = 'relation' AND database = 0))
		FROM pg_stat_get_activity(NULL) WHERE split_part(application_name, ' ', 1) = $1`, db.app)
	if err != nil {
		return err
	}
	var seen waitsSeen
	var s sessionWait
	_, err = pgx.ForEachRow(rows, []any{&s.pid, &s.name, &s.kind, &s.event, &seen.sharedLock}, func() error {
		seen.sessions = append(seen.sessions, s)
		return nil
	})
	if err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.seen, w.answered = seen, time.Now()
	return nil
}
