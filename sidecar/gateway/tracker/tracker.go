package tracker

import (
	"quorate/replication/sqltext"
	"quorate/sidecar/postgres/pgwire"
)

// Types of messages from the client.
const (
	query        = pgwire.Query
	functionCall = pgwire.FunctionCall
	parse        = pgwire.Parse
	bind         = pgwire.Bind
	describe     = pgwire.Describe
	execute      = pgwire.Execute
	closeObject  = pgwire.Close
	flush        = pgwire.Flush
	syncMessage  = pgwire.Sync
	copyData     = pgwire.CopyData
	copyDone     = pgwire.CopyDone
	copyFail     = pgwire.CopyFail
	terminate    = pgwire.Terminate
)

// Types of messages from the server.
const (
	parseComplete        = pgwire.ParseComplete
	bindComplete         = pgwire.BindComplete
	closeComplete        = pgwire.CloseComplete
	notification         = pgwire.Notification
	commandComplete      = pgwire.CommandComplete
	dataRow              = pgwire.DataRow
	errorResponse        = pgwire.ErrorResponse
	copyInResponse       = pgwire.CopyInResponse
	emptyQuery           = pgwire.EmptyQueryResponse
	noticeResponse       = pgwire.NoticeResponse
	parameterStatus      = pgwire.ParameterStatus
	rowDescription       = pgwire.RowDescription
	functionResult       = pgwire.FunctionCallResponse
	readyForQuery        = pgwire.ReadyForQuery
	noData               = pgwire.NoData
	portalSuspended      = pgwire.PortalSuspended
	parameterDescription = pgwire.ParameterDescription
)

// headerBytes is the length of a message's type and length.
const headerBytes = pgwire.HeaderBytes

// States of the transaction, as in ReadyForQuery.
const (
	Idle    = 'I'
	Failed  = 'E'
	inBlock = 'T'
)

// Options say what kind of session is tracked.
type Options struct {
	// Writes says that the session belongs where the leader is.
	Writes bool
	// Keeps says that the session may go on when it loses its server: see AfterLoss.
	Keeps bool
	// ClusterSlots says that the replication slots which it creates are the cluster's.
	ClusterSlots bool
	// Wrapped says that its database has wrappers in place of built-in functions.
	Wrapped bool
	// Watched names a setting that the gateway obeys. Sent stops before a request if it may have
	// changed.
	Watched string
	// ChangesWatched reports whether a session that writes may have changed that setting by one of these calls. It may be nil.
	ChangesWatched func(*sqltext.Calls) bool
	// Hints are added to errors of the server that have none, by SQLSTATE. One under the name of the
	// function of PostgreSQL that raises the error also replaces the server's.
	Hints map[string]string
	// Reasons are appended to the messages of errors, by SQLSTATE. Most drivers show nothing but the message.
	Reasons map[string]string
	// Listeners returns the words in the names of routines that may run LISTEN, or nil. Without it the
	// gateway gets no turns.
	Listeners func() *sqltext.Calls
	// Warner may be nil. Then the client gets no warnings but the server's.
	Warner Warner
}

// Tracker follows one session. It is not safe for concurrent use.
type Tracker struct {
	options        Options
	limits         Limits
	refused        bool
	callsUnwrapped bool
	renumbered     bool // see Renumbered
	ownPassword    bool // see Warner

	up       inbound
	down     outbound
	requests requests
	status   byte // of the transaction, as the server said last

	gate    gate
	cancels cancels
	wait    Wait
	heldTo  uint64 // the position in the server's stream up to which bytes wait for that

	id, lastID string // of the running transaction once it has written, and of the last one that did
	unmuted    bool   // see Unmuted

	unnamed      unnamed
	descriptions descriptions
	deferred     deferred
	usage        Usage
	defaults     defaults
	types        lookUps
	turn         turn
	watch        watch
	statements   knownStatements
	screening    screening
	guard        Guard // nil: there is none

	withdrawn withdrawn

	// These are used only with Options.Keeps.
	memory memory
	open   open
	loss   loss
	doom   doom
	stakes stakes

	commits commits
}

// New returns the tracker of a session that has just logged in.
func New(o Options) *Tracker { return &Tracker{options: o, status: Idle} }

// Status returns the state of the transaction, as the server said last.
func (t *Tracker) Status() byte { return t.status }

// Due reports whether the server owes an answer, or waits for a Sync to finish something.
func (t *Tracker) Due() bool { return t.requests.due() }

// Answering reports whether the server will finish all requests without hearing more of the client.
func (t *Tracker) Answering() bool {
	q := &t.requests
	pending := q.pending()
	return len(pending) > 0 && endsRequest(pending[len(pending)-1].kind) && !q.copying && !q.unmatched
}

// Quiet reports whether nothing is in flight, in either direction.
func (t *Tracker) Quiet() bool { return !t.Due() && t.up.between() && t.down.between() && !t.turn.held }

// Settled reports whether the gateway can ask the server a question without the client noticing.
func (t *Tracker) Settled() bool { return t.Quiet() && !t.up.gone && t.status != Failed }

// Idle reports whether the session could go on with another server that is given its state.
func (t *Tracker) Idle() bool {
	return t.Settled() && t.status == Idle && !t.unnamed.bound() && t.deferred.step == notBegun
}

// Transaction returns the id of the running transaction; empty: it has not written.
func (t *Tracker) Transaction() string { return t.id }

// LastTransaction returns the id of the last transaction that has written.
func (t *Tracker) LastTransaction() string { return t.lastID }

// InDoubt returns the id of the transaction that would be in doubt if the server were lost now; empty:
// none has written, or no answer is due.
func (t *Tracker) InDoubt() string {
	if !t.Due() {
		return ""
	}
	return t.id
}

// unnamed is the unnamed prepared statement, which PostgreSQL does not list.
type unnamed struct {
	parse  []byte // the body of the last Parse of it, if that is not too long,
	number uint64 // and its request

	exists   uint64 // the request that made the one that the server has; 0: it has none
	unused   bool   // the client has not bound it yet
	ownTypes bool   // it takes types of the database, and the client was told their numbers
}

// bound reports whether the client is about to use a statement that cannot be prepared elsewhere.
func (u *unnamed) bound() bool {
	return u.exists != 0 && u.unused && (u.exists != u.number || u.ownTypes)
}

// finished takes a request that the server has finished or failed.
func (u *unnamed) finished(r request, failed bool) {
	switch {
	case !r.unnamed:
	case r.kind == parse && !failed:
		u.exists, u.unused, u.ownTypes = r.number, true, false
	case r.kind == bind:
		u.unused = false
	case r.kind == parse, r.kind == closeObject, r.kind == query:
		u.exists = 0
	}
}

// Unnamed returns the body of the Parse message of the server's unnamed statement, if the client has yet
// to use that; otherwise nil.
func (t *Tracker) Unnamed() []byte {
	if u := &t.unnamed; u.exists != 0 && u.exists == u.number && u.unused {
		return append([]byte(nil), u.parse...)
	}
	return nil
}
