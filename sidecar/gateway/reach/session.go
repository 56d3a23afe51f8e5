package reach

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"iter"
	"slices"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/graph"
	"quorate/sidecar/gateway/prepared"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

// unreadable stands for a statement of which nothing is known.
var unreadable = []sqltext.Work{{Opaque: true, Snapshot: true}}

// Session follows the statements of one client. It is not safe for concurrent use.
type Session struct {
	client   *tracker.Tracker // has the prepared statements
	standing standing
	path     *graph.Path  // as the server has last told it,
	pathOf   *graph.Graph // when this was the newest
}

// NewSession returns one that knows nothing yet. midway says that the client has sent statements before.
func NewSession(client *tracker.Tracker, midway bool) *Session {
	unknown := setting{changed: midway, pending: midway}
	return &Session{client: client, standing: standing{path: unknown, usual: unknown}}
}

// Plan is what must happen before a server gets some messages.
type Plan struct {
	Logs []string // the server must have caught up in these,
	All  bool     // or in all

	// Repeatable says that they take the snapshot of a transaction in which later requests may read any shard. All is set too.
	Repeatable bool
	// Asks says that the answer to Question may change the plan, and that the question takes no snapshot too early.
	Asks bool
	// Names says that the plan depends on the graph.
	Names bool
}

// pass is one reading of messages. A look ahead has a copy of the standing.
type pass struct {
	*Session
	world    World
	at       *standing
	plan     Plan
	mayAsk   bool
	begun    bool // a statement has been read
	moved    bool // one may change the path, so that a question before them is of no use to later ones
	awaits   bool // the messages end within a request, whose rest may run any statement
	offence  offence
	assuming bool // the server does not get the messages yet

	unordered bool // a SERIALIZABLE statement reads what another region writes, so no serial order may have its result
}

// Settle takes the state of the transaction, as in ReadyForQuery, when the server owes no answer.
func (s *Session) Settle(status byte) { s.standing.settle(status != tracker.Idle) }

// Plan takes the messages that the client sends next, and changes nothing.
func (s *Session) Plan(world World, messages iter.Seq[tracker.Message]) Plan {
	at := s.standing
	p := pass{Session: s, world: world, at: &at, assuming: true, mayAsk: !at.block || at.snapshot}
	for m := range messages {
		if m.Unfinished {
			p.unfinished(m)
		} else {
			p.message(m)
		}
	}
	if p.awaits && p.mayAsk && !p.moved { // a server that has a part of a request takes no question, so this is the last moment for one
		p.plan.Names, p.plan.Asks = true, p.plan.Asks || !s.knows(world)
	}
	if at.keepsSnapshot() && !at.block && !s.standing.snapshot { // without a Sync, later requests continue the transaction
		p.plan.Repeatable, p.plan.All = true, true
	}
	p.plan.Asks = p.mayAsk && (p.plan.Asks || p.begun && !s.standing.usual.known && !s.standing.block)
	slices.Sort(p.plan.Logs)
	p.plan.Logs = slices.Compact(p.plan.Logs)
	return p.plan
}

// knows reports whether the answer to Question would tell nothing new.
func (s *Session) knows(world World) bool {
	return s.standing.path.known && s.pathOf == world.Graph && (s.standing.usual.known || s.standing.block)
}

// Sent takes a message that the server gets. It returns the ErrorResponse that the client gets instead of its result; nil: none.
func (s *Session) Sent(world World, m tracker.Message) []byte {
	p := pass{Session: s, world: world, at: &s.standing}
	switch p.message(m); {
	case world.Reader && p.unordered && m.Kind != pgwire.FunctionCall:
		return notSerializable(s.standing.usualLevel == sqltext.Serializable)
	case world.Reader || p.offence.table == nil:
		return nil
	}
	return p.offence.response(world.LogOf(p.offence.table.Schema))
}

