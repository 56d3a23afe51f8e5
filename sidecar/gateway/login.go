package gateway

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"net"
	"strings"
	"time"
	"unicode/utf8"

	"quorate/replication/pgsession"
	"quorate/sidecar/consumers/replicationslots"
	"quorate/sidecar/gateway/balancer"
	"quorate/sidecar/gateway/keepalive"
	"quorate/sidecar/gateway/localserver"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/state"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/host/credentials"
	"quorate/sidecar/host/socket"
	"quorate/sidecar/postgres/pgwire"
)

// serve takes one connection through its steps: read the start-up packet, log in, proxy.
func (g *Gateway) serve(ctx context.Context, pending *pendingLogin, writes bool) {
	defer pending.leave()
	ctx, leave := context.WithCancelCause(ctx)
	defer leave(nil)
	raw := &idleTrackingConn{Conn: socket.Quick(pending.accepted), of: pending}
	defer context.AfterFunc(ctx, func() { _ = raw.SetDeadline(time.Now().Add(farewellWithin)) })()
	defer raw.Close()
	c, err := g.greet(raw)
	if err != nil {
		g.refused(c, err)
		return
	}
	if c.packet.Code == pgwire.CodeCancel {
		g.cancel(ctx, c.packet.Cancel)
		c.conn.Close() // libpq takes the end of TLS without its closing message for a failure
		return
	}
	stopWatching := func() {}
	c.watch = func() (stop func()) { return whileHere(pending.accepted, func() { leave(errLeft) }) }
	c.proved = func() {
		pending.leave()
		raw.of = nil
		stopWatching = c.watch()
	}
	s, err := g.logIn(ctx, c, pending.accepted, writes)
	stopWatching()
	if err != nil {
		if left := context.Cause(ctx); errors.Is(left, errLeft) {
			err = left
		}
		g.refused(c, err)
		return
	}
	defer g.sessions.remove(s)
	_ = raw.SetDeadline(time.Time{})
	g.proxy(ctx, s)
}

// proxy copies the bytes of a session until the session or ctx ends.
func (g *Gateway) proxy(ctx context.Context, s *session) {
	life, end := context.WithCancel(ctx)
	defer end()
	s.confirm = g.router.Confirm
	if s.keeping != nil {
		s.keeping.life = life
	}
	if !g.apart(s) {
		s.mu.Lock()
		s.listening = &listening{gateway: g, session: s, life: life}
		s.mu.Unlock()
	}
	if s.request.Writes {
		s.inquire = func(leader routing.Leadership, b *routing.Backend) string { return g.router.Inquire(ctx, leader, b) }
		g.attach(life, s, s.server())
		g.watch(s)
	}
	defer context.AfterFunc(ctx, func() {
		_ = s.client.SetDeadline(time.Now().Add(farewellWithin))
		s.end(refusal.New(refusal.CodeAdminShutdown, "terminating connection because the sidecar shuts down"))
	})()
	s.run(end)
	s.mu.Lock()
	why := s.why
	s.mu.Unlock()
	if why != nil {
		pgsession.ReportClosed(s.request.Parameters, why)
	}
}

