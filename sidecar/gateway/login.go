package gateway

import (
	"context"
	"errors"
	"maps"
	"strings"
	"time"

	"quorate/sidecar/credentials"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/pgwire"
	"quorate/sidecar/socket"
)

// serve takes one connection through its steps: read the start-up packet, log in, proxy.
func (g *Gateway) serve(ctx context.Context, pending *pendingLogin, writes bool) {
	defer pending.leave()
	ctx, leave := context.WithCancelCause(ctx)
	defer leave(nil)
	raw := &idleTrackingConn{Conn: socket.Quick(pending.accepted), of: pending}
	defer context.AfterFunc(ctx, func() { _ = raw.SetDeadline(time.Now().Add(farewellWithin)) })()
	defer raw.Close()
	c, err := g.readStartup(raw)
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
	c.proved = func() {
		pending.leave()
		raw.of = nil
		stopWatching = whileHere(pending.accepted, func() { leave(errLeft) })
	}
	s, err := g.logIn(ctx, c, writes)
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
	s.confirm = g.confirm
	if s.keeping != nil {
		s.keeping.life = life
	}
	if !g.local.apart(s.request.parameters) {
		s.mu.Lock()
		s.listening = &listening{gateway: g, session: s, life: life}
		s.mu.Unlock()
	}
	if s.request.writes {
		s.inquire = func(leader leadership, b *backend) string { return g.inquire(ctx, leader, b) }
		g.attach(life, s, s.server())
		g.watch(s)
	}
	defer context.AfterFunc(ctx, func() {
		_ = s.client.SetDeadline(time.Now().Add(farewellWithin))
		s.end(refuse(codeAdminShutdown, "terminating connection because the sidecar shuts down"))
	})()
	s.run(end)
}

// logIn opens the session that a start-up packet asks for: route, authenticate, connect. Routing comes
// first because the region that will serve the session has the role's verifier.
func (g *Gateway) logIn(ctx context.Context, c *client, writes bool) (*session, error) {
	if err := g.checkStartup(c); err != nil {
		return nil, err
	}
	o, reads, err := g.newLoginRequest(c.packet.Parameters, writes)
	if err != nil {
		return nil, err
	}
	_ = c.raw.SetDeadline(time.Now().Add(leaderWait + startupWithin))
	a, leader, err := g.route(ctx, o)
	if err != nil {
		return nil, err
	}
	_ = c.raw.SetDeadline(time.Now().Add(startupWithin))
	clientKey, err := c.authenticate(a)
	if err != nil {
		a.close()
		return nil, err
	}
	c.proved()
	_ = c.raw.SetDeadline(time.Time{}) // the steps that follow have bounds of their own
	b, leader, err := g.connect(ctx, &o, a, leader, clientKey)
	if err != nil {
		return nil, err
	}
	s := newSession(ctx, c.conn, b, o, clientKey, leader)
	options := g.tracking(o)
	options.Warner = oneServer{session: s, ownRole: g.cfg.OwnRole, replicatesRoles: g.cfg.Region.ReplicateRoles}
	options.Reasons = reasonsIn(b.greeting)
	if !g.local.apart(o.parameters) {
		options.Listeners = g.listenRoutines.words.Load
	}
	tagged, judge := taggingIn(b.greeting), g.judge()
	options.Keeps = tagged.tag != 0 && judge != nil
	s.track = tracker.New(options)
	if options.Keeps {
		s.keeping = &keeping{gateway: g, session: s, judge: judge, defaults: tagged.defaults}
		s.keeping.serverChanged(b.greeting)
	}
	s.track.SetLost(lostIn(s.backend.greeting))
	s.host = credentials.HostOf(c.raw)
	if role := o.parameters["user"]; writes {
		s.last = g.writers.of(role)
	} else {
		s.reading = &reading{ctx: ctx, level: reads, waited: reads.since != nil, levelOf: func(name string) (level, error) { return g.levelNamed(name, role) }, new: g.new}
	}
	if err := g.sessions.add(s, g.clientProcess(b), min(pgwire.NewestMinor, c.packet.Minor())); err != nil {
		b.close()
		return nil, err
	}
	if err := c.welcome(s); err != nil {
		g.sessions.remove(s)
		b.close()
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
		return g.drainedRefusal(codeCannotConnectNow, "region %s is drained")
	case parameters["user"] == "":
		return refuse(codeNotAuthorized, "no PostgreSQL user name specified in startup packet")
	case g.cfg.Keeper != nil && c.conn == c.raw && !g.cfg.Region.TLS.AllowPlain && !credentials.Local(c.raw.RemoteAddr()):
		r := refuse(codeNotAuthorized, "the gateway requires TLS")
		r.hint = "Connect with sslmode=require, or better verify-full."
		return r
	case pgwire.IsReplication(parameters) && strings.EqualFold(parameters["application_name"], standby):
		r := refuse(codeInvalidValue, "a standby named %s would confirm commits instead of the sidecar", standby)
		r.hint = "Name the subscription otherwise, or give its connection string another application_name."
		return r
	}
	return nil
}

