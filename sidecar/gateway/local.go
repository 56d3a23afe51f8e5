package gateway

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/sidecar/gateway/earlycommit"
	"quorate/sidecar/pgserver"
	"quorate/sidecar/pgwire"
	"quorate/sidecar/probing"
	"quorate/sidecar/replicationslots"
)

const (
	// greetingMax is the longest message of a server during a log-in.
	greetingMax = 64 << 10
	// greetingsMax is how many of them there may be.
	greetingsMax = 1000
	// openSilent is how long a log-in waits while the server answers no other one either, and
	// openWithin how long in any case, its turn included.
	openSilent = 10 * time.Second
	openWithin = 5 * time.Minute
	// dialSilent is like openSilent, for a connection to one of the server's addresses. It is
	// shorter, so that the next address has its turn.
	dialSilent   = 5 * time.Second
	cancelWithin = 5 * time.Second
	// promotingPause is the interval at which a region that was elected looks whether it
	// takes writes.
	promotingPause = 5 * time.Millisecond
)

// localServer opens clients' sessions with this region's own server, for the gateways of all
// regions.
type localServer struct {
	db      *pgserver.Server // nil: a witness
	region  string
	secret  string // see pgserver.Server.Verifier
	leaders *leaders
	prober  *probing.Prober
	log     *slog.Logger

	earlyCommits *earlycommit.Keeper
	slots        atomic.Pointer[replicationslots.Service] // nil: the sidecar has not joined the cluster yet

	clients   leaderClients
	verifiers lookups[verification]
	contents  lookups[unreadable]
	logins    queue
	pool      backendPool
	answers   atomic.Int64 // of the server during log-ins

	way atomic.Int32 // of db.ClientAddresses: the one that worked last

	mu   sync.Mutex
	told map[string]time.Time // when it was last logged why a role that exists cannot log in, or nobody can
}

// tellEvery is how often the log says the same of a role.
const tellEvery = time.Minute

// toldRecently reports whether it was called for the same not long ago.
func (h *localServer) toldRecently(of string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if time.Since(h.told[of]) < tellEvery {
		return true
	}
	h.told[of] = time.Now()
	return false
}

// tell logs why a role that exists cannot log in. Strangers can make it happen at will.
func (h *localServer) tell(role, why string) {
	if !h.toldRecently(role) {
		h.log.Warn("client refused: the role cannot log in through the gateway", "role", role, "reason", why)
	}
}

// errNotLeading asks the gateway to look again who leads.
var errNotLeading = errors.New("this region does not lead")

// beginLogin begins a log-in.
func (h *localServer) beginLogin(ctx context.Context, o loginRequest) (attempt, error) {
	if h.db == nil {
		return nil, refuse(codeCannotConnectNow, "region %s has no database", h.region)
	}
	if o.writes && !o.early {
		if err := h.awaitWritable(ctx, o.shard); err != nil {
			return nil, err
		}
	}
	if !o.writes && h.replicated(o.parameters) {
		// Before the client proves its password: its role may arrive only with the database.
		if err := h.readable(ctx); err != nil {
			return nil, err
		}
		if err := h.beyondDoubt(ctx, o.parameters); err != nil {
			return nil, err
		}
	}
	role := o.parameters["user"]
	is, err := h.verifiers.get(ctx, role, time.Now(), func() (is verification) {
		is.verifier, is.why, is.err = h.db.Verifier(context.WithoutCancel(ctx), role, h.secret, h.pool.lasting > 0)
		return is
	})
	if err != nil && o.writes {
		return nil, err // only this attempt has ended; the gateway goes on looking for the leader
	}
	if err = cmp.Or(err, is.err); err != nil {
		return nil, h.unanswered(ctx, err)
	}
	if is.why != "" {
		h.tell(role, is.why)
	}
	return &localAttempt{local: h, request: o, password: is.verifier}, nil
}

// verification is what pgserver.Server.Verifier returns.
type verification struct {
	verifier pgserver.Verifier
	why      string
	err      error
}

// unreadable is what pgserver.Server.Unreadable returns.
type unreadable struct {
	why string
	err error
}

// readable refuses a client while the replicated database has nothing that it should read. Drivers
// that know several hosts take this code for a reason to go on to the next.
func (h *localServer) readable(ctx context.Context) error {
	is, err := h.contents.get(ctx, "", time.Now(), func() (is unreadable) {
		is.why, is.err = h.db.Unreadable(context.WithoutCancel(ctx))
		return is
	})
	if err = cmp.Or(err, is.err); err != nil {
		return h.unanswered(ctx, err)
	}
	if is.why == "" {
		return nil
	}
	r := refuse(codeCannotConnectNow, "region %s cannot be read at the moment: %s", h.region, is.why)
	r.hint = elsewhereOrLater
	return r
}

