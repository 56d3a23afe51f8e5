package localserver

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/sidecar/consumers/replicationslots"
	"quorate/sidecar/gateway/databasecommand"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/serverconn"
	"quorate/sidecar/host/descriptors"
	"quorate/sidecar/postgres/admission"
	"quorate/sidecar/postgres/hba"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgwire"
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
	dialSilent = 5 * time.Second
	// newRoleWithin is how long a reader with an unknown role waits for this region to catch up.
	newRoleWithin = time.Second
)

// tell logs why a role that exists cannot log in. Strangers can make it happen at will.
func (h *Server) tell(role, why string) {
	if !h.recent.Told(role) {
		h.log.Warn("client refused: the role cannot log in through the gateway", "role", role, "reason", why)
	}
}

// BeginLogin implements routing.Local.
func (h *Server) BeginLogin(ctx context.Context, o routing.Request) (routing.Attempt, error) {
	a, err := h.begin(ctx, o)
	if err != nil {
		return nil, err
	}
	return a, nil
}

func (h *Server) begin(ctx context.Context, o routing.Request) (*localAttempt, error) {
	if h.db == nil {
		return nil, refusal.New(refusal.CodeCannotConnectNow, "region %s has no database", h.region)
	}
	if o.Writes && !o.Early {
		if err := h.AwaitWritable(ctx, o.Shard); err != nil {
			return nil, err
		}
	}
	target := target{name: DatabaseOf(o.Parameters), replicated: h.IsFirst(o.Parameters)}
	if !o.Writes && (target.replicated || !h.isLocal(target.name) && !pgwire.IsReplication(o.Parameters)) {
		// Before the client proves its password: its role may arrive only with the first database.
		if err := h.readable(ctx, h.db.DatabaseName()); err != nil {
			return nil, err
		}
	}
	if !o.Writes && target.replicated {
		if err := h.beyondDoubt(ctx, o.Parameters); err != nil {
			return nil, err
		}
	}
	role := o.Parameters["user"]
	is, err := h.verify(ctx, h.db.DatabaseName(), role)
	if err == nil && is.err == nil && !is.verifier.Exists && !o.Writes && h.catchUp(ctx) {
		is, err = h.verify(ctx, h.db.DatabaseName(), role)
	}
	if err != nil && o.Writes {
		return nil, err // only this attempt has ended; the gateway goes on looking for the leader
	}
	if err = cmp.Or(err, is.err); err != nil {
		return nil, h.unanswered(ctx, err)
	}
	a := &localAttempt{local: h, request: o, password: is.verifier, target: target}
	if h.cfg.Current().EnforcePgHBA {
		if err := a.admit(ctx); err != nil {
			return nil, err
		}
	}
	if is.why != "" && a.Demand() == routing.DemandSCRAM {
		h.tell(role, is.why)
	}
	return a, nil
}

// catchUp reports whether the server has, within a moment, all roles that were created until now.
func (h *Server) catchUp(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, newRoleWithin)
	defer cancel()
	return h.fresh(ctx, time.Now()) == nil
}

// in returns the server with a replicated database.
func (h *Server) in(database string) *pgserver.Server {
	if database == h.db.DatabaseName() {
		return h.db
	}
	return h.db.In(database)
}

