package conversations

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/cluster"
	"quorate/test/skip"
)

var (
	firstSeed = flag.Uint64("conversations.seed", 1, "the seed of the first run")
	seeds     = flag.Uint64("conversations.seeds", 1, "how many runs there are")
	rounds    = flag.Int("conversations.rounds", gateRounds, "how many rounds each half of a run has")
)

const (
	// gateRounds keep a run below a minute of one core.
	gateRounds = 3
	// stepsEach is the work of one session in one round.
	stepsEach = 40

	database, role, clerk, password = "app", "shop", "clerk", "secret"
	shard                           = "eu"
)

// TestAnySplitAnyLength checks the property. A failure prints the session's last requests, and the command that repeats it.
func TestAnySplitAnyLength(t *testing.T) {
	skip.Unless(t, skip.Generated)
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			w := start(t, seed)
			w.half(false)
			w.half(true)
			for _, what := range slices.Sorted(maps.Keys(w.counts)) {
				t.Logf("%7d %s", w.counts[what], what)
			}
			for _, what := range []string{"COPY", "errors", "exchanges in pieces", "exchanges of over 4 MiB", "transfers"} {
				if !t.Failed() && *rounds >= gateRounds && w.counts[what] == 0 {
					t.Errorf("the run had no %s", what)
				}
			}
		})
	}
}

// world is a cluster and a plain server that have the same objects.
type world struct {
	t       *testing.T
	seed    uint64
	random  *rand.Rand
	cluster *cluster.Cluster
	admin   *pgx.Conn // of the plain server
	dsn     string    // of the plain server

	leader, shardLeader string
	folded              bool
	changes             int // of the schema; each has made a table
	tables              int // that sessions have taken
	briefOnes           int // sessions that have taken their turn at the largest sizes

	mu     sync.Mutex
	counts map[string]int
}

// A half has sessions that last for all its rounds, and in each round further ones that last for that round.
const lastingSessions, briefSessions = 6, 2

func start(t *testing.T, seed uint64) *world {
	c := cluster.Start(t, cluster.Options{Regions: 3, SteadyLeader: true, Settings: map[string]string{"preferred_leader": `""`}})
	server := postgrestest.Start(t, nil)
	postgrestest.Exec(t, postgrestest.Connect(t, server, "postgres"), "CREATE DATABASE "+database)
	w := &world{t: t, seed: seed, cluster: c, admin: postgrestest.Connect(t, server, database), dsn: server.DSN(database),
		leader: c.Leader(), counts: map[string]int{}}
	setup := []string{"CREATE ROLE " + clerk, fmt.Sprintf("CREATE ROLE %s LOGIN PASSWORD '%s' IN ROLE %s", role, password, clerk),
		"GRANT CREATE ON DATABASE " + database + " TO " + clerk, "SET ROLE " + clerk}
	for _, schema := range schemas {
		setup = append(setup, strings.ReplaceAll("CREATE SCHEMA @; CREATE TABLE @.names (n int PRIMARY KEY, v text); "+
			"INSERT INTO @.names SELECT n, '@' FROM generate_series(1, 3) n", "@", schema))
	}
	w.define(setup...)
	return w
}

// define runs statements on both sides, and returns when all regions show them.
func (w *world) define(statements ...string) {
	made := fmt.Sprint("one.made", w.changes)
	statements = append(statements, "SET ROLE "+clerk, fmt.Sprintf("CREATE TABLE %[1]s (v text PRIMARY KEY); INSERT INTO %[1]s VALUES ('%[1]s'); "+
		"CREATE OR REPLACE VIEW one.newest AS SELECT v FROM %[1]s; "+
		"CREATE OR REPLACE FUNCTION one.newest(OUT v text) LANGUAGE plpgsql STABLE AS $$BEGIN v := (SELECT m.v FROM %[1]s m); END$$", made))
	w.changes++
	postgrestest.Exec(w.t, w.admin, statements...)
	w.cluster.Exec(w.leader, statements...)
	for _, region := range w.cluster.Others(w.leader) {
		conn := w.cluster.Connect(region)
		w.cluster.Eventually(answerWithin, region+" has "+made, func(ctx context.Context) error { return conn.QueryRow(ctx, "SELECT FROM "+made).Scan() })
		conn.Close(context.Background())
	}
}

