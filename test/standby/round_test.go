package standby

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
)

const (
	conversations = 8 // of each port, in a round
	playsEach     = 3 // of a writer, before the change of leader and after it
)

// world is both sides. Its seed determines all its rounds.
type world struct {
	t       *testing.T
	pair    *pair
	regions *regions
	random  *rand.Rand
	tally   tally
	rounds  int
	plays   int

	kinds, lastKinds, delicateKinds deck[kind]
	calls                           []call
	hidden, delicateCalls           deck[hiddenCall]
}

func start(t *testing.T, daemon string, seed uint64) *world {
	w := &world{t: t, regions: startRegions(t, daemon), pair: startPair(t), random: rand.New(rand.NewPCG(seed, 0)), tally: tally{exceptions: map[string]int{}}}
	w.kinds.all = kinds
	w.lastKinds.all = slices.DeleteFunc(slices.Clone(kinds), func(k kind) bool { return len(k.probes) == 0 })
	w.delicateKinds.all = slices.DeleteFunc(slices.Clone(kinds), func(k kind) bool { return !k.delicate })
	return w
}

// deck deals each of its cards before it deals one again.
type deck[T any] struct{ all, rest []T }

func (d *deck[T]) deal(random *rand.Rand) (card T) {
	if len(d.rest) == 0 {
		d.rest = slices.Clone(d.all)
		random.Shuffle(len(d.rest), func(i, j int) { d.rest[i], d.rest[j] = d.rest[j], d.rest[i] })
	}
	card, d.rest = d.rest[0], d.rest[1:]
	return card
}

// deal gives each conversation some plays.
func (w *world) deal(d *deck[kind], each int) (hands [conversations][]play) {
	for i := range conversations * each {
		w.plays++
		hands[i%conversations] = append(hands[i%conversations], play{d.deal(w.random), w.plays})
	}
	return hands
}

// atOnce runs a step of all conversations.
func atOnce(step func(i int)) {
	var all sync.WaitGroup
	for i := range conversations {
		all.Go(func() { step(i) })
	}
	all.Wait()
}

// round returns the differences that it has found. Failovers and transfers take turns.
func (w *world) round() []difference {
	w.rounds++
	w.tally.differences = nil
	w.regions.follower = w.regions.other(w.random)
	w.regions.settle()
	var writers [conversations]*conversation
	for i := range writers {
		writers[i] = w.converse(onLeader, fmt.Sprint("s", i), w.random)
	}
	hands := w.deal(&w.kinds, playsEach)
	atOnce(func(i int) {
		writers[i].say("the fixture", fmt.Sprintf("CREATE SCHEMA s%d; %s", i, fixture))
		writers[i].playMixed(nil, hands[i])
	})
	w.read(writers)
	w.changeLeader(writers, w.rounds%2 == 1)
	hands = w.deal(&w.kinds, playsEach)
	atOnce(func(i int) {
		writers[i].playMixed(writers[i].left, hands[i])
		writers[i].close()
	})
	w.regions.AwaitEqual()
	w.regions.follower = w.regions.other(w.random)
	w.read(writers)
	w.clear()
	w.callFunctions()
	return w.tally.differences
}

// read has new sessions of the follower ask what the writers have left, and play all kinds.
func (w *world) read(writers [conversations]*conversation) {
	w.regions.settle()
	var readers [conversations]*conversation
	for i := range readers {
		readers[i] = w.converse(onFollower, writers[i].plain.schema, w.random)
		readers[i].broken = writers[i].broken
	}
	hands := w.deal(&deck[kind]{all: kinds}, (len(kinds)+conversations-1)/conversations)
	atOnce(func(i int) {
		readers[i].playMixed(writers[i].left, hands[i])
		readers[i].close()
	})
}

// changeLeader sends the last statements to Quorate all at once, so that each is acknowledged just before the change.
func (w *world) changeLeader(writers [conversations]*conversation, failover bool) {
	hands, successor := w.deal(&w.lastKinds, 1), w.regions.other(w.random)
	if failover {
		for i := range conversations / 2 {
			hands[i][0].kind = w.delicateKinds.deal(w.random)
		}
	}
	var last [conversations]lastWord
	atOnce(func(i int) { last[i] = writers[i].approach(hands[i][0]) })
	how := change{failover: failover, force: slices.ContainsFunc(writers[:], func(c *conversation) bool { return c.plain.inTransaction() })}
	atOnce(func(i int) {
		if last[i].sql != "" {
			last[i].quorate = writers[i].quorate.run(last[i].sql)
		}
	})
	how.force = how.force || slices.ContainsFunc(writers[:], func(c *conversation) bool { return c.quorate.inTransaction() })
	w.regions.depose(how, successor)
	w.pair.promote(how)
	w.regions.awaitSuccessor()
	for i, c := range writers {
		if c.resume(last[i]) {
			w.tally.kept++
		} else {
			w.tally.ended++
		}
	}
}

// removals returns the commands that drop all that the conversations have made.
const removals = `SELECT ARRAY(
	SELECT format('DROP DATABASE %I WITH (FORCE)', datname) FROM pg_database WHERE datdba = $1::text::regrole UNION ALL
	SELECT 'DROP SCHEMA ' || string_agg(nspname, ', ') || ' CASCADE' FROM pg_namespace WHERE nspowner = $1::text::regrole HAVING count(*) > 0 UNION ALL
	SELECT 'SELECT lo_unlink(oid) FROM pg_largeobject_metadata' UNION ALL
	SELECT 'DROP ROLE ' || string_agg(rolname, ', ') FROM pg_roles WHERE rolname ~ '^o[0-9]+$' HAVING count(*) > 0)`

func (w *world) clear() {
	for _, dsn := range []string{w.pair.dsn(onLeader), w.regions.dsn(onLeader)} {
		conn, err := pgx.Connect(w.t.Context(), dsn)
		if err != nil {
			w.t.Fatal(err)
		}
		var commands []string
		err = conn.QueryRow(w.t.Context(), removals, role).Scan(&commands)
		for i := 0; err == nil && i < len(commands); i++ {
			_, err = conn.Exec(w.t.Context(), commands[i])
		}
		if conn.Close(w.t.Context()); err != nil {
			w.t.Fatalf("%s: %s: %v", dsn, strings.Join(commands, "; "), err)
		}
	}
}