// verify looks up the verifier of a role, and the role's defaults in a database.
func (h *Server) verify(ctx context.Context, database, role string) (verification, error) {
	return h.verifiers.Get(ctx, database+"\x00"+role, time.Now(), func() (is verification) {
		is.verifier, is.why, is.err = h.in(database).Verifier(context.WithoutCancel(ctx), role, h.secret, h.pool.lasting > 0)
		return is
	})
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

// readable refuses a client while a replicated database has nothing that it should read. Drivers
// that know several hosts take this code for a reason to go on to the next.
func (h *Server) readable(ctx context.Context, database string) error {
	is, err := h.contents.Get(ctx, database, time.Now(), func() (is unreadable) {
		is.why, is.err = h.in(database).Unreadable(context.WithoutCancel(ctx))
		return is
	})
	if err = cmp.Or(err, is.err); err != nil {
		return h.unanswered(ctx, err)
	}
	if is.why == "" {
		return nil
	}
	r := refusal.New(refusal.CodeCannotConnectNow, "region %s cannot be read at the moment: %s", h.region, is.why)
	r.Hint = refusal.ElsewhereOrLater
	return r
}

type localAttempt struct {
	local    *Server
	request  routing.Request
	password pgserver.Verifier
	target   target // a further database is known only when the client has proved its password
	begun    func() // is called when the server answers; nil: nobody waits for that

	rules *admission.Rules
	line  *hba.Line // the client's own; nil: pg_hba.conf is not enforced
	// checkEnds is when the server itself gives up on a password that it has got. A directory may wait for a second factor.
	checkEnds atomic.Pointer[time.Time]

	slots *replicationslots.Admission // nil: the session has the server's own replication slots
}

func (a *localAttempt) Verifier() pgwire.Verifier { return a.password.Verifier }
func (a *localAttempt) Close()                    {}

// apart reports whether the session has nothing to do with the log: its database is not replicated, or it is a replication connection.
func (a *localAttempt) apart() bool {
	return !a.target.replicated || pgwire.IsReplication(a.request.Parameters)
}

// Login implements routing.Attempt.
func (a *localAttempt) Login(ctx context.Context, proof *routing.Proof) (*routing.Backend, error) {
	b, err := a.login(ctx, proof)
	if err != nil {
		return nil, err
	}
	return &b.Backend, nil
}

// login opens the session. The key is checked here too: where pg_hba.conf trusts the
// sidecar, PostgreSQL asks for no password.
func (a *localAttempt) login(ctx context.Context, proof *routing.Proof) (*session, error) {
	if a.request.Writes && !a.request.Early && a.local.areMoving(a.request.Shard) {
		return nil, routing.ErrNotLeading
	}
	open := func() (*session, error) {
		if a.target.replicated || a.local.isLocal(a.target.name) {
			return a.open(ctx, proof)
		}
		return a.openByName(ctx, proof)
	}
	switch role, demand := a.request.Parameters["user"], a.Demand(); {
	case demand == routing.DemandSCRAM && !a.password.Matches(proof.Key), demand == routing.DemandPassword && len(proof.Password) == 0:
		return nil, refusal.New(refusal.CodePassword, "password authentication failed for user %q", role)
	case demand == routing.DemandPassword:
		return a.local.passwords.try(ctx, role, proof, open)
	}
	b, err := open()
	if err == nil && a.line == nil {
		a.rehearse(ctx)
	}
	return b, err
}

// open opens the session with the target, or takes one from the pool.
func (a *localAttempt) open(ctx context.Context, proof *routing.Proof) (*session, error) {
	var err error
	if a.slots, err = a.admitToSlots(ctx); err != nil {
		return nil, err
	}
	if b := a.local.pool.take(a); b != nil {
		if a.request.Writes && a.local.AwaitWritable(ctx, a.request.Shard) != nil {
			b.Close()
			return nil, routing.ErrNotLeading
		}
		a.tellTag(b, true)
		a.record(b)
		return b, nil
	}
	here := ctx
	ctx, cancel := a.local.whileAnswering(here, openSilent, &a.checkEnds)
	defer cancel()
	if !a.request.Early { // of these there are few at a time, and a transfer waits for them
		turn, err := a.local.logins.await(ctx)
		if err != nil {
			return nil, a.local.late(here, ctx, err)
		}
		defer turn.end()
		a.begun = turn.begun
		if a.request.Writes && a.local.AwaitWritable(ctx, a.request.Shard) != nil {
			return nil, routing.ErrNotLeading
		}
	}
	var failed, unfit error
	for at, why := range a.ways(ctx) {
		if why != nil {
			unfit = cmp.Or(unfit, why)
			continue
		}
		b, err := a.loginAt(ctx, at, proof)
		if isFull(err) && a.local.pool.Clear() > 0 {
			b, err = a.loginAt(ctx, at, proof)
		}
		if err == nil {
			a.local.pool.lend(a, b)
			a.tellTag(b, false)
			if a.Demand() == routing.DemandSCRAM {
				a.local.way.Store(int32(at.index))
			}
			if a.request.Writes && !a.request.Early && a.local.AwaitWritable(ctx, a.request.Shard) != nil {
				b.Close()
				return nil, routing.ErrNotLeading // a transfer has begun meanwhile, and does not know the session
			}
			a.record(b)
			return b, nil
		}
		var r *refusal.Error
		if errors.As(err, &r) && !errors.Is(err, errKeptOut) {
			return nil, err // the server knows the client and refuses it: another address changes nothing
		}
		if failed == nil || r != nil && (r.Raw != nil || serversCode(failed) == "") { // the server's own words say most
			failed = err
		}
	}
	if r := (*refusal.Error)(nil); errors.As(cmp.Or(failed, unfit), &r) {
		return nil, r
	}
	return nil, a.local.late(here, ctx, failed)
}

// whileAnswering returns a context that ends when the server has answered no log-in for silent,
// and in any case after openWithin. A busy server, or a machine that holds up the sidecar, makes
// clients wait and refuses none. Silence does not count before the time in excused, once that is set.
func (h *Server) whileAnswering(ctx context.Context, silent time.Duration, excused *atomic.Pointer[time.Time]) (context.Context, context.CancelFunc) {
	answers := h.answers.Load()
	return pgserver.WhileAlive(ctx, silent, openWithin, func() bool {
		before := answers
		answers = h.answers.Load()
		until := excused.Load()
		return answers != before || until != nil && time.Now().Before(*until)
	})
}

// dial opens a connection to one of the server's addresses for a log-in.
func (h *Server) dial(ctx context.Context, address pgserver.ClientAddress) (net.Conn, error) {
	if err := descriptors.Spare(1); err != nil {
		r := refusal.New(refusal.CodeTooMany, "the sidecar of region %s has no file descriptors for more sessions", h.region)
		r.Detail, r.Hint = err.Error(), "Raise LimitNOFILE of that sidecar."
		return nil, r
	}
	ctx, cancel := h.whileAnswering(ctx, dialSilent, new(atomic.Pointer[time.Time]))
	defer cancel()
	conn, err := h.db.DialForClient(ctx, address)
	if err != nil && ctx.Err() != nil {
		return nil, fmt.Errorf("%w: %w", context.Cause(ctx), err)
	}
	return conn, err
}

// late says why a log-in has failed that had to end with ctx. If here has ended too, the client
// has left or another region leads.
func (h *Server) late(here, ctx context.Context, err error) error {
	if here.Err() != nil {
		return here.Err()
	}
	return h.unanswered(here, cmp.Or(context.Cause(ctx), err))
}

// unanswered refuses a client because of the server. The log says so, unless the client has
// gone and nobody waited for the answer.
func (h *Server) unanswered(ctx context.Context, err error) *refusal.Error {
	if !errors.Is(ctx.Err(), context.Canceled) && !h.recent.Told("") {
		h.log.Warn("client refused: PostgreSQL does not answer", "err", err)
	}
	r := refusal.New(refusal.CodeCannotConnectNow, "PostgreSQL of region %s does not answer", h.region)
	r.Hint = refusal.ElsewhereOrLater
	return r
}

// errKeptOut: pg_hba.conf does not let the role in at this address, whatever it knows.
var errKeptOut = errors.New("kept out by pg_hba.conf")

func (a *localAttempt) loginAt(ctx context.Context, address way, proof *routing.Proof) (*session, error) {
	conn, err := a.local.dial(ctx, address.ClientAddress)
	if err != nil {
		return nil, err
	}
	if seen := address.SeenAs(conn); a.Demand() != routing.DemandSCRAM && (address.checked == nil || *address.checked != seen) {
		if err := a.checkOwnLine(ctx, seen); err != nil {
			conn.Close()
			return nil, err
		}
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })
	b, err := a.handshake(conn, proof)
	if err == nil && a.line == nil && b.unasked && address.IsSocket() {
		if err = a.checkUnasked(ctx); err != nil {
			b.Close()
		}
	}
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
	b.Greeting = append(b.Greeting, lostMarkers(a.local.prober.Report())...)
	b.Greeting = append(b.Greeting, a.target.markers()...)
	b.Greeting = append(b.Greeting, a.settingMarkers()...)
	if !pgwire.IsReplication(a.request.Parameters) {
		handled := serverconn.New(conn)
		clients := commands{local: a.local, key: b.Key, database: a.target.name, writes: a.request.Writes, replicated: a.target.replicated}
		databasecommand.Watch(handled, b.Greeting, clients.prepare)
		if b.tag != 0 {
			b.routines = a.local.routines(ctx, a.target.id)
			a.local.results.Watch(handled, b.tag, proof.Key, &b.routines.Indifferent)
		}
		conn = handled
	}
	b.Conn = conn
	guard := func(conn net.Conn) net.Conn { return a.local.earlyCommits.Watch(conn, b.Key.Process) }
	if a.slots != nil {
		b.Conn, b.Greeting = a.slots.Attach(conn, b.Key.Process, guard), append(b.Greeting, replicationslots.Marker...)
	} else if a.target.replicated {
		b.Conn = guard(conn)
	}
	return b, nil
}