// logIn opens the session that a start-up packet asks for: route, authenticate, connect. Routing comes
// first because the region that will serve the session has the role's verifier.
func (g *Gateway) logIn(ctx context.Context, c *client, accepted net.Conn, writes bool) (*session, error) {
	if err := g.checkStartup(c); err != nil {
		return nil, err
	}
	o, err := g.newLoginRequest(c.packet.Parameters, writes)
	if err != nil {
		return nil, err
	}
	o.Client = g.origin(c)
	_ = c.raw.SetDeadline(time.Now().Add(routing.LeaderWait + startupWithin))
	stopWatching := c.watch()
	a, leader, err := g.router.Route(ctx, o)
	stopWatching()
	if err != nil {
		return nil, err
	}
	_ = c.raw.SetDeadline(time.Now().Add(startupWithin))
	proof, err := c.prove(a)
	if err != nil {
		a.Close()
		return nil, err
	}
	if proof.Password == nil {
		c.proved()
	}
	_ = c.raw.SetDeadline(time.Time{}) // the steps that follow have bounds of their own
	b, leader, err := g.router.Connect(ctx, &o, a, leader, proof)
	if err != nil {
		return nil, err
	}
	if proof.Accepted, proof.AcceptedAt = true, time.Now(); proof.Password != nil { // only the server could check that
		c.proved()
	}
	s := newSession(ctx, c.conn, b, o, proof, leader)
	s.socket, s.alive = accepted, keepalive.NewSocket(accepted)
	s.alive.Greeted(b.Greeting)
	s.database = g.databaseOf(ctx, s)
	options := tracking(s)
	if o.Writes && s.replicated && !g.apart(s) {
		options.Watched, options.ChangesWatched = routing.ReadSetting, s.database.setsLevel
	}
	options.Warner = oneServer{session: s, ownRole: g.cfg.OwnRole, replicatesRoles: g.cfg.Region.ReplicateRoles}
	options.Wrapped, options.ClusterSlots = s.replicated, bytes.Contains(b.Greeting, replicationslots.Marker)
	options.Reasons, options.SetsTCP = reasonsIn(b.Greeting), s.alive.Set
	if !g.apart(s) {
		options.Listeners = s.database.listenRoutines.words.Load
	}
	tagged, judge := localserver.TaggingIn(b.Greeting), g.judge()
	options.Keeps = tagged.Tag != 0 && judge != nil
	s.track = tracker.New(options)
	s.track.Greeted(b.Greeting)
	if options.Keeps {
		s.keeping = &keeping{gateway: g, session: s, judge: judge, state: state.New(), defaults: tagged.Defaults}
		s.keeping.serverChanged(b.Greeting)
	}
	s.track.SetLimits(localserver.LimitsIn(s.backend.Greeting))
	s.host = credentials.HostOf(c.raw)
	if writes {
		s.last = g.writers.of(o.Parameters["user"])
	}
	if options.Watched != "" {
		if err := g.beginReading(s); err != nil {
			b.Close()
			return nil, err
		}
	}
	if err := g.sessions.add(s, b.Key.Process, min(pgwire.NewestMinor, c.packet.Minor())); err != nil {
		b.Close()
		return nil, err
	}
	if err := c.welcome(s); err != nil {
		g.sessions.remove(s)
		b.Close()
		return nil, err
	}
	return s, nil
}

// checkStartup refuses a start-up packet that no region would accept.
func (g *Gateway) checkStartup(c *client) error {
	if err := c.negotiate(); err != nil {
		return err
	}
	parameters, standby := c.packet.Parameters, g.cfg.Region.Postgres.ApplicationName
	switch {
	case g.drained():
		return g.drainedRefusal(refusal.CodeCannotConnectNow, "region %s is drained")
	case parameters["user"] == "":
		return refusal.New(refusal.CodeNotAuthorized, "no PostgreSQL user name specified in startup packet")
	case !utf8.ValidString(parameters["user"]): // the server could not even be asked for that role
		return refusal.New(refusal.CodeNotAuthorized, "the user name is not valid UTF-8")
	case g.cfg.Keeper != nil && c.conn == c.raw && !g.cfg.Region.TLS.AllowPlain && (c.forwarded || !credentials.Local(c.raw.RemoteAddr())):
		r := refusal.New(refusal.CodeNotAuthorized, "the gateway requires TLS")
		r.Hint = "Connect with sslmode=require, or better verify-full."
		return r
	case pgwire.IsReplication(parameters) && strings.EqualFold(parameters["application_name"], standby):
		r := refusal.New(refusal.CodeInvalidValue, "a standby named %s would confirm commits instead of the sidecar", standby)
		r.Hint = "Name the subscription otherwise, or give its connection string another application_name."
		return r
	}
	return nil
}

