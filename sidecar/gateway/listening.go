package gateway

import (
	"context"
	"encoding/hex"
	"errors"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/entry"
	"quorate/replication/ownname"
	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/notify"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/script"
	"quorate/sidecar/gateway/state"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/postgres/pgwire"
)

const (
	// askWithin bounds how long the server of a session may take to answer in a turn.
	askWithin = 30 * time.Second
)

// Why a session had a channel before its listener did.
var (
	errNewRoutine = errors.New("it ran LISTEN in a routine that was too new for this region to know")
	errNoPause    = errors.New("the request that committed its LISTEN began another transaction: end that request with a plain COMMIT")
)

// askChannels lists the session's channels as the client spells them and as the server does, and
// whether these spellings may differ.
const askChannels = `SELECT c, pg_catalog.encode(pg_catalog.convert_to(c, pg_catalog.getdatabaseencoding()), 'hex'),
	pg_catalog.getdatabaseencoding() OPERATOR(pg_catalog.<>) pg_catalog.pg_client_encoding() FROM pg_catalog.pg_listening_channels() c`

// ifReplicated is for a witness, which does not know the name of the first database. Sessions with
// a database that is not replicated must not hear that.
const ifReplicated = ` WHERE EXISTS (SELECT FROM pg_catalog.pg_replication_slots
	WHERE database OPERATOR(pg_catalog.=) pg_catalog.current_database() AND slot_name OPERATOR(pg_catalog.~) '` + ownname.LastingSlot + `')`

// askText returns a text of the server in the client's encoding.
const askText = `SELECT pg_catalog.convert_from(pg_catalog.decode($1, 'hex'), pg_catalog.getdatabaseencoding())`

// listening gives a session the notifications of the regions beside its server's. It works in turns
// (see package tracker), from the first one on. A move and a turn exclude each other.
type listening struct {
	gateway *Gateway
	session *session
	life    context.Context

	// session.mu guards these.
	listener *notify.Listener // nil: the session has had no turn
	recheck  bool             // it may have called a routine before that was known to run LISTEN

	channels map[string]string // the client's spelling of each
	converts bool              // its encoding is not the database's
}

// start runs the turns from now on, unless it has been called before. The caller holds session.mu.
func (l *listening) start() {
	s := l.session
	if l.listener != nil || s.flow.Ended() {
		return
	}
	l.listener = s.database.notifications.NewListener(s.backend.Region, !s.request.Writes)
	s.movers.Go(func() {
		defer l.listener.Close()
		if err := l.listener.Run(l.life, l.wantTurn); err != nil {
			s.end(unheard(err))
		}
	})
	s.movers.Go(func() {
		for l.turn() {
		}
	})
}

func (l *listening) wantTurn() {
	s := l.session
	s.mu.Lock()
	defer s.mu.Unlock()
	s.track.WantTurn()
	s.changed.Broadcast()
}

// turn waits for the next turn, and uses it. It returns false when the session has ended.
func (l *listening) turn() bool {
	s := l.session
	s.mu.Lock()
	var doubts tracker.Doubts
	for ok := false; ; s.changed.Wait() {
		if !s.await(s.flow.MayUseTurn) {
			s.mu.Unlock()
			return false
		}
		if s.flow.MayTakeTurn() {
			s.track.TakeTurn()
		}
		doubts, ok = s.track.UseTurn()
		if ok {
			break
		}
	}
	ctx, cancel := context.WithTimeout(l.life, askWithin)
	defer cancel()
	server := &turnExchange{conn: s.askLocked(ctx)}
	recheck := l.recheck
	l.recheck = false
	s.mu.Unlock()

	var err error
	if doubts.Routines {
		var found *state.Survey
		if found, err = new(state.Watch).Survey(func(statement string) ([][]string, error) { return server.rows(statement, nil) }); err == nil {
			l.gateway.learnListeners(s.database, found.Listeners(), false)
		}
	}
	if err == nil && (doubts.Channels || recheck) {
		var late error
		if !doubts.Channels {
			late = errNewRoutine
		} else if doubts.Late {
			late = errNoPause
		}
		err = l.subscribe(ctx, server, late)
	}
	if err == nil {
		err = l.relay(server)
	}
	if err != nil {
		s.end(unheard(err))
		server.conn.end(false)
		return false
	}
	s.mu.Lock()
	for !s.flow.BeginDelivery() { // what the server sends from now on comes afterwards
		s.changed.Wait()
	}
	s.mu.Unlock()
	server.conn.end(true)
	s.mu.Lock()
	out := append(server.out, s.track.EndTurn()...)
	s.mu.Unlock()
	if s.deliver(out) != nil {
		s.end(nil)
	}
	return true
}

// turnExchange asks the server in a turn.
type turnExchange struct {
	conn ownExchange
	out  []byte // messages for the client
}