// guarded returns the parameters with which the server opens a session, and whether it has made the
// session read-only. It does in a database that is not replicated, unless the client asks otherwise:
// what is written there is in one region only. Programs such as createuser and the scripts of pg_dumpall
// work in databases postgres and template1.
func (a *localAttempt) guarded() (with map[string]string, closed bool) {
	const readOnly = "default_transaction_read_only"
	parameters, name := a.request.Parameters, a.target.name
	if _, asked := parameters[readOnly]; asked || a.target.replicated || pgwire.IsReplication(parameters) || name == "postgres" || name == "template1" || a.scratch() {
		return parameters, false
	}
	guarded := maps.Clone(parameters)
	guarded[readOnly] = "on"
	return guarded, true
}

// notReplicated tells a client that has come to write why it cannot. PostgreSQL's error does not, and
// comes before the guard of the database could.
func (a *localAttempt) notReplicated() ([]byte, error) {
	return (&pgproto3.NoticeResponse{Severity: "WARNING", SeverityUnlocalized: "WARNING", Code: refusal.CodeWarning,
		Message: ReadOnlySession + fmt.Sprintf("Quorate does not replicate database %s", a.target.name),
		Hint:    "Only this server has it. Replicate it with paxosctl database replicate: see docs/guides/databases.md."}).Encode(nil)
}

