package localserver

import (
	"context"
	"math"
	"sync"
	"time"

	"quorate/sidecar/gateway/routing"
	"quorate/tick"
)

// transfer is the leader's side of moving the sessions of a shard.
type transfer struct {
	local     *Server
	clients   *leaderClients
	shard     string
	notice    routing.Notice // without a step
	concerned func(routing.Place) bool
	wasLate   map[uint32]bool // server processes whose clients did not answer an earlier hold; see Drain
}

func (h *Server) newTransfer(shard, to string) *transfer {
	if shard == routing.MainShard {
		return &transfer{local: h, clients: &h.clients, shard: shard, notice: routing.Notice{To: to}, concerned: h.leaders.InMain}
	}
	return h.transferOf(shard, h.leaders.Joined().Schemas(shard), to)
}

// transferOf returns a transfer of the sessions that name a shard beside main, or belong to one of some schemas.
func (h *Server) transferOf(shard string, schemas []string, to string) *transfer {
	return &transfer{
		local: h, clients: &h.clients, shard: shard, notice: routing.Notice{To: to, Shard: shard, Schemas: schemas},
		concerned: func(p routing.Place) bool { return p == (routing.Place{}) || p.Within(shard, schemas) },
	}
}

// Hold prepares the clients of all gateways for a region that takes over a shard's writes:
// it returns when they are between two transactions, or soon. That region may be this one,
// if the writes only pause. since is when the first of them had to wait, zero if there are
// none. Call release with whether this region takes the writes afterwards.
func (h *Server) Hold(ctx context.Context, shard, to string) (since time.Time, release func(stays bool)) {
	t := h.newTransfer(shard, to)
	return t.begin(ctx), t.release
}

// HoldSchemas is Hold for the clients whose schema is about to join a shard.
func (h *Server) HoldSchemas(ctx context.Context, shard string, schemas []string, to string) (release func(stays bool)) {
	t := h.transferOf(routing.JoiningShard(shard), schemas, to)
	t.begin(ctx)
	return t.release
}

func (t *transfer) begin(ctx context.Context) (since time.Time) {
	t.prepare(ctx)
	since = t.hold(ctx, nil)
	if t.notice.To != t.local.region {
		t.clients.freeze(t.shard)
	}
	return since
}

// Overdue lists the server processes of the clients for which Hold has not waited.
func (h *Server) Overdue(shard string) []uint32 {
	return h.newTransfer(shard, "").processes(func(c *leaderClient) bool { return c.pending.Load() })
}

// processes lists the server processes of some clients that are known to belong to the shard.
func (t *transfer) processes(of func(*leaderClient) bool) (processes []uint32) {
	for _, c := range t.clients.where(t.concerned) {
		if (t.shard == routing.MainShard || c.place != routing.Place{}) && of(c) {
			processes = append(processes, c.process)
		}
	}
	return processes
}

func (t *transfer) step(s routing.Step) routing.Notice {
	n := t.notice
	n.Step = s
	return n
}

// share bounds a step to a part of the time that is left, so that the transfer itself has the rest.
func share(ctx context.Context, most, parts time.Duration) (context.Context, context.CancelFunc) {
	if end, ok := ctx.Deadline(); ok {
		most = min(most, time.Until(end)/parts)
	}
	return context.WithTimeout(ctx, most)
}

// prepare has sessions opened in the next region, while the clients continue.
func (t *transfer) prepare(ctx context.Context) {
	ctx, cancel := share(ctx, prepareAllWithin, 2)
	defer cancel()
	begun := time.Now()
	if ready, of := t.clients.ask(ctx, t.step(routing.StepPrepare), preparingMax, unpreparedMax, t.concerned); of > 0 {
		t.local.log.Info("sessions opened with the next leader", "shard", t.shard, "peer_region", t.notice.To, "sessions", of, "ready", ready, "took", time.Since(begun))
	}
}

// hold has the clients wait between two transactions. It returns since when; zero if there are none.
// It stops waiting for them when enough, which may be nil, says so.
func (t *transfer) hold(ctx context.Context, enough func() bool) time.Time {
	ctx, cancel := share(ctx, holdAllWithin, 4)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	if enough != nil {
		watching.Go(func() {
			defer cancel()
			for tick.Sleep(ctx, drainEvery/2) == nil && !enough() {
			}
		})
	}
	since := time.Now()
	t.clients.setMoving(t.shard, &moving{notice: t.step(routing.StepHold), concerned: t.concerned})
	waiting, of := t.clients.ask(ctx, t.step(routing.StepHold), math.MaxInt32, SilentMax, t.concerned)
	if of == 0 {
		return time.Time{}
	}
	t.local.log.Info("clients wait for the next leader", "shard", t.shard, "peer_region", t.notice.To, "sessions", of, "waiting", waiting, "held", time.Since(since))
	return since
}

// release ends the transfer. If this region stays the leader, the clients continue here.
func (t *transfer) release(stays bool) {
	t.clients.setPaused(t.shard, nil)
	t.clients.setMoving(t.shard, nil)
	if !stays {
		return
	}
	for _, c := range t.clients.where(t.concerned) {
		c.notify(t.step(routing.StepStay), func() {})
	}
}