// rows runs one statement for each list of arguments, and returns all their rows.
func (x *turnExchange) rows(statement string, arguments ...[]string) (rows [][]string, err error) {
	for range state.AskTries {
		var request script.Script
		request.Run(state.WithoutTimeout)
		for _, a := range arguments {
			request.Run(statement, a...)
		}
		var reported []byte
		rows, reported, err = request.Send(x.conn)
		x.out = append(x.out, reported...)
		if !script.IsSQLState(err) {
			break
		}
	}
	return rows[min(1, len(rows)):], err
}

// subscribe gives the listener the channels that the session has. Unless late is nil, it is why
// the client may have relied on a new one already.
func (l *listening) subscribe(ctx context.Context, server *turnExchange, late error) error {
	ask := askChannels
	if l.gateway.cfg.Database == nil && !l.session.replicated {
		ask += ifReplicated
	}
	rows, err := server.rows(ask, nil)
	if err != nil {
		return err
	}
	channels, names := map[string]string{}, []string(nil)
	for _, row := range rows {
		if len(row) != 3 {
			return pgwire.ErrMalformed
		}
		name, err := hex.DecodeString(row[1])
		if err != nil {
			return err
		}
		if _, known := l.channels[string(name)]; late != nil && !known && l.listener.Relays() {
			return late
		}
		channels[string(name)], names, l.converts = row[0], append(names, string(name)), row[2] == "t"
	}
	if err := l.listener.Listen(ctx, names); err != nil {
		return err
	}
	l.channels = channels
	l.mute()
	return nil
}

// mute drops the server's own notifications on the channels for which the listener has them.
func (l *listening) mute() {
	muted := map[string]bool{}
	for name, spelled := range l.channels {
		if l.listener.Relayed(name) {
			muted[spelled] = true
		}
	}
	l.session.mu.Lock()
	defer l.session.mu.Unlock()
	l.session.track.Listens(len(l.channels) > 0, muted)
}

// relay adds the notifications that are ready to what the client gets.
func (l *listening) relay(server *turnExchange) error {
	s, ready := l.session, l.listener.Take()
	err := l.convert(server, ready)
	s.mu.Lock()
	b := s.backend
	server.out = s.unmuted(server.out)
	s.mu.Unlock()
	for _, n := range ready {
		m := pgproto3.NotificationResponse{PID: n.Process, Channel: l.channels[n.Channel], Payload: n.Payload}
		if n.Region == b.Region && n.Process == b.Key.Process {
			m.PID = s.key.Process
		} else if n.Process == s.key.Process { // programs ignore what bears their own number
			m.PID ^= 1 << 30
		}
		if err == nil {
			server.out, err = m.Encode(server.out)
		}
	}
	return err
}

// convert has the server put payloads into the client's encoding.
func (l *listening) convert(server *turnExchange, ready []notify.Notification) error {
	var payloads []*string
	var arguments [][]string
	for i := range ready {
		if p := &ready[i].Payload; l.converts && slices.ContainsFunc([]byte(*p), func(c byte) bool { return c >= 0x80 }) {
			payloads, arguments = append(payloads, p), append(arguments, []string{hex.EncodeToString([]byte(*p))})
		}
	}
	if len(payloads) == 0 {
		return nil
	}
	rows, err := server.rows(askText, arguments...)
	if err != nil {
		return errors.New("a payload cannot be converted to its client_encoding: " + err.Error())
	}
	if len(rows) != len(payloads) {
		return pgwire.ErrMalformed
	}
	for i, p := range payloads {
		*p = strings.Join(rows[i], "")
	}
	return nil
}

// move hands the old server's notifications over to the listener, for a session that is held and
// listens in the region to. See notify.Listener.Move.
func (l *listening) move(ctx context.Context, to string) error {
	s := l.session
	s.mu.Lock()
	listener := l.listener
	s.mu.Unlock()
	if listener == nil {
		return nil
	}
	defer l.mute()
	mark := listener.Move(to)
	if mark == "" || len(l.channels) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, hearOutWithin)
	defer cancel()
	s.mu.Lock()
	if s.holdLocked(ctx) != nil {
		s.mu.Unlock()
		return errNotHeardOut
	}
	conn := s.askLocked(ctx)
	s.mu.Unlock()
	heard, err := hearUpTo(conn, mark)
	defer conn.end(err == nil)
	if err != nil {
		return errNotHeardOut
	}
	return s.tell(heard)
}

