package sim

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
)

// store is a database of registers, built from the effective entries of a log. It keeps
// every version, so that the state of any host can be looked up at the slot that it has
// applied.
type store struct {
	versions  [storeKeys][]version
	effective map[operationID]paxosgroup.Slot
	err       error
}

const storeKeys = 3

type version struct {
	slot  paxosgroup.Slot
	value int
}

// operationID names a write. A client repeats a write only after a refusal, so at most one of its proposals may be effective.
type operationID struct{ client, sequence uint64 }

func newStore() *store { return &store{effective: map[operationID]paxosgroup.Slot{}} }

func encodeWrite(id operationID, key, value, size int) []byte {
	return fmt.Appendf(nil, "w %d %d %d %d %0*d", id.client, id.sequence, key, value, size, 0)
}

// apply takes in an effective entry.
func (s *store) apply(d paxosgroup.Delivered) {
	var id operationID
	var key, value int
	if n, _ := fmt.Sscanf(string(d.Entry.Payload), "w %d %d %d %d", &id.client, &id.sequence, &key, &value); n != 4 {
		return
	}
	if before, twice := s.effective[id]; twice {
		s.err = fmt.Errorf("write %d of client %d is effective in slots %d and %d", id.sequence, id.client, before, d.Slot)
	}
	s.effective[id] = d.Slot
	s.versions[key] = append(s.versions[key], version{d.Slot, value})
}

// at returns a register as of a slot.
func (s *store) at(key int, slot paxosgroup.Slot) int {
	vs := s.versions[key]
	for _, v := range slices.Backward(vs) {
		if v.slot <= slot {
			return v.value
		}
	}
	return 0
}

// client performs one operation after the other, and records the answers.
type client struct {
	w     *world
	check *groupCheck
	id    int
	next  uint64 // sequence

	now     *operation
	host    *host // that it waits at
	life    int
	slot    paxosgroup.Slot // a read's, with hasSlot: to be applied before it is answered
	hasSlot bool
	tries   int
	stopped bool
	history []*operation
	open    []*runner.Proposal // of the last write, wherever they are
}

type operation struct {
	client     int
	id         operationID // a write's
	key, value int
	read       bool
	how        string
	call, done time.Duration // done: 0 if it is not known
}

const clientThinks = 80 * time.Millisecond

func (w *world) addClient(c *groupCheck) *client {
	cl := &client{w: w, check: c, id: len(w.clients) + 1}
	w.clients = append(w.clients, cl)
	cl.think()
	return cl
}

func (cl *client) think() {
	cl.w.after(cl.w.random(2*clientThinks), func() {
		if cl.stopped || cl.now != nil {
			return
		}
		o := &operation{client: cl.id, key: cl.w.rng.IntN(storeKeys), call: cl.w.now}
		cl.now, cl.tries = o, 0
		cl.history = append(cl.history, o)
		if o.read = cl.w.rng.IntN(2) == 0; !o.read {
			for _, p := range cl.open {
				p.Abandon()
			}
			cl.open = cl.open[:0]
			cl.next++
			o.id, o.value = operationID{uint64(cl.id), cl.next}, cl.id*1_000_000+int(cl.next)
		}
		cl.attempt(o)
	})
}

// ask has an idle client of the group read at a host at once.
func (c *groupCheck) ask(h *host) {
	for _, cl := range c.w.clients {
		if cl.check == c && cl.now == nil && !cl.stopped {
			o := &operation{client: cl.id, key: c.w.rng.IntN(storeKeys), call: c.w.now, read: true}
			cl.now, cl.tries = o, 0
			cl.history = append(cl.history, o)
			cl.attemptAt(o, h)
			return
		}
	}
}

// believer returns a host that believes it leads, even if others do too.
func (c *groupCheck) believer() *host {
	var some []*host
	for _, h := range c.w.hosts {
		if h.up() && h.group(c.id).Brief().Role == paxosgroup.Leader {
			some = append(some, h)
		}
	}
	if len(some) == 0 {
		return nil
	}
	return some[c.w.rng.IntN(len(some))]
}

// attempt tries the operation at some host.
func (cl *client) attempt(o *operation) {
	w := cl.w
	if cl.now != o {
		return
	}
	if cl.tries++; cl.tries > 30 || w.now > o.call+4*clientPatience {
		cl.giveUp(o)
		return
	}
	h := cl.check.believer()
	if h == nil || w.rng.IntN(4) == 0 {
		h = w.hosts[w.rng.IntN(len(w.hosts))]
	}
	cl.attemptAt(o, h)
}

func (cl *client) attemptAt(o *operation, h *host) {
	w := cl.w
	if !h.up() {
		cl.again(o)
		return
	}
	cl.host, cl.life, cl.hasSlot = h, h.life, false
	if o.read {
		h.turn(func(now paxosgroup.Instant) { cl.read(o, h, now) })
	} else {
		h.turn(func(paxosgroup.Instant) { cl.write(o, h) })
	}
	// A client that gets no answer for a long time reads at another host. Its write stays in doubt.
	tries := cl.tries
	w.after(clientPatience, func() {
		switch {
		case cl.now != o || cl.tries != tries || cl.host == nil:
		case o.read:
			cl.attempt(o)
		default:
			cl.giveUp(o)
		}
	})
}

func (cl *client) again(o *operation) {
	cl.host = nil
	cl.w.after(50*time.Millisecond, func() { cl.attempt(o) })
}

func (cl *client) giveUp(o *operation) {
	cl.now, cl.host = nil, nil
	cl.think()
}

