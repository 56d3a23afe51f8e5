package chaos

import (
	"context"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
)

// listeners do as an application that takes jobs: LISTEN, read the table, and wait. They use both ports of
// every gateway, and sessions of any shard. Each notification has the value of its transaction's stamp.
type listeners struct {
	run *run

	mu       sync.Mutex
	sent     []*stamp // those of one sender in their order
	sessions []*listening
}

// listening is what one session has learned.
type listening struct {
	where string
	read  []int64 // after LISTEN
	heard []int64
	// unseen was heard, and the next read did not show it.
	unseen []int64
}

func (w *listeners) expected() []string { return []string{"notifications heard"} }

func (w *listeners) schema() []string    { return nil }
func (w *listeners) clients() int        { return 1 }
func (w *listeners) gatewayClients() int { return 1 }

func (w *listeners) reset() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.sent, w.sessions = nil, nil
	return nil
}

func (w *listeners) channel() string { return "jobs_" + w.run.shard }

func (w *listeners) step(ctx context.Context, c *client) {
	s := w.run.stamps.next()
	w.run.stamps.transact(ctx, c, s, "notifications sent", statements(`NOTIFY %s, '%d'`, w.channel(), s.value))
	w.mu.Lock()
	w.sent = append(w.sent, s)
	w.mu.Unlock()
	c.rest(ctx, 60*time.Millisecond)
}

// watch is one session. It lasts longer than most faults, or until the gateway ends it.
func (w *listeners) watch(ctx context.Context, region string, rng *rand.Rand) {
	port, home := [...]string{"gateway", "gateway_read"}[rng.IntN(2)], w.run.shards[rng.IntN(len(w.run.shards))]
	ctx, cancel := context.WithTimeout(ctx, time.Duration(1+rng.IntN(7))*time.Second)
	defer cancel()
	conn, err := connect(ctx, home.gateway(region, port, ""), nil)
	if err != nil {
		return
	}
	defer conn.Close(ctx)
	l, table := &listening{where: "a listener of " + home.shard + " on " + port + " of " + region}, w.run.schema()+".stamp"
	if _, err := conn.Exec(ctx, "LISTEN "+w.channel()); err != nil {
		return
	}
	if conn.QueryRow(ctx, "SELECT ARRAY(SELECT value FROM "+table+")").Scan(&l.read) != nil {
		return
	}
	w.mu.Lock()
	w.sessions = append(w.sessions, l)
	w.mu.Unlock()
	for {
		n, err := conn.WaitForNotification(ctx)
		if err != nil {
			return
		}
		value, err := strconv.ParseInt(n.Payload, 10, 64)
		if err != nil || n.Channel != w.channel() {
			w.run.violate("%s has heard %q on channel %q, which nobody has sent", l.where, n.Payload, n.Channel)
			return
		}
		l.heard = append(l.heard, value)
		w.run.stamps.show(sighting{where: "a notification to " + l.where}, value)
		w.run.stamps.worked("notifications heard")
		if rng.IntN(8) > 0 {
			continue
		}
		var shown bool
		if conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM "+table+" WHERE value = $1)", value).Scan(&shown) != nil {
			return
		}
		if !shown {
			l.unseen = append(l.unseen, value)
		}
	}
}

func (w *listeners) check(_ context.Context, r *run, _ *pgx.Conn) error {
	for _, l := range w.sessions {
		l.check(r, w.sent)
	}
	r.count("sessions of listeners", len(w.sessions))
	return nil
}

// check wants each notification once. If the session has heard one, then it has read, or heard before, all that
// was acknowledged to the same sender earlier. A commit that has not waited for a majority may be notified before
// any other region shows it.
func (l *listening) check(r *run, sent []*stamp) {
	place, read := map[int64]int{}, map[int64]bool{}
	for i, value := range l.heard {
		if _, twice := place[value]; twice {
			r.violate("%s has heard of stamp %d twice", l.where, value)
		}
		place[value] = i
	}
	for _, value := range l.read {
		read[value] = true
	}
	following := map[*pgx.Conn]int64{} // the next notification of each sender that was heard
	for _, s := range slices.Backward(sent) {
		at, heard := place[s.value]
		next, followed := following[s.session]
		// A gateway acknowledges a cancelled COMMIT when it is effective, but the server has notified by then.
		waited := s.outcome == acknowledged && (!s.awaited || s.call > r.lastInterruption())
		if slices.Contains(l.unseen, s.value) {
			if waited {
				r.violate("%s has heard of stamp %d, and its next read does not show it", l.where, s.value)
			} else {
				r.count("notifications ahead of their rows", 1)
			}
		}
		switch {
		case !followed || s.outcome != acknowledged:
		case heard && at > place[next]:
			r.violate("%s has heard of stamp %d before %d, which its sender had sent first", l.where, next, s.value)
		case waited && !heard && !read[s.value]:
			r.violate("%s has neither read nor heard of stamp %d, and has heard of %d of the same sender", l.where, s.value, next)
		}
		if heard {
			following[s.session] = s.value
		}
	}
}

func TestListenersNotice(t *testing.T) {
	one, another := new(pgx.Conn), new(pgx.Conn)
	sent := []*stamp{
		{value: 1, session: one, outcome: acknowledged}, {value: 2, session: another, outcome: acknowledged},
		{value: 3, session: one, outcome: aborted}, {value: 4, session: one, outcome: acknowledged}, {value: 5, session: one, outcome: acknowledged},
		{value: 6, session: another, outcome: unknown},
	}
	for _, c := range []struct {
		read, heard, unseen []int64
		want                string
	}{
		{nil, []int64{1, 4, 2, 5}, nil, ""},
		{[]int64{1, 4}, []int64{4, 5}, nil, ""},
		{nil, []int64{1}, nil, ""},
		{nil, []int64{4, 5}, nil, "neither read nor heard of stamp 1"},
		{nil, []int64{1, 5}, nil, "neither read nor heard of stamp 4"},
		{nil, []int64{1, 5, 4}, nil, "stamp 5 before 4"},
		{nil, []int64{1, 1}, nil, "twice"},
		{nil, []int64{2, 6}, []int64{6}, ""},
		{nil, []int64{2, 6}, []int64{2}, "stamp 2, and its next read does not show it"},
	} {
		r := newRun(t, nil)
		(&listening{read: c.read, heard: c.heard, unseen: c.unseen}).check(r, sent)
		if found := strings.Join(r.violations, "\n"); c.want == "" && found != "" || !strings.Contains(found, c.want) {
			t.Errorf("read %v, heard %v: found %q, want %q", c.read, c.heard, found, c.want)
		}
	}
}
