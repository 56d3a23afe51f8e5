package tracker

import (
	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/prepared"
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
	InBlock = 'T'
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
	// Watched is quorate.read if the gateway obeys that setting. Sent stops before a request if it may have changed.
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
	// SetsTCP gets the settings of each statement that may change a tcp_* setting for the session, when the client sends it to be run.
	// A setting without a name stands for a reset of all. It is called within Sent, and may be nil.
	SetsTCP func(sqltext.Setting)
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

	table  prepared.Table[*statement]
	hidden prepared.Traits // the traits of the statements that PREPARE may have made
	cache  analysisCache

	deferred deferred
	usage    Usage
	defaults defaults
	types    lookUps
	turn     turn
	watch    watch
	choice   levelChoice
	screen   Screen // nil: there is none
	guard    Guard  // nil: there is none
	refusal  refusal

	withdrawn withdrawn

	// These are used only with Options.Keeps.
	memory    memory
	open      open
	loss      loss
	lostBlock lostBlock
	namedLock bool // see namesLock; by a statement since the session was last idle
	commits   commits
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
	return t.Settled() && t.status == Idle && !t.needsItsServer() && t.deferred.step == notBegun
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

// Limits says which of the usual assumptions do not hold for the session's server, because it has failed a probe.
type Limits struct {
	// Roles says that commands on roles cannot be replicated from there: see RolesRefused.
	Roles bool
	// CancelWarning says that the warning about a cancelled wait cannot be told from other warnings.
	CancelWarning bool
	// Moves says that the session's custom settings cannot be found, so that it must not move.
	Moves bool
}

// SetLimits takes what is known of the server that the session is with from now on.
func (t *Tracker) SetLimits(limits Limits) { t.limits = limits }

// Limits returns what SetLimits was given.
func (t *Tracker) Limits() Limits { return t.limits }

// Ending says why a session must end before its server gets what the client has sent last.
type Ending int

// The endings.
const (
	// GoesOn: it need not.
	GoesOn Ending = iota
	// TypesMoved: the client looks types up whose numbers have changed since it was told of them.
	TypesMoved
	// SlotStays: it creates a replication slot that would stay behind at a change of leader.
	SlotStays
	// CalledByNumber: it calls a built-in function by its OID, past the wrapper that replicates the effect.
	CalledByNumber
	// CancelledInPart: CatchUp has left the server's transaction in another state than the client was told.
	CancelledInPart
	// TransactionLost: after the loss of its transaction it sends what a failed COMMIT would skip, or chains a transaction
	// to one that the server does not know.
	TransactionLost
	// RolesRefused: it changes roles, which its server cannot replicate.
	RolesRefused
)

// Ending returns the first reason that holds. justMoved says that the session has changed its server so recently that
// any driver may still look up the types of an earlier result.
func (t *Tracker) Ending(justMoved bool) Ending {
	switch {
	case t.types.lately && t.renumbered && (t.types.keeps || justMoved):
		return TypesMoved
	case t.options.Writes && t.usage.CreatesSlot && !t.options.ClusterSlots:
		return SlotStays
	case t.callsUnwrapped && t.options.Wrapped:
		return CalledByNumber
	case t.withdrawn.diverged:
		return CancelledInPart
	case t.lostBlock.tangled:
		return TransactionLost
	case t.refused:
		return RolesRefused
	}
	return GoesOn
}