// awaitWritable waits, while this region is being promoted, until it takes writes.
func (h *localServer) awaitWritable(ctx context.Context, shard string) error {
	if h.areMoving(shard) {
		return errNotLeading
	}
	return h.leaders.awaitWritable(ctx, shard)
}

type localAttempt struct {
	local    *localServer
	request  loginRequest
	password pgserver.Verifier
	begun    func() // is called when the server answers; nil: nobody waits for that

	slots *replicationslots.Admission // nil: the session has the server's own replication slots
}

func (a *localAttempt) verifier() pgwire.Verifier { return a.password.Verifier }
func (a *localAttempt) close()                    {}

// login opens the session. The key is checked here too: where pg_hba.conf trusts the
// sidecar, PostgreSQL asks for no password.
func (a *localAttempt) login(ctx context.Context, clientKey []byte) (*backend, error) {
	if a.request.writes && !a.request.early && a.local.areMoving(a.request.shard) {
		return nil, errNotLeading
	}
	if !a.password.Matches(clientKey) {
		return nil, refuse(codePassword, "password authentication failed for user %q", a.request.parameters["user"])
	}
	var err error
	if a.slots, err = a.local.admitToSlots(ctx, a.request); err != nil {
		return nil, err
	}
	if b := a.local.pool.take(a); b != nil {
		if a.request.writes && a.local.awaitWritable(ctx, a.request.shard) != nil {
			b.close()
			return nil, errNotLeading
		}
		a.tellTag(b, true)
		return b, nil
	}
	here := ctx
	ctx, cancel := a.local.whileAnswering(here, openSilent)
	defer cancel()
	if !a.request.early { // of these there are few at a time, and a transfer waits for them
		turn, err := a.local.logins.await(ctx)
		if err != nil {
			return nil, a.local.late(here, ctx, err)
		}
		defer turn.end()
		a.begun = turn.begun
		if a.request.writes && a.local.awaitWritable(ctx, a.request.shard) != nil {
			return nil, errNotLeading
		}
	}
	addresses := a.local.db.ClientAddresses()
	first := int(a.local.way.Load())
	var failed error
	for i := range addresses {
		at := (first + i) % len(addresses)
		b, err := a.loginAt(ctx, addresses[at], clientKey)
		if isFull(err) && a.local.pool.clear() > 0 {
			b, err = a.loginAt(ctx, addresses[at], clientKey)
		}
		if err == nil {
			a.local.pool.lend(a, b)
			a.tellTag(b, false)
			a.local.way.Store(int32(at))
			if a.request.writes && !a.request.early && a.local.awaitWritable(ctx, a.request.shard) != nil {
				b.close()
				return nil, errNotLeading // a transfer has begun meanwhile, and does not know the session
			}
			return b, nil
		}
		var r *refusal
		if errors.As(err, &r) && !errors.Is(err, errKeptOut) {
			return nil, err // the server knows the client and refuses it: another address changes nothing
		}
		if failed == nil || r != nil {
			failed = err
		}
	}
	if r := (*refusal)(nil); errors.As(failed, &r) {
		return nil, r
	}
	return nil, a.local.late(here, ctx, failed)
}

// whileAnswering returns a context that ends when the server has answered no log-in for silent,
// and in any case after openWithin. A busy server, or a machine that holds up the sidecar, makes
// clients wait and refuses none.
func (h *localServer) whileAnswering(ctx context.Context, silent time.Duration) (context.Context, context.CancelFunc) {
	answers := h.answers.Load()
	return pgserver.WhileAlive(ctx, silent, openWithin, func() bool {
		before := answers
		answers = h.answers.Load()
		return answers != before
	})
}

// dial opens a connection to one of the server's addresses for a log-in.
func (h *localServer) dial(ctx context.Context, address pgserver.ClientAddress) (net.Conn, error) {
	ctx, cancel := h.whileAnswering(ctx, dialSilent)
	defer cancel()
	conn, err := h.db.DialForClient(ctx, address)
	if err != nil && ctx.Err() != nil {
		return nil, fmt.Errorf("%w: %w", context.Cause(ctx), err)
	}
	return conn, err
}