func (cl *client) write(o *operation, h *host) {
	p := &runner.Proposal{Payload: encodeWrite(o.id, o.key, o.value, cl.w.rng.IntN(100))}
	tries := cl.tries
	p.Wait = cl.w.rng.IntN(2) == 0
	p.Answered = func(p *runner.Proposal) {
		switch {
		case p.Err == nil && p.Wait:
			cl.told(o)
		case p.Err == nil:
		case cl.now != o || cl.tries != tries:
		case errors.Is(p.Err, runner.ErrUnknownOutcome):
			cl.giveUp(o)
		default:
			cl.again(o)
		}
	}
	cl.check.proposed[string(p.Payload)] = true
	cl.open = append(cl.open, p)
	h.group(cl.check.id).Propose(p)
}

// told is called when the host reports a write as effective, even if the client has given
// that write up.
func (cl *client) told(o *operation) {
	cl.check.acknowledged = append(cl.check.acknowledged, o.id)
	if cl.now != o {
		return
	}
	o.done = cl.w.now
	cl.now, cl.host = nil, nil
	cl.think()
}

// applied informs the clients of a group that wait at a host about its applied slot.
func (w *world) applied(h *host, c *groupCheck) {
	if c.kv.err != nil {
		c.fail("%w", c.kv.err)
	}
	for _, cl := range w.clients {
		if cl.check == c && cl.host == h && cl.life == h.life && cl.now != nil {
			cl.look()
		}
	}
}

// look completes the operation if its host has applied the entries that it needs.
func (cl *client) look() {
	o, delivered := cl.now, cl.host.view(cl.check.id).delivered
	if o.read {
		if !cl.hasSlot || delivered < cl.slot {
			return
		}
		o.value = cl.check.kv.at(o.key, delivered)
	} else if slot, ok := cl.check.kv.effective[o.id]; !ok || slot > delivered {
		return
	}
	o.done = cl.w.now
	cl.w.note(4, uint64(cl.id), uint64(o.value))
	cl.now, cl.host = nil, nil
	cl.think()
}

type registerInput struct {
	write bool
	value int
}

var registerModel = porcupine.Model{
	Init: func() any { return 0 },
	Step: func(state, input, output any) (bool, any) {
		if in := input.(registerInput); in.write {
			return true, in.value
		}
		return output.(int) == state.(int), state
	},
	Equal: func(a, b any) bool { return a == b },
}

// linearizable checks the recorded answers of a group's clients, register by register.
func (c *groupCheck) linearizable() error {
	var ops [storeKeys][]porcupine.Operation
	for _, cl := range c.w.clients {
		if cl.check != c {
			continue
		}
		for _, o := range cl.history {
			done := int64(o.done)
			if o.done == 0 {
				if _, ok := c.kv.effective[o.id]; o.read || !ok {
					continue // no client has seen it, and none will
				}
				done = int64(c.w.now) + 1
			}
			op := porcupine.Operation{ClientId: o.client, Call: int64(o.call), Return: done}
			if o.read {
				op.Input, op.Output = registerInput{}, o.value
			} else {
				op.Input = registerInput{write: true, value: o.value}
			}
			ops[o.key] = append(ops[o.key], op)
		}
	}
	for _, id := range c.acknowledged {
		if _, ok := c.kv.effective[id]; !ok {
			return fmt.Errorf("group %d: write %d of client %d was acknowledged, and is not effective", c.id, id.sequence, id.client)
		}
	}
	for _, payload := range c.confirmed {
		if !c.effective[payload] {
			return fmt.Errorf("group %d: %.20q was confirmed, and is not effective", c.id, payload)
		}
	}
	for key, history := range ops {
		if concurrent(history) {
			c.w.histories++
		}
		switch porcupine.CheckOperationsTimeout(registerModel, history, time.Minute) {
		case porcupine.Unknown:
			return fmt.Errorf("group %d: whether what clients saw of register %d is linearizable was not found out: %d operations", c.id, key, len(history))
		case porcupine.Illegal:
			return fmt.Errorf("group %d: what clients saw of register %d is not linearizable: %d operations%s", c.id, key, len(history), c.showHistory(key))
		}
	}
	return nil
}

// concurrent reports whether a history has a read that overlaps with a write.
func concurrent(history []porcupine.Operation) bool {
	for _, r := range history {
		if r.Input.(registerInput).write {
			continue
		}
		for _, o := range history {
			if o.Input.(registerInput).write && o.Call < r.Return && r.Call < o.Return {
				return true
			}
		}
	}
	return false
}

func (c *groupCheck) showHistory(key int) string {
	out := ""
	for _, cl := range c.w.clients {
		for _, o := range cl.history {
			if cl.check == c && o.key == key {
				out += fmt.Sprintf("\n  client %d  %8d to %8d us  read %v (%s)  value %d", o.client, o.call.Microseconds(), o.done.Microseconds(), o.read, o.how, o.value)
			}
		}
	}
	return out
}

// offered records the entries that a leader writes to its log as its own, in that
// order.
func (c *groupCheck) offered(e paxosgroup.Entry) {
	if !c.proposed[string(e.Payload)] {
		c.fail("term %v: entry %d, %.20q, was proposed by no client", e.Term, e.Number, e.Payload)
	}
	if have := c.order.offers[e.Term]; e.Number >= 1 && int(e.Number) <= len(have) && bytes.Equal(have[e.Number-1], e.Payload) {
		return // once more, behind an image
	}
	if err := c.order.offer(e.Term, e.Number, e.Payload); err != nil {
		c.fail("%w", err)
	}
}