// newLoginRequest adds the gateway's own settings to a client's parameters. For a session that writes it
// picks the shard to try first.
func (g *Gateway) newLoginRequest(parameters map[string]string, writes bool) (routing.Request, error) {
	o := routing.Request{Parameters: parameters, Writes: writes}
	parameters[announceSetting] = "0" // no transaction yet; where this region leads, a session for reads can write too
	parameters[unmuteSetting] = "on"
	if err := cmp.Or(g.askForTag(o), g.askForLevel(parameters)); err != nil {
		return o, err
	}
	if writes {
		parameters[awaitSetting] = "on"
		o.Shard, o.Place = g.leaders.Seek(parameters)
		// Only the first database has shards. A witness learns from the server's region that this is another one.
		if o.Place == (routing.Place{}) && (pgwire.IsReplication(parameters) || g.cfg.Database != nil && !g.local.IsFirst(parameters)) {
			o.Shard, o.Place = routing.MainShard, routing.Place{Shard: routing.MainShard}
		}
	}
	return o, nil
}

// refused reports a failed login to the client, and counts and logs it. Malformed connections are closed silently.
func (g *Gateway) refused(c *client, err error) {
	var r *refusal.Error
	switch {
	case errors.As(err, &r):
	case errors.Is(err, pgwire.ErrPacket):
		r = refusal.New(refusal.CodeProtocol, "%v", err)
	default:
		g.metrics.refused.WithLabelValues("").Inc()
		return
	}
	code := r.Code
	if r.Raw != nil {
		code = pgwire.ErrorCode(r.Raw[pgwire.HeaderBytes:])
	}
	g.metrics.refused.WithLabelValues(code).Inc()
	g.logRefusal(c, r)
	c.refuse(r)
}

// Settings with which a session asks the server for the messages of package tracker.
const (
	announceSetting = "quorate.announced"
	awaitSetting    = "quorate.awaits"
	unmuteSetting   = "quorate.unmutes"
)

// tracking says how a session is tracked.
func tracking(s *session) tracker.Options {
	switch {
	case s.request.Writes:
		return tracker.Options{Writes: true, Hints: adviceToWriters}
	case s.replicated:
		return tracker.Options{Watched: routing.ReadSetting, Hints: adviceToReaders}
	}
	return tracker.Options{Watched: routing.ReadSetting}
}

// greet reads what precedes a login: the PROXY header if the connection comes from a listed balancer, and the start-up packet.
// Afterwards the RemoteAddr of raw is the client's.
func (g *Gateway) greet(raw *idleTrackingConn) (*client, error) {
	if !g.balancers.Has(raw.RemoteAddr()) {
		return g.readStartup(raw)
	}
	_ = raw.SetDeadline(time.Now().Add(startupWithin))
	conn, err := balancer.ReadHeader(raw.Conn)
	if errors.Is(err, balancer.ErrNoClient) {
		r := refusal.New(refusal.CodeProtocol, "this address is listed in gateway.proxy_protocol_from, but has sent %v", balancer.ErrNoClient)
		r.Hint = "Let the load balancer send the header, in HAProxy with send-proxy-v2, or connect from another address."
		err = r
	}
	if err != nil {
		return &client{raw: raw, conn: raw}, err
	}
	raw.Conn = conn
	c, err := g.readStartup(raw)
	c.forwarded = true
	return c, err
}

// logRefusal logs who was refused, and why.
func (g *Gateway) logRefusal(c *client, why *refusal.Error) {
	from := g.origin(c)
	login := refusal.Login{Client: from.Address, TLS: from.TLS}
	if c.packet != nil {
		login.Role, login.Database = c.packet.Parameters["user"], c.packet.Parameters["database"]
	}
	g.refusals.Refused(login, why)
}
