package chaos

import (
	"context"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// survivors checks that what a finished transaction of a gateway has read of an early commit is never lost.
// It leaves out other commits: a direct connection can make these visible too soon.
type survivors struct {
	mu    sync.Mutex
	early map[int64]bool   // values of transactions that were permitted to commit early
	seen  map[int64]string // values that were read, and where
}

// wrote takes in a value of the client's last transaction.
func (s *survivors) wrote(c *client, value int64) {
	if !c.permitted {
		return
	}
	c.run.count("permitted to commit early", 1)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.early == nil {
		s.early = map[int64]bool{}
	}
	s.early[value] = true
}

func (s *survivors) read(values []int64, where string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.seen == nil {
		s.seen = map[int64]string{}
	}
	for _, v := range values {
		s.seen[v] = where
	}
}

// check judges a value that was written, by whether it is there in the end.
func (s *survivors) check(r *run, what string, value int64, there bool) {
	s.mu.Lock()
	early, where := s.early[value], s.seen[value]
	delete(s.early, value)
	delete(s.seen, value)
	s.mu.Unlock()
	switch {
	case early && where != "" && !there:
		r.violate("%s %d of an early commit was read through %s and is lost", what, value, where)
	case early && where != "":
		r.count("early commits read: "+what+"s", 1)
	}
}

// joinEarly adds clients that commit early through the gateways, and readers of what they write.
func (r *run) joinEarly(ctx context.Context, l *load, seed uint64) {
	const firstID = 200
	id := firstID
	for _, w := range r.works {
		clients := 0
		switch w.(type) {
		case *bank: // when the leader is cut off, some find their accounts locked by a COMMIT that waits
			clients = max(4/len(r.shards), 1)
		case *lists, *registers, throughGateways:
			clients = 1
		}
		for range clients {
			id++
			l.run(ctx, w, &client{run: r, id: id, rng: rand.New(rand.NewPCG(seed, uint64(id))), gateway: true, early: true})
		}
	}
	for i, port := range []string{"gateway", "gateway_read"} {
		rng := rand.New(rand.NewPCG(seed, uint64(2*firstID+i)))
		l.waiting.Go(func() {
			for ; ctx.Err() == nil; sleep(ctx, 50*time.Millisecond) {
				r.readNewest(ctx, r.someGateway(rng), port, rng)
			}
		})
	}
}

// someGateway returns a region, mostly the one that is thought to lead: its clients stay with a leader that is cut off.
func (r *run) someGateway(rng *rand.Rand) string {
	if leader := r.leading(); leader != "" && rng.IntN(4) > 0 {
		return leader
	}
	return r.Names[rng.IntN(len(r.Names))]
}

const newestValues = `SELECT ARRAY(SELECT id FROM transfer ORDER BY id DESC LIMIT 20) || ARRAY(SELECT items[cardinality(items)] FROM list ORDER BY key DESC LIMIT 20)
	|| ARRAY(SELECT value FROM register WHERE value <> 0 ORDER BY id DESC LIMIT 20)`

// readNewest reads through a port of a region for a while, in transactions that end in various ways.
func (r *run) readNewest(ctx context.Context, region, port string, rng *rand.Rand) {
	if r.isReserved(region) {
		return
	}
	conn, err := connect(ctx, r.gateway(region, port, ""), nil)
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	defer conn.Close(ctx)
	for ; err == nil; sleep(ctx, 30*time.Millisecond) {
		var values []int64
		if end := [...]string{"", "COMMIT", "ROLLBACK"}[rng.IntN(3)]; end == "" {
			err = conn.QueryRow(ctx, newestValues).Scan(&values)
		} else if _, err = conn.Exec(ctx, "BEGIN"); err == nil {
			if err = conn.QueryRow(ctx, newestValues).Scan(&values); err == nil {
				_, err = conn.Exec(ctx, end)
			}
		}
		if err == nil {
			r.survivors.read(values, port+" of "+region)
		}
	}
}

// notePermit finds out whether the running transaction will commit early.
func (c *client) notePermit(ctx context.Context, conn *pgx.Conn) error {
	return conn.QueryRow(ctx, "SELECT current_setting('synchronous_commit') = 'off'").Scan(&c.permitted)
}

// The readers see the values of each workload, and its check notices if these are lost.
func TestSurvivorsNotice(t *testing.T) {
	t.Parallel()
	conn := postgrestest.Connect(t, postgrestest.Start(t, nil), "postgres")
	r := newRun(t, nil)
	b, l, w := newBank(r), newLists(r), newRegisters(r)
	all := []workload{b, l, w}
	session := &client{run: r, rng: rand.New(rand.NewPCG(1, 1)), conn: conn, region: "here"}
	for _, one := range all {
		postgrestest.Exec(t, conn, one.schema()...)
		for range 30 {
			one.step(t.Context(), session)
		}
	}
	var values []int64
	if err := conn.QueryRow(t.Context(), newestValues).Scan(&values); err != nil {
		t.Fatal(err)
	}
	for _, lose := range []bool{false, true} {
		r.survivors.read(values, "here")
		for _, v := range values {
			r.survivors.wrote(&client{run: r, permitted: true}, v)
		}
		if lose {
			postgrestest.Exec(t, conn, `DELETE FROM transfer`, `DELETE FROM list`, `UPDATE register SET operations = array_remove(operations, value)`)
		}
		for _, one := range all {
			r.violations = nil
			if err := one.check(t.Context(), r, conn); err != nil {
				t.Fatal(err)
			}
			if found := strings.Join(r.violations, "\n"); strings.Contains(found, "was read through here and is lost") != lose {
				t.Errorf("%T, values are lost: %v; found %q", one, lose, found)
			}
		}
	}
}