// newLoginRequest adds the gateway's own settings to a client's parameters. For a session that writes it
// picks the shard to try first; for one that reads it returns the level of freshness.
func (g *Gateway) newLoginRequest(parameters map[string]string, writes bool) (o loginRequest, reads level, err error) {
	o = loginRequest{parameters: parameters, writes: writes}
	parameters[announceSetting] = "0" // no transaction yet; where this region leads, a session for reads can write too
	parameters[unmuteSetting] = "on"
	g.askForTag(o)
	if writes {
		parameters[awaitSetting] = "on"
		if o.shard, o.place = g.leaders.seek(parameters); o.place == (place{}) && g.local.apart(parameters) {
			o.shard, o.place = mainShard, place{shard: mainShard}
		}
		return o, reads, nil
	}
	if reads, err = g.levelOf(parameters); err != nil {
		return o, reads, err
	}
	maps.DeleteFunc(parameters, func(name, _ string) bool { return strings.EqualFold(name, readSetting) })
	parameters[readSetting] = reads.name // so that the server knows it, and RESET leads back to it
	return o, reads, nil
}

// connect opens the server session of an authenticated client. It uses up the attempt, and tries another
// region if the session turns out to belong there.
func (g *Gateway) connect(ctx context.Context, o *loginRequest, a attempt, leader leadership, clientKey []byte) (b *backend, _ leadership, err error) {
	if shard := g.expect(ctx, *o); g.ledElsewhere(shard, leader) {
		a.close()
		o.shard = shard
		b, leader, err = g.reconnect(ctx, *o, clientKey)
	} else if b, err = leader.login(ctx, a, clientKey); isNoRefusal(err) {
		b, leader, err = g.reconnect(ctx, *o, clientKey) // the leader has changed meanwhile
	}
	if err != nil || !o.writes {
		return b, leader, err
	}
	return g.locate(ctx, *o, b, leader, clientKey)
}

// refused reports a failed login to the client, and counts it. Malformed connections are closed silently.
func (g *Gateway) refused(c *client, err error) {
	var r *refusal
	switch {
	case errors.As(err, &r):
	case errors.Is(err, pgwire.ErrPacket):
		r = refuse(codeProtocol, "%v", err)
	default:
		g.metrics.refused.WithLabelValues("").Inc()
		return
	}
	code := r.code
	if r.raw != nil {
		code = pgwire.ErrorCode(r.raw[pgwire.HeaderBytes:])
	}
	g.metrics.refused.WithLabelValues(code).Inc()
	c.refuse(r)
}

// Settings with which a session asks the server for the messages of package tracker.
const (
	announceSetting = "quorate.announced"
	awaitSetting    = "quorate.awaits"
	unmuteSetting   = "quorate.unmutes"
)

// tracking says how a session is tracked.
func (g *Gateway) tracking(o loginRequest) tracker.Options {
	switch {
	case o.writes:
		return tracker.Options{Writes: true, Hints: adviceToWriters}
	case g.local.replicated(o.parameters):
		return tracker.Options{Watched: readSetting, Hints: adviceToReaders}
	}
	return tracker.Options{Watched: readSetting}
}

// isNoRefusal reports whether a log-in failed for another reason than what the client is or
// asks for.
func isNoRefusal(err error) bool {
	var r *refusal
	return err != nil && !errors.As(err, &r)
}

// locate continues a new session in the region that leads its shard, which is known when
// the server has been asked.
func (g *Gateway) locate(ctx context.Context, o loginRequest, b *backend, leader leadership, clientKey []byte) (*backend, leadership, error) {
	if b.place == (place{}) {
		b.place = o.place // an older sidecar has not said it
	}
	shard, ok := g.leaders.shardOf(b.place)
	if !ok {
		b.close()
		return nil, leader, unknownShard(b.place.shard)
	}
	if shard == leader.shard {
		return b, leader, nil
	}
	if now, known, _ := g.leaders.get(shard); known && now.region == b.region && g.awaitWrites(ctx, b.region, shard) == nil {
		return b, now, nil
	}
	b.close()
	o.shard, o.place = shard, b.place
	return g.reconnect(ctx, o, clientKey)
}

// reconnect opens the session of a client that has proved its password, which is the same in
// every region.
func (g *Gateway) reconnect(ctx context.Context, o loginRequest, clientKey []byte) (b *backend, leader leadership, err error) {
	for begun := time.Now(); ; {
		var a attempt
		if a, leader, err = g.route(ctx, o); err == nil {
			b, err = leader.login(ctx, a, clientKey)
		}
		if !isNoRefusal(err) {
			return b, leader, err
		}
		// Where sessions take long to open, leadership may have moved once more.
		if time.Since(begun) >= g.leaderWait/2 || ctx.Err() != nil {
			return nil, leader, refuse(codeCannotConnectNow, "region %s did not open the session", leader.region)
		}
		select {
		case <-time.After(retryPause):
		case <-ctx.Done():
		}
	}
}

// login opens a session with the region that leads, while it does. Of a session that only reads
// the leadership has no end.
func (l leadership) login(ctx context.Context, a attempt, clientKey []byte) (*backend, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if l.ctx != nil {
		defer context.AfterFunc(l.ctx, cancel)()
	}
	return a.login(ctx, clientKey)
}