// late says why a log-in has failed that had to end with ctx. If here has ended too, the client
// has left or another region leads.
func (h *localServer) late(here, ctx context.Context, err error) error {
	if here.Err() != nil {
		return here.Err()
	}
	return h.unanswered(here, cmp.Or(context.Cause(ctx), err))
}

// unanswered refuses a client because of the server. The log says so, unless the client has
// gone and nobody waited for the answer.
func (h *localServer) unanswered(ctx context.Context, err error) *refusal {
	if !errors.Is(ctx.Err(), context.Canceled) && !h.toldRecently("") {
		h.log.Warn("client refused: PostgreSQL does not answer", "err", err)
	}
	r := refuse(codeCannotConnectNow, "PostgreSQL of region %s does not answer", h.region)
	r.hint = elsewhereOrLater
	return r
}

// errKeptOut: pg_hba.conf does not let the role in at this address, whatever it knows.
var errKeptOut = errors.New("kept out by pg_hba.conf")

func (a *localAttempt) loginAt(ctx context.Context, address pgserver.ClientAddress, clientKey []byte) (*backend, error) {
	conn, err := a.local.dial(ctx, address)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })
	b, err := a.handshake(conn, clientKey)
	if err == nil {
		err = a.locate(b)
	}
	if !stop() && err == nil {
		err = ctx.Err()
	}
	if err != nil {
		conn.Close()
		return nil, err
	}
	b.greeting = append(b.greeting, lostMarkers(a.local.prober.Report())...)
	if a.local.replicated(a.request.parameters) {
		b.greeting = append(b.greeting, wrappedMarker...)
	}
	guard := func(conn net.Conn) net.Conn { return a.local.earlyCommits.Watch(conn, b.key.Process) }
	if a.slots != nil {
		b.conn, b.greeting = a.slots.Attach(conn, b.key.Process, guard), append(b.greeting, replicationslots.Marker...)
	} else if a.local.replicated(a.request.parameters) {
		b.conn = guard(conn)
	}
	return b, nil
}

// replicated reports whether a client asks for the replicated database.
func (h *localServer) replicated(parameters map[string]string) bool {
	return h.db != nil && cmp.Or(parameters["database"], parameters["user"]) == h.db.DatabaseName()
}

// apart reports whether a session has nothing to do with shards: it is with another database
// than the replicated one, or with none.
func (h *localServer) apart(parameters map[string]string) bool {
	return pgwire.IsReplication(parameters) || h.db != nil && !h.replicated(parameters)
}

// guarded returns the parameters with which the server opens a session, and whether it has made the
// session read-only. It does in a database that is not replicated, unless the client asks otherwise:
// what is written there is in one region only. Programs such as createuser and the scripts of pg_dumpall
// work in databases postgres and template1.
func (h *localServer) guarded(parameters map[string]string) (with map[string]string, closed bool) {
	const readOnly = "default_transaction_read_only"
	name := cmp.Or(parameters["database"], parameters["user"])
	if _, asked := parameters[readOnly]; asked || !h.apart(parameters) || pgwire.IsReplication(parameters) || name == "postgres" || name == "template1" || h.scratch(parameters) {
		return parameters, false
	}
	guarded := maps.Clone(parameters)
	guarded[readOnly] = "on"
	return guarded, true
}

// notReplicated tells a client that has come to write why it cannot. PostgreSQL's error does not, and
// comes before the guard of the database could.
func (h *localServer) notReplicated() ([]byte, error) {
	return (&pgproto3.NoticeResponse{Severity: "WARNING", SeverityUnlocalized: "WARNING", Code: codeWarning,
		Message: readOnlySession + fmt.Sprintf("Quorate replicates only database %s of this server", h.db.DatabaseName()),
		Hint:    fmt.Sprintf("Create tables in database %s, or on another server.", h.db.DatabaseName())}).Encode(nil)
}

// locate finds out where the session belongs, if there is a choice.
func (a *localAttempt) locate(b *backend) error {
	o := a.request
	if b.place = o.place; !o.writes || o.place != (place{}) {
		return nil
	}
	if a.local.apart(o.parameters) {
		b.place = place{shard: mainShard}
		return nil
	}
	if !a.local.leaders.many() {
		return nil
	}
	is, reported, err := placeOf(b.conn)
	b.place, b.greeting = is, append(b.greeting, reported...)
	return err
}

