package gateway

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
	"quorate/replication/sqltext"
	"quorate/sidecar/config"
	"quorate/sidecar/gateway/notify"
)

// newHub returns what brings other regions' notifications to this gateway.
func (g *Gateway) newHub() *notify.Hub {
	cfg := notify.Config{Region: g.cfg.Region.Region, Leaders: g.leaders.all, Fresh: g.new.await, Early: g.local.earlyCommits, Dial: g.cfg.Peers.Conn, Logger: g.cfg.Logger}
	cfg.Sources = func() []string { return g.cfg.Region.Names(config.Region.HasDatabase) }
	if g.cfg.Database != nil {
		cfg.Connect = func(ctx context.Context) (*pgx.Conn, error) { return g.cfg.Database.Connect(ctx, "notifications") }
	}
	return notify.New(cfg)
}

// all returns the leaders of all shards.
func (l *leaders) all() notify.Leaders {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := notify.Leaders{Sharded: len(l.last) > 1, Changed: l.moved}
	for _, leader := range l.last {
		if !slices.Contains(all.Regions, leader.region) {
			all.Regions = append(all.Regions, leader.region)
		}
	}
	return all
}

// listenersEvery is how often the database is searched for routines that run LISTEN.
const listenersEvery = time.Second

// askListeners returns the numbers of the routines that may run LISTEN or UNLISTEN themselves. OFFSET 0
// keeps the server from searching the text of Quorate's own routines first, which takes milliseconds.
const askListeners = `SELECT pg_catalog.string_agg(p.oid::pg_catalog.text, ',') FROM (SELECT p.oid, p.prosrc FROM ` + userRoutines + ` OFFSET 0) p
	WHERE p.prosrc OPERATOR(pg_catalog.~*) '\m(un)?listen\M'`

// listenRoutines are the routines whose call may change a session's channels. The server does not
// report such a change.
type listenRoutines struct {
	words atomic.Pointer[sqltext.Vocabulary] // of their names; nil: there are none

	mu    sync.Mutex
	names []string
	added time.Time // when a session last told of one, which this region may not show yet
}

// update takes the names that a search has found, and returns the new ones. Only a search in this
// region's database, which is complete, removes any.
func (r *listenRoutines) update(names []string, complete bool) (fresh []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	fresh = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(r.names, name) })
	if !complete {
		r.added = time.Now()
	}
	if time.Since(r.added) < time.Minute {
		names = append(r.names, fresh...)
	}
	var words *sqltext.Vocabulary
	if r.names = names; len(names) > 0 {
		words = &sqltext.Vocabulary{}
		sqltext.EachWord([]byte(strings.Join(names, " ")), func(word []byte, _ int) { words.Add(word) })
	}
	r.words.Store(words)
	return fresh
}

// learnListeners searches a database for those routines. Sessions that may have called a new one
// already are asked for their channels.
func (g *Gateway) learnListeners(ask func(statement string, arguments ...[]string) ([][]string, error), complete bool) error {
	rows, err := ask(askListeners, nil)
	var names []string
	if err == nil && len(rows) == 1 && rows[0][0] != "" {
		rows, err = ask(surveyCallers, []string{"{" + rows[0][0] + "}"})
		for _, row := range rows {
			names = append(names, row[0])
		}
	}
	if err != nil {
		return err
	}
	fresh := g.listenRoutines.update(names, complete)
	if len(fresh) == 0 {
		return nil
	}
	for _, s := range g.sessions.every() {
		s.mu.Lock()
		if l := s.listening; l != nil && slices.ContainsFunc(fresh, s.track.Usage().Words.MayHave) {
			l.recheck = true
			s.track.DoubtPrepared()
			l.start()
			s.track.WantTurn()
			s.changed.Broadcast()
		}
		s.mu.Unlock()
	}
	return nil
}

func (s *sessions) every() []*session {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.all))
}

// watchListeners runs learnListeners in this region's database, until ctx ends.
func (g *Gateway) watchListeners(ctx context.Context) {
	var conn *pgx.Conn
	ask := func(statement string, arguments ...[]string) (rows [][]string, err error) {
		ctx, cancel := context.WithTimeout(ctx, askWithin)
		defer cancel()
		var values [][]byte
		for _, a := range arguments[0] {
			values = append(values, []byte(a))
		}
		result := conn.PgConn().ExecParams(ctx, statement, values, nil, nil, nil).Read()
		for _, row := range result.Rows {
			rows = append(rows, []string{string(row[0])})
		}
		return rows, result.Err
	}
	for {
		select {
		case <-time.After(listenersEvery):
		case <-ctx.Done():
		}
		var err error
		if conn == nil && g.leaders.joined() != nil {
			conn, err = g.cfg.Database.Connect(ctx, "notifications")
		}
		if conn != nil {
			if err = g.learnListeners(ask, true); err != nil {
				pgsession.Close(conn)
				conn = nil
			}
		}
		if ctx.Err() != nil && conn == nil {
			return
		}
		if err != nil {
			g.cfg.Logger.Debug("cannot search for routines that run LISTEN", "err", err)
		}
	}
}
