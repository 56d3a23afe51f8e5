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
	cfg := notify.Config{Region: g.cfg.Region.Region, Leaders: g.notifyingLeaders, Fresh: g.new.await, Early: g.local.EarlyCommits(), Dial: g.cfg.Peers.Conn, Logger: g.cfg.Logger}
	cfg.Sources = func() []string { return g.cfg.Region.Names(config.Region.HasDatabase) }
	if g.cfg.Database != nil {
		cfg.Connect = func(ctx context.Context) (*pgx.Conn, error) { return g.cfg.Database.Connect(ctx, "notifications") }
	}
	return notify.New(cfg)
}

// notifyingLeaders returns the leaders of all shards.
func (g *Gateway) notifyingLeaders() notify.Leaders {
	regions, shards, changed := g.leaders.Regions()
	return notify.Leaders{Regions: regions, Sharded: shards > 1, Changed: changed}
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

// asker runs a statement in a database, and returns its rows.
type asker func(statement string, arguments ...[]string) ([][]string, error)

// findListeners searches a database for those routines, and for all that may call them.
func findListeners(ask asker) (names []string, _ error) {
	rows, err := ask(askListeners, nil)
	if err == nil && len(rows) == 1 && rows[0][0] != "" {
		rows, err = ask(surveyCallers, []string{"{" + rows[0][0] + "}"})
		for _, row := range rows {
			names = append(names, row[0])
		}
	}
	return names, err
}

// routinesDigest changes with any routine that is not built in.
const routinesDigest = `SELECT pg_catalog.concat(pg_catalog.count(*), ' ', pg_catalog.sum(pg_catalog.hashtextextended(pg_catalog.concat(oid, ' ', xmin), 0)))
	FROM pg_catalog.pg_proc WHERE oid >= 16384`

// listenerSearch is findListeners for one connection. It searches again only when a routine has changed,
// because the search for callers reads the text of every routine once for each one that it finds.
type listenerSearch struct {
	digest string
	names  []string
}

func (s *listenerSearch) find(ask asker) ([]string, error) {
	rows, err := ask(routinesDigest, nil) // first, so that a change during the search leads to another
	if err != nil {
		return nil, err
	}
	if digest := rows[0][0]; digest != s.digest {
		names, err := findListeners(ask)
		if err != nil {
			return nil, err
		}
		s.digest, s.names = digest, names
	}
	return slices.Clone(s.names), nil
}

// learnListeners takes the result of a search. Sessions that may have called a new routine already are asked
// for their channels.
func (g *Gateway) learnListeners(names []string, complete bool) {
	fresh := g.listenRoutines.update(names, complete)
	if len(fresh) == 0 {
		return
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
}

func (s *sessions) every() []*session {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.all))
}

// watchListeners searches this region's database for routines that listen, until ctx ends.
func (g *Gateway) watchListeners(ctx context.Context) {
	var conn *pgx.Conn
	var search listenerSearch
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
		if conn == nil && g.leaders.Joined() != nil {
			conn, err = g.cfg.Database.Connect(ctx, "notifications")
		}
		if conn != nil {
			var names []string
			if names, err = search.find(ask); err == nil {
				g.learnListeners(names, true)
			} else {
				pgsession.Close(conn)
				conn, search = nil, listenerSearch{}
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