// handshake logs in on a new connection.
func (a *localAttempt) handshake(conn net.Conn, clientKey []byte) (*backend, error) {
	send := func(m pgproto3.FrontendMessage) error {
		b, err := m.Encode(nil)
		if err == nil {
			_, err = conn.Write(b)
		}
		return err
	}
	scratch := a.request.writes && a.local.scratch(a.request.parameters)
	if scratch && a.request.early {
		return nil, errScratchStays
	}
	parameters, closed := a.local.guarded(a.request.parameters)
	if a.slots != nil {
		parameters = a.slots.Parameters
	}
	parameters, tag := a.tagged(parameters)
	if err := send(&pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: parameters}); err != nil {
		return nil, err
	}
	b := &backend{conn: conn, region: a.local.region, freezes: true, tag: tag, commits: &commitWatch{leaders: a.local.leaders}}
	proof := pgwire.NewSCRAMClient(clientKey, a.password.Verifier)
	asked := false // the server has said how it authenticates
	for range greetingsMax {
		kind, body, err := pgwire.ReadMessage(conn, greetingMax)
		if err != nil {
			return nil, err
		}
		a.local.answers.Add(1)
		if a.begun != nil {
			a.begun()
		}
		switch kind {
		case 'E':
			r := &refusal{raw: pgwire.Frame(kind, body)}
			if !asked && pgwire.ErrorCode(body) == codeNotAuthorized {
				return nil, errors.Join(errKeptOut, r)
			}
			return nil, r
		case 'R':
			asked = true
			if err := a.authenticate(body, proof, send); err != nil {
				return nil, err
			}
		case 'K':
			var key pgproto3.BackendKeyData
			if err := key.Decode(body); err != nil {
				return nil, err
			}
			b.key = pgwire.CancelKey{Process: key.ProcessID, Secret: string(key.SecretKey)}
		case pgwire.ReadyForQuery:
			if scratch {
				warning, err := scratchWarning(a.local.region)
				b.greeting = append(b.greeting, warning...)
				return b, err
			}
			if closed && a.request.writes && !a.request.early { // a session that moves has been told
				why, err := a.local.notReplicated()
				b.greeting = append(b.greeting, why...)
				return b, err
			}
			return b, nil
		default: // ParameterStatus, notices
			b.greeting = append(b.greeting, pgwire.Frame(kind, body)...)
		}
	}
	return nil, pgwire.ErrMalformed
}

// authenticate answers one request of the server.
func (a *localAttempt) authenticate(body []byte, p *pgwire.SCRAMClient, send func(pgproto3.FrontendMessage) error) error {
	if len(body) < 4 {
		return pgwire.ErrMalformed
	}
	switch kind, data := binary.BigEndian.Uint32(body), body[4:]; kind {
	case pgproto3.AuthTypeOk:
		return nil
	case pgproto3.AuthTypeSASL:
		return send(&pgproto3.SASLInitialResponse{AuthMechanism: pgwire.Mechanism, Data: p.First()})
	case pgproto3.AuthTypeSASLContinue:
		answer, err := p.Final(data)
		if err != nil {
			return err
		}
		return send(&pgproto3.SASLResponse{Data: answer})
	case pgproto3.AuthTypeSASLFinal:
		return p.Check(data)
	default:
		r := refuse(codeNotAuthorized, "pg_hba.conf of region %s asks for a method that cannot be used through the gateway", a.local.region)
		r.hint = "Use scram-sha-256 for the connections that come from the sidecar."
		return r
	}
}

// cancel asks the server to cancel what a session runs.
func (h *localServer) cancel(ctx context.Context, key pgwire.CancelKey) error {
	if h.db == nil {
		return nil
	}
	defer h.earlyCommits.Cancel(key.Process)
	if slots := h.slots.Load(); slots != nil {
		slots.Cancel(key.Process)
	}
	ctx, cancel := context.WithTimeout(ctx, cancelWithin)
	defer cancel()
	addresses := h.db.ClientAddresses()
	conn, err := h.db.DialForClient(ctx, addresses[int(h.way.Load())%len(addresses)])
	if err != nil {
		return err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(cancelWithin))
	request := pgproto3.CancelRequest{ProcessID: key.Process, SecretKey: []byte(key.Secret)}
	b, err := request.Encode(nil)
	if err != nil {
		return err
	}
	if _, err := conn.Write(b); err != nil {
		return fmt.Errorf("cancel: %w", err)
	}
	_, _ = conn.Read(make([]byte, 1)) // the server closes the connection when it has sent the signal
	return nil
}