// hearUpTo sends a mark, ends all listening, and returns the notifications before the mark.
func hearUpTo(conn io.ReadWriter, mark string) ([]byte, error) {
	var marking, ending script.Script
	marking.Run(state.WithoutTimeout)
	marking.Run(`LISTEN "` + notify.CutChannel + `"`)
	marking.Run("SELECT pg_catalog.pg_notify($1, $2)", notify.CutChannel, mark)
	ending.Run("UNLISTEN *")
	_, reported, err := marking.Send(conn)
	if err == nil {
		_, _, err = ending.Send(conn)
	}
	marked := false
	before := pgwire.KeepMessages(reported, func(kind byte, body []byte) bool {
		var n pgproto3.NotificationResponse
		isMark := kind == pgwire.Notification && n.Decode(body) == nil && n.Channel == notify.CutChannel
		marked = marked || isMark && n.Payload == mark
		return !isMark && !marked
	})
	if err == nil && !marked {
		err = errNotHeardOut
	}
	return before, err
}

// unmuted returns whole messages without the notifications that are muted. The caller holds mu.
func (s *session) unmuted(messages []byte) []byte {
	return pgwire.KeepMessages(messages, func(kind byte, body []byte) bool { return !s.track.Muted(kind, body) })
}

// unheard ends a session that listens.
func unheard(why error) *refusal.Error {
	r := refusal.New(refusal.CodeAdminShutdown, "terminating connection because it may miss notifications")
	r.Detail = "The session listens, and " + why.Error() + "."
	r.Hint = "Connect again, run LISTEN, and then read what the notifications would have told."
	return r
}

// newHub returns what brings other regions' notifications in the first database to this gateway.
func (g *Gateway) newHub() *notify.Hub {
	cfg := notify.Config{Region: g.cfg.Region.Region, Leaders: g.notifyingLeaders, Opened: g.leaders.Opened, Fresh: g.new.await, Early: g.local.EarlyCommits(), Dial: g.cfg.Peers.Conn, Logger: g.cfg.Logger}
	cfg.FreshIn = g.serveFresh
	cfg.Sources = func() []string { return g.cfg.Region.Names(config.Region.HasDatabase) }
	cfg.Connect = func(ctx context.Context, id entry.Database) (*pgx.Conn, error) {
		return g.local.Connect(ctx, id, purpose.Notifications)
	}
	return notify.New(cfg)
}

// notifyingLeaders returns the leaders of all shards.
func (g *Gateway) notifyingLeaders() notify.Leaders {
	regions, shards, changed := g.leaders.Regions()
	return notify.Leaders{Regions: regions, Sharded: shards > 1, Terms: g.leaders.Terms(), Changed: changed}
}

// listenRoutines are the routines whose call may change a session's channels, and the tables whose triggers may. The server
// does not report such a change.
type listenRoutines struct {
	words atomic.Pointer[sqltext.Calls] // in their names, in lower case; nil: there are none

	mu    sync.Mutex
	names []state.Listener
	added time.Time // when a session last told of one, which this region may not show yet
}

// update takes the names that a search has found, and returns the new ones. Only a search in this
// region's database, which is complete, removes any.
func (r *listenRoutines) update(names []state.Listener, complete bool) (fresh []state.Listener) {
	r.mu.Lock()
	defer r.mu.Unlock()
	fresh = slices.DeleteFunc(slices.Clone(names), func(name state.Listener) bool { return slices.Contains(r.names, name) })
	if !complete {
		r.added = time.Now()
	}
	if time.Since(r.added) < time.Minute {
		names = append(r.names, fresh...)
	}
	var words *sqltext.Calls
	if r.names = names; len(names) > 0 {
		words = &sqltext.Calls{}
	}
	for _, one := range names {
		sqltext.EachWord([]byte(sqltext.Lower(one.Name)), func(word []byte, _ int) {
			if one.Table {
				words.Add(sqltext.TargetOf(string(word), true))
			} else {
				words.Add(sqltext.NameOf(string(word)))
			}
		})
	}
	r.words.Store(words)
	return fresh
}

// learnListeners takes the result of a search. Sessions that may have called a new routine already are asked
// for their channels.
func (g *Gateway) learnListeners(d *database, names []state.Listener, complete bool) {
	fresh := d.listenRoutines.update(names, complete)
	if len(fresh) == 0 {
		return
	}
	for _, s := range g.sessions.with(d) {
		s.mu.Lock()
		used := func(one state.Listener) bool { return one.UsedBy(&s.track.Usage().Calls) }
		if l := s.listening; l != nil && slices.ContainsFunc(fresh, used) {
			l.recheck = true
			s.track.DoubtPrepared()
			l.start()
			s.track.WantTurn()
			s.changed.Broadcast()
		}
		s.mu.Unlock()
	}
}

func (s *sessions) every() []*session {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.all))
}

// with lists the sessions with a database.
func (s *sessions) with(d *database) []*session {
	return slices.DeleteFunc(s.every(), func(one *session) bool { return one.database != d })
}