// locate finds out where the session belongs, if there is a choice.
func (a *localAttempt) locate(b *session) error {
	o := a.request
	b.Place = o.Place
	if !o.Writes || o.Place != (routing.Place{}) {
		return nil
	}
	if a.apart() || a.target.id != 0 {
		b.Place = routing.Place{Shard: routing.MainShard}
		return nil
	}
	if !a.local.leaders.Many() {
		return nil
	}
	is, reported, err := routing.PlaceOf(b.Conn)
	b.Place, b.Greeting = is, append(b.Greeting, reported...)
	return err
}

// handshake logs in on a new connection.
func (a *localAttempt) handshake(conn net.Conn, proof *routing.Proof) (*session, error) {
	send := func(m pgproto3.FrontendMessage) error {
		b, err := m.Encode(nil)
		if err == nil {
			_, err = conn.Write(b)
		}
		return err
	}
	scratch := a.request.Writes && a.scratch()
	if scratch && a.request.Early {
		return nil, errScratchStays
	}
	parameters, closed := a.guarded()
	if a.slots != nil {
		parameters = a.slots.Parameters
	}
	parameters, tag := a.tagged(parameters)
	parameters, level := a.leveled(a.addressed(parameters))
	if err := send(&pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: parameters}); err != nil {
		return nil, err
	}
	b := a.local.newSession(conn, tag)
	b.Greeting = level
	exchange := pgwire.NewSCRAMClient(proof.Key, a.password.Verifier)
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
			r := &refusal.Error{Raw: pgwire.Frame(kind, body)}
			if !asked && pgwire.ErrorCode(body) == refusal.CodeNotAuthorized {
				return nil, errors.Join(errKeptOut, r)
			}
			return nil, r
		case 'R':
			b.unasked, asked = !asked, true // the last such message says that the login has succeeded
			if a.Demand() == routing.DemandSCRAM {
				err = a.authenticate(body, exchange, send)
			} else {
				err = a.authenticateOtherwise(body, b.unasked, proof, send)
			}
			if err != nil {
				return nil, err
			}
		case 'K':
			var key pgproto3.BackendKeyData
			if err := key.Decode(body); err != nil {
				return nil, err
			}
			b.Key = pgwire.CancelKey{Process: key.ProcessID, Secret: string(key.SecretKey)}
		case pgwire.ReadyForQuery:
			if scratch {
				warning, err := scratchWarning(a.local.region)
				b.Greeting = append(b.Greeting, warning...)
				return b, err
			}
			if closed && a.request.Writes && !a.request.Early { // a session that moves has been told
				why, err := a.notReplicated()
				b.Greeting = append(b.Greeting, why...)
				return b, err
			}
			return b, nil
		default: // ParameterStatus, notices
			b.Greeting = append(b.Greeting, pgwire.Frame(kind, body)...)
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
		return a.noOwnLine()
	}
}

// authenticateOtherwise is authenticate for a password that the server checks, and for a certificate. first says
// that the server has made no request before. A password counts only if the server has asked for it.
func (a *localAttempt) authenticateOtherwise(body []byte, first bool, proof *routing.Proof, send func(pgproto3.FrontendMessage) error) error {
	if len(body) < 4 {
		return pgwire.ErrMalformed
	}
	switch kind, due := binary.BigEndian.Uint32(body), first && a.Demand() == routing.DemandPassword; {
	case kind == pgproto3.AuthTypeCleartextPassword && due:
		a.checkEnds.Store(new(time.Now().Add(a.rules.AuthenticationTimeout)))
		return send(&pgproto3.PasswordMessage{Password: string(proof.Password)})
	case kind == pgproto3.AuthTypeOk && !due:
		return nil
	}
	return a.noOwnLine()
}
