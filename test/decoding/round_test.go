package decoding

import (
	"context"
	"fmt"
	"math/rand/v2"

	"quorate/test/cluster"
	"quorate/test/spelling"
)

// stepsPerRound makes about ten transactions.
const stepsPerRound = 150

// round is the work of one seed, in a schema of its own.
type round struct {
	*world
	in       *cluster.Cluster // Its URLs lead to the round's database.
	database string
	schema   string
	ctx      context.Context
	cancel   context.CancelFunc
	rand     *rand.Rand
	style    spelling.Style

	writers   []*session
	migration *session // Each of its statements is a transaction.
	decoder   *decoder
	awaits    bool // Commits wait for the cluster. Otherwise the decoder can be many commits behind.
	announces bool // The writers send logical messages.
	races     bool // The table raced exists.

	version    int            // It rises whenever a session may see other definitions than before.
	changed    map[uint32]int // It has the version at which each table was last changed.
	writes     int
	written    map[uint32]int // It has the number of the last write to each table.
	names      int
	transcript []line
	err        error // After this first unexpected error no statement is sent.
}

// newRound opens the sessions. Seeds take turns in the two databases.
func (w *world) newRound(seed uint64) *round {
	r := &round{
		world: w, in: w.Cluster, schema: fmt.Sprint("round", seed), style: spelling.Style{Seed: seed},
		rand: rand.New(rand.NewPCG(seed, 0)), version: 1, changed: map[uint32]int{}, written: map[uint32]int{},
	}
	if seed%2 == 0 {
		r.in = w.In(furtherDatabase)
	}
	r.ctx, r.cancel = context.WithTimeout(w.t.Context(), 3*patience)
	r.awaits, r.announces = r.chance(2), r.chance(2)
	r.migration = r.open("migration")
	for n := range 1 + r.rand.IntN(3) {
		writer := r.open(fmt.Sprint("writer ", n+1))
		writer.number = n + 1
		r.writers = append(r.writers, writer)
	}
	r.decoder = &decoder{round: r}
	return r
}

func (r *round) open(name string) *session {
	s := &session{round: r, name: name}
	var err error
	if s.conn, err = connect(r.ctx, r.in.DSN(r.leader)); err == nil {
		r.database = s.conn.Config().Database
		// One goroutine runs all sessions, so none can end while another waits for it.
		_, err = s.conn.Exec(r.ctx, "SET lock_timeout = '50ms'; SET synchronous_commit = local; SET search_path = "+r.schema)
	}
	r.fail(err)
	return s
}

func (r *round) sessions() []*session { return append([]*session{r.migration}, r.writers...) }

func (r *round) close() {
	r.decoder.resume()
	for _, s := range r.sessions() {
		if s.conn != nil {
			s.conn.Close(r.ctx)
		}
	}
	r.cancel()
}

func (r *round) fail(err error) {
	if r.err == nil {
		r.err = err
	}
}

// chance is true once in n times.
func (r *round) chance(n int) bool { return r.rand.IntN(n) == 0 }

func oneOf[T any](r *round, choices ...T) T { return choices[r.rand.IntN(len(choices))] }

// fresh returns a name that the round has not used.
func (r *round) fresh(prefix string) string {
	r.names++
	name := fmt.Sprint(prefix, r.names)
	return name + r.style.Suffix(name)
}

// kind is a kind of step. Its function returns false if the step was not possible, or has failed.
type kind struct {
	name   string
	weight int
	// optional kinds are missing from most rounds. Many of them make the sidecar stop streaming for a while,
	// which would hide the faults of all others.
	optional bool
	step     func(*session) bool
}

// mix gives each kind another weight in each round, so that rare sequences are common in some.
func (r *round) mix(kinds []kind) (mixed []kind) {
	for _, k := range kinds {
		factor := oneOf(r, 1, 1, 3)
		if k.optional && !r.chance(3) {
			factor = 0
		}
		for range k.weight * factor {
			mixed = append(mixed, k)
		}
	}
	return mixed
}

func (s *session) step(mixed []kind) {
	if k := oneOf(s.round, mixed...); k.step(s) {
		s.tally.steps[k.name]++
	}
}

// play runs the steps, and then commits what is open.
func (r *round) play() error {
	work, changes, delays := r.mix(writerSteps), r.mix(schemaChanges), r.mix(decoderSteps)
	work = append(work, r.mix([]kind{{"own schema change", 3, true, func(s *session) bool { return s.changeSchema(changes) }}})...)
	if r.awaits {
		for _, s := range r.sessions() {
			s.must("SET synchronous_commit = on")
		}
	}
	writer, stepsPerChange := r.writers[0], oneOf(r, 4, 6, 12, 40)
	for n := range stepsPerRound {
		if n%10 == 9 && !r.decoder.streams() {
			break // What follows would be sent at its commit.
		}
		switch {
		case r.chance(stepsPerChange):
			r.migration.changeSchema(changes)
		case r.chance(15):
			r.migration.step(delays)
		default:
			if r.chance(4) {
				writer = oneOf(r, r.writers...)
			}
			if writer.tx == nil {
				writer.begin()
			}
			writer.step(work)
		}
	}
	for _, writer := range r.writers {
		if writer.tx != nil {
			writer.commit()
		}
	}
	r.decoder.catchUp()
	if !r.decoder.streams() {
		r.tally.counts[countRepeated]++
	}
	return r.err
}

// beforeCommit lets the decoder run if the commit will wait for it.
func (r *round) beforeCommit() {
	if r.awaits {
		r.decoder.resume()
	}
}

// overtake notes that a session has committed a schema change.
func (r *round) overtake(by *session) {
	beside := false
	for _, s := range r.writers {
		if s != by && s.tx != nil {
			s.tx.overtaken, beside = true, true
		}
	}
	if beside {
		r.tally.counts[countBetween]++
	}
}