// half plays rounds until one has failed. It does not depend on the draws of the other half.
func (w *world) half(sharded bool) {
	title, stream := "without shards", uint64(0)
	if sharded {
		title, stream = "beside a shard", 1
	}
	w.random, w.briefOnes = rand.New(rand.NewPCG(w.seed, stream)), 0
	var sessions []*session
	var tables []string
	for i := range lastingSessions + briefSessions**rounds {
		s := w.newSession(i, title)
		defer s.close()
		sessions = append(sessions, s)
		tables = append(tables, fmt.Sprintf("CREATE TABLE %s (n int CHECK (n >= 0), v text, id int UNIQUE DEFERRABLE INITIALLY DEFERRED "+
			"GENERATED ALWAYS AS (CASE n WHEN 1000 THEN n END) STORED)", s.table))
	}
	w.define("SET ROLE "+clerk, strings.Join(tables, "; "))
	if sharded {
		w.shardLeader = pick(w.random, w.cluster.Others(w.leader)...)
		w.cluster.Command("shard", "create", shard, "--schema", shard, "--leader", w.shardLeader)
	}
	for round := range *rounds {
		brief := sessions[lastingSessions+briefSessions*round:][:briefSessions]
		talking := slices.Concat(sessions[:lastingSessions], brief)
		if w.round(round, sharded, talking); slices.ContainsFunc(talking, func(s *session) bool { return s.broken }) {
			return
		}
		for _, s := range brief {
			s.close()
		}
	}
}

// newSession draws a session, which connects in its first round. The lasting ones have all habits, and both ports.
func (w *world) newSession(i int, half string) *session {
	r := rand.New(rand.NewPCG(w.random.Uint64(), 0))
	s := &session{world: w, random: r, status: 'I', lasts: i < lastingSessions, habit: style(i) % styles, home: schemas[(i+int(w.seed%3))%len(schemas)],
		reads: i >= int(styles) && (i < lastingSessions || oneIn(r, 3)), region: pick(r, w.cluster.Names...)}
	if s.reads {
		s.habit = style(r.IntN(int(styles)))
	}
	s.namesSettings = s.reads || s.habit == closed || s.habit != simple && oneIn(r, 2)
	s.preparesInSQL = s.reads || !s.namesSettings
	w.tables++
	s.table = fmt.Sprint(s.home, ".written", w.tables)
	s.title = fmt.Sprintf("%s, session %d of schema %s on port %s of %s", half, i, s.home, s.port(), s.region)
	return s
}

// round begins with a change, or has a transfer while the sessions talk.
func (w *world) round(round int, sharded bool, sessions []*session) {
	title, change, during := "a change of the schema", func() { w.define() }, false
	switch {
	case round%3 == 0:
	case sharded && round%3 == 2 && (w.folded || oneIn(w.random, 2)):
		title, change = "a fold or an unfold", w.foldOrUnfold
	case sharded && !w.folded && oneIn(w.random, 2):
		title, change, during = "a transfer of the shard", w.transferShard, oneIn(w.random, 2)
	default:
		title, change, during = "a transfer", w.transfer, oneIn(w.random, 2)
	}
	if during {
		title += " meanwhile"
	} else {
		change()
	}
	busiest := pick(w.random, sessions[:lastingSessions]...)
	var talking sync.WaitGroup
	defer talking.Wait()
	for _, s := range sessions {
		large := pick(s.random, 128<<10, 256<<10, 1<<20)
		if !s.lasts && !during { // it does not have to move
			s.namesSettings, s.preparesInSQL = true, true
			large = 2 * statementMax >> (w.briefOnes % 4)
			w.briefOnes++
		}
		s.note(fmt.Sprintf("round %d, with %s", round, title))
		dsn := w.cluster.GatewayAt(s.region, s.port(), "")
		talking.Go(func() {
			if s.gateway == nil {
				s.plain = s.connect(w.dsn)
				s.gateway = s.connect(dsn)
			}
			s.round(large, s == busiest)
		})
	}
	if during {
		change()
	}
}

func (w *world) transfer() {
	w.leader = pick(w.random, w.cluster.Others(w.leader)...)
	w.cluster.HandOver(w.leader)
	w.count("transfers")
}

// transferShard changes the preferred region, because that would take the shard back after a mere transfer.
func (w *world) transferShard() {
	w.shardLeader = pick(w.random, w.cluster.Others(w.shardLeader)...)
	w.cluster.Command("shard", "set", shard, "--leader", w.shardLeader)
	w.count("transfers")
}

func (w *world) foldOrUnfold() {
	w.cluster.Command("shard", map[bool]string{false: "fold", true: "unfold"}[w.folded], shard)
	w.folded = !w.folded
	w.count("folds and unfolds")
}

func (w *world) repetition() string {
	return fmt.Sprintf("to repeat it: go test -count=1 ./test/conversations -conversations.seed=%d -conversations.rounds=%d", w.seed, *rounds)
}

func (w *world) count(what string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.counts[what]++
}

func (w *world) countExchange(all messages, bytes, cuts int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.counts["exchanges"]++
	for _, m := range all {
		switch m.(type) {
		case *pgproto3.Query, *pgproto3.Execute:
			w.counts["queries and executions"]++
		}
	}
	kinds := map[string]bool{"in pieces": cuts > 0, "of over 2 KiB": bytes > 2<<10, "of over 1 MiB": bytes > 1<<20, "of over 4 MiB": bytes > statementMax}
	for what, is := range kinds {
		if is {
			w.counts["exchanges "+what]++
		}
	}
}