// notSerializable returns the ErrorResponse for a SERIALIZABLE snapshot in a follower. The detail and the hints are a hot standby's.
func notSerializable(byDefault bool) []byte {
	why := pgproto3.ErrorResponse{Severity: "ERROR", SeverityUnlocalized: "ERROR", Code: refusal.CodeNotSupported,
		Message: "cannot use serializable mode in a region that does not lead", Hint: "You can use REPEATABLE READ instead."}
	if byDefault {
		why.Detail = `"default_transaction_isolation" is set to "serializable".`
		why.Hint = `You can use "SET default_transaction_isolation = 'repeatable read'" to change the default.`
	}
	message, _ := why.Encode(nil) // only a message of gigabytes fails
	return message
}

// Learn takes the answer to Question.
func (s *Session) Learn(world World, rows [][]string) {
	s.path, s.pathOf = &graph.Path{Temporary: map[sqltext.Name]bool{}}, world.Graph
	for _, row := range rows {
		name, _ := hex.DecodeString(row[1])
		switch digest := sqltext.NameOf(string(name)); row[0] {
		case "isolation":
			s.standing.usualLevel = sqltext.IsolationNamed(row[1])
		case "schema":
			s.path.Schemas = append(s.path.Schemas, digest)
		default:
			s.path.Temporary[digest] = row[0] == "table"
		}
	}
	s.standing.learn()
}

func (p *pass) message(m tracker.Message) {
	p.awaits = m.Kind == pgwire.Parse || p.awaits && m.Kind != pgwire.Sync && m.Kind != pgwire.Query
	switch m.Kind {
	case pgwire.Query:
		p.run(orUnreadable(p.client.Works(m)))
		p.at.endRequest()
	case pgwire.Parse:
		works := orUnreadable(p.client.Works(m))
		for i := range works {
			p.parse(&works[i])
		}
	case pgwire.Bind:
		p.run(orUnreadable(p.client.Works(m)))
	case pgwire.FunctionCall:
		p.run([]sqltext.Work{{Snapshot: true, SetsPath: true, Opaque: len(m.Body) < 4 || binary.BigEndian.Uint32(m.Body) >= tracker.FirstOwnOID}})
		p.at.endRequest()
	case pgwire.Sync:
		p.at.endRequest()
	}
}

// unfinished takes the beginning of a message. Its statements are planned with its last byte, before which the server runs none.
func (p *pass) unfinished(m tracker.Message) {
	if m.Kind != pgwire.Query && m.Kind != pgwire.Parse && m.Kind != pgwire.Bind {
		return
	}
	p.awaits = true
	// In a block without a snapshot, the question may take one only if the first statement would.
	if !p.mayAsk && !p.begun && p.takesSnapshot(m) {
		p.plan.Names = true
		if !p.knows(p.world) {
			p.begin(&sqltext.Work{Snapshot: true})
		}
	}
}

// takesSnapshot reports whether the beginning of a message shows that its first statement takes one.
func (p *pass) takesSnapshot(m tracker.Message) bool {
	text := m.Body
	if m.Kind != pgwire.Query {
		_, text, _ = bytes.Cut(text, []byte{0})
	}
	text, _, whole := bytes.Cut(text, []byte{0})
	var works []sqltext.Work
	switch {
	case m.Kind != pgwire.Bind: // the last word may be a part of another one
		works = p.client.Analyze(text[:bytes.LastIndexAny(text, " \t\r\n")+1]).Works()
	case whole:
		works = orUnreadable(p.client.PreparedWorks(prepared.NameOf(text)))
	}
	return len(works) > 0 && works[0].Snapshot
}

func orUnreadable(works []sqltext.Work, known bool) []sqltext.Work {
	if !known {
		return unreadable
	}
	return works
}

// parse takes a statement that the server only prepares. That needs its objects, and a snapshot.
func (p *pass) parse(work *sqltext.Work) {
	p.begin(&sqltext.Work{Snapshot: work.Snapshot})
	if p.assuming {
		w, _ := p.follow(work)
		p.plan.All, p.plan.Asks = p.plan.All || w.unknown && !p.at.fixed(), p.plan.Asks || w.unknown && w.guessed
	}
}

func (p *pass) run(works []sqltext.Work) {
	var made map[sqltext.Name][]sqltext.Work // by PREPARE in this text, whose later statements run only if it succeeds
	for i := range works {
		work := &works[i]
		if work.Prepares != 0 {
			if made == nil {
				made = map[sqltext.Name][]sqltext.Work{}
			}
			statement := *work
			statement.Prepares = 0
			made[work.Prepares] = []sqltext.Work{statement}
			p.parse(work)
			continue
		}
		p.begin(work)
		p.perform(work)
		executed := made[work.Executes]
		if work.Executes != 0 && executed == nil {
			executed = orUnreadable(p.client.PreparedWorks(work.Executes))
		}
		for _, statement := range executed {
			statement.Opaque = statement.Opaque || statement.Executes != 0 || statement.Prepares != 0
			p.perform(&statement)
		}
		p.at.finish(work)
	}
}

func (p *pass) begin(work *sqltext.Work) {
	p.mayAsk, p.begun = p.mayAsk || !p.begun && work.Snapshot, true
	if p.at.begin(work) {
		p.plan.Repeatable, p.plan.All = true, true
	}
}

func (p *pass) perform(work *sqltext.Work) {
	w, offence := p.follow(work)
	if p.offence.table == nil {
		p.offence = offence
	}
	p.unordered = p.unordered || work.Snapshot && p.at.level == sqltext.Serializable && (p.world.Follows || offence.table != nil)
	if !p.at.fixed() {
		p.plan.Logs, p.plan.All = append(p.plan.Logs, w.logs...), p.plan.All || w.opaque || w.unknown
	}
	p.plan.Asks = p.plan.Asks || w.guessed
	p.at.path.change(w.setsPath || w.opaque)
	p.at.usual.change(w.setsIsolation)
	p.at.views = p.at.views || w.makesView
	p.moved = p.moved || w.setsPath || w.opaque
}

// follow walks from a statement. If that may change the path, no name can rely on it.
func (p *pass) follow(work *sqltext.Work) (*walk, offence) {
	var known *graph.Path
	if p.at.path.known && p.pathOf == p.world.Graph {
		known = p.path
	}
	p.plan.Names = p.plan.Names || len(work.Uses) > 0
	alone := *work
	alone.Resets = false // standing.finish knows whether there is something to reset
	for {
		w := &walk{World: p.world, serializable: p.at.level == sqltext.Serializable, session: known, views: p.at.views}
		offence := w.work(&alone, visit{path: known, own: true})
		if known == nil || !w.setsPath {
			w.guessed = w.guessed && !w.setsPath && !p.moved
			return w, offence
		}
		known = nil
	}
}

// response returns the ErrorResponse for an offence in a table of a shard.
func (o offence) response(shard string) []byte {
	table := "a table"
	if name := o.table.Schema + "." + o.table.Name; sqltext.IsASCII(name) { // the client's encoding may not be the server's
		table = "table " + name
	}
	why := pgproto3.ErrorResponse{Severity: "ERROR", SeverityUnlocalized: "ERROR", Code: refusal.CodeNotSupported,
		Message: "cannot read " + table + " of shard " + shard + " in a serializable transaction of another shard",
		Detail:  "The server would not notice a conflict with that shard's writers.",
		Hint:    "Use REPEATABLE READ, connect to shard " + shard + ", or keep these tables in one shard."}
	if o.locks {
		why.Message = "cannot lock rows in " + table + " of shard " + shard + " from a session of another shard"
		why.Detail = "The lock would not stop that shard's writers."
		why.Hint = "Read without the lock, connect to shard " + shard + ", or keep these tables in one shard."
	}
	message, _ := why.Encode(nil) // only a message of gigabytes fails
	return message
}
