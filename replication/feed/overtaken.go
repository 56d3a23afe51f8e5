package feed

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	// metadataOvertaken is where a stream keeps its debts, as JSON.
	metadataOvertaken = "quorate-overtaken"
	// debtsMax bounds them. Further consumers are not waited for, and share the name otherConsumers.
	debtsMax       = 64
	otherConsumers = "*"
)

// debts are the gap messages that a stream owes, by the consumers whose unread messages were
// deleted. All consumers get a gap message, so it waits until that one reads again: a consumer that
// was forgotten disturbs nobody.
type debts map[string]debt

type debt struct {
	From       uint64 `json:"from"`          // the slot of the first message that it has lost
	Deliveries uint64 `json:"deliveries"`    // that it had got then
	Due        bool   `json:"due,omitempty"` // it has read since, or is not waited for
	// Unless is the time of creation, in Unix nanoseconds, of a consumer that does not answer, and had read all that was
	// deleted when it last did. The debt is void unless another one has taken its name.
	Unless int64 `json:"unless,omitempty"`
}

// debtsOf returns those that a stream has recorded.
func debtsOf(stream jetstream.StreamConfig) debts {
	d := debts{}
	if text := stream.Metadata[metadataOvertaken]; text != "" && (json.Unmarshal([]byte(text), &d) != nil || d == nil) {
		return debts{otherConsumers: {From: 1, Due: true}}
	}
	return d
}

// due returns the consumers for which a gap message is due, and the first slot that one has lost.
func (d debts) due() (names []string, from uint64) {
	from = math.MaxUint64
	for _, name := range slices.Sorted(maps.Keys(d)) {
		if d[name].Due {
			names, from = append(names, name), min(from, d[name].From)
		}
	}
	return names, from
}

// setDebts takes over debts that the stream has. The caller holds r.upkeep, or is alone.
func (r *run) setDebts(d debts) {
	names, _ := d.due()
	r.debts = d
	r.gapDue.Store(len(names) > 0)
	overtaken := slices.DeleteFunc(slices.Sorted(maps.Keys(d)), func(name string) bool { return d[name].Unless != 0 })
	r.publisher.update(func(s *Status) { s.Overtaken = strings.Join(overtaken, ", ") })
}

// storeDebts records debts in the stream, where the next publisher finds them. The caller holds r.upkeep.
func (r *run) storeDebts(ctx context.Context, d debts) error {
	if maps.Equal(d, r.debts) {
		return nil
	}
	ctx, cancel := r.publisher.call(ctx)
	defer cancel()
	info, err := r.stream.Info(ctx)
	if err != nil {
		return fmt.Errorf("read the stream's state: %w", err)
	}
	config := info.Config
	config.Metadata = map[string]string{metadataClusterID: r.publisher.cfg.ClusterID}
	if len(d) > 0 {
		text, _ := json.Marshal(d) // of plain fields
		config.Metadata[metadataOvertaken] = string(text)
	}
	updated, err := r.window.js.UpdateStream(ctx, config)
	if err != nil {
		return fmt.Errorf("record the consumers that have lost messages: %w", err)
	}
	r.stream = updated
	r.setDebts(d)
	return nil
}

// consumers returns the stream's consumers, and the names of those that do not say where they are.
func (r *run) consumers(ctx context.Context) (known map[string]*server.ConsumerInfo, silent []string, _ error) {
	known = map[string]*server.ConsumerInfo{}
	subject := fmt.Sprintf(server.JSApiConsumerListT, StreamName(r.publisher.cfg.Cluster, r.publisher.cfg.Shard))
	for offset, total := 0, 1; offset < total; offset += server.JSApiListLimit {
		var page server.JSApiConsumerListResponse
		if err := request(ctx, r.conn, subject, server.ApiPagedRequest{Offset: offset}, &page); err != nil {
			return nil, nil, fmt.Errorf("list the consumers: %w", err)
		}
		total = page.Total
		for _, c := range page.Consumers {
			if c.Name == "" && c.Config != nil { // JetStream lists a consumer whose servers are all gone without its name
				c.Name = c.Config.Durable
			}
			known[c.Name] = c
		}
		for _, name := range page.Missing {
			// An ephemeral one on a server that is gone has been replaced by its client.
			if c := known[name]; c == nil || c.Config == nil || c.Config.Durable != "" {
				silent = append(silent, name)
			}
			delete(known, name)
		}
	}
	answered := maps.Clone(known)
	for _, name := range silent {
		answered[name] = r.publisher.answered[name]
	}
	r.publisher.answered = answered
	return known, silent, nil
}

// silentDebt returns what is owed to a consumer that does not answer, if the messages before a sequence number are deleted.
func (r *run) silentDebt(ctx context.Context, name string, first uint64) (debt, error) {
	d := debt{From: 1, Deliveries: math.MaxUint64}
	last := r.publisher.answered[name]
	if last == nil || last.Config == nil || last.Config.Durable == "" {
		return d, nil
	}
	slot, err := r.firstLost(ctx, last, first)
	if slot == 0 {
		d.Unless = last.Created.UnixNano()
	}
	return d, err
}

// isVoid reports whether the answer of a consumer shows that it has lost nothing while it was silent.
func (d debt) isVoid(c *server.ConsumerInfo) bool {
	return c != nil && d.Unless != 0 && d.Unless == c.Created.UnixNano()
}

// noteOvertaken records the consumers that still need a message before a sequence number. Those that
// do not answer for a while are judged by their last answer. The caller holds r.upkeep.
func (r *run) noteOvertaken(ctx context.Context, first uint64, why limit) error {
	known, silent, err := r.consumers(ctx)
	if why == byAge {
		silent = nil
		maps.DeleteFunc(known, func(_ string, c *server.ConsumerInfo) bool { return c.Config == nil || c.Config.Durable == "" })
	}
	isNews := func(name string) bool { _, owed := r.debts[name]; return !owed }
	for begun := time.Now(); err == nil && slices.ContainsFunc(silent, isNews) && time.Since(begun) < consumersWithin; {
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return ctx.Err()
		}
		known, silent, err = r.consumers(ctx)
	}
	if err != nil || len(known)+len(silent) == 0 {
		return err
	}
	gap, err := r.nextOn(ctx, r.publisher.subjects.gap(), first)
	if err != nil {
		return err
	}
	owed := debts{}
	maps.Copy(owed, r.debts)
	maps.DeleteFunc(owed, func(name string, d debt) bool { return d.isVoid(known[name]) })
	add := func(name string, d debt) {
		if d.Unless == 0 {
			r.publisher.cfg.Logger.Warn("change feed deletes messages that a consumer has not read: a gap message follows when it reads again", "consumer", name)
		}
		if len(owed) >= debtsMax {
			name, d = otherConsumers, debt{From: 1, Due: true}
		}
		owed[name] = d
	}
	for name, c := range known {
		if _, owes := owed[name]; owes || gap != nil && c.Delivered.Stream < gap.Sequence { // that one will tell it
			continue
		}
		slot, err := r.firstLost(ctx, c, first)
		if err != nil {
			return err
		}
		if slot > 0 { // an ephemeral one is in use, and may go on under another name
			add(name, debt{From: slot, Deliveries: c.Delivered.Consumer, Due: c.Config.Durable == ""})
		}
	}
	for _, name := range silent {
		if d, owes := owed[name]; owes && d.Unless == 0 {
			continue
		}
		d, err := r.silentDebt(ctx, name, first)
		if err != nil {
			return err
		}
		add(name, d)
	}
	return r.storeDebts(ctx, owed)
}

// firstLost returns the slot of the first message before a sequence number that a consumer has not
// got, or not acknowledged; 0 if there is none.
func (r *run) firstLost(ctx context.Context, c *server.ConsumerInfo, first uint64) (slot uint64, _ error) {
	next := c.Delivered.Stream + 1
	if c.NumAckPending > 0 {
		next = c.AckFloor.Stream + 1
	}
	if next >= first || c.Config == nil {
		return 0, nil
	}
	filters := c.Config.FilterSubjects
	if c.Config.FilterSubject != "" {
		filters = []string{c.Config.FilterSubject}
	} else if len(filters) == 0 {
		filters = []string{r.publisher.subjects.all()}
	}
	for _, filter := range filters {
		msg, err := r.nextOn(ctx, filter, next)
		if err != nil {
			return 0, err
		}
		if msg != nil && msg.Sequence < first {
			_, at, _ := parseMessageID(msg.Header.Get(jetstream.MsgIDHeader)) // zero if it is not the feed's
			first, slot = msg.Sequence, max(at.Slot, 1)
		}
	}
	return slot, nil
}

// reviewDebts makes those due whose consumers read again, and drops those whose consumers were
// deleted. The caller holds r.upkeep.
func (r *run) reviewDebts(ctx context.Context) error {
	if len(r.debts) == 0 {
		return nil
	}
	known, silent, err := r.consumers(ctx)
	if err != nil {
		return err
	}
	owed := maps.Clone(r.debts)
	for name, d := range owed {
		switch c := known[name]; {
		case d.Due || slices.Contains(silent, name):
		case c == nil || d.isVoid(c):
			delete(owed, name)
		case c.Delivered.Consumer != d.Deliveries || c.NumWaiting > 0 || c.PushBound:
			d.Due, d.Unless = true, 0
			owed[name] = d
		}
	}
	return r.storeDebts(ctx, owed)
}

// payDebts publishes a gap message before a slot, if one is due and the slot has no message yet.
func (r *run) payDebts(ctx context.Context, next uint64) error {
	if !r.gapDue.Load() || next <= r.at.Slot {
		return nil
	}
	r.upkeep.Lock()
	names, from := r.debts.due()
	r.upkeep.Unlock()
	if err := r.send(ctx, overtakenMessage(r.publisher.subjects, min(from, next-1), next-1, names)); err != nil {
		return err
	}
	if err := r.settle(ctx, next); err != nil {
		return err
	}
	r.publisher.update(func(s *Status) { s.Gaps++ })
	r.publisher.cfg.Logger.Error("change feed has a gap: messages were deleted before all consumers had read them; consumers must reload their copy",
		"consumers", names, "from_slot", from)
	r.upkeep.Lock()
	defer r.upkeep.Unlock()
	left := maps.Clone(r.debts)
	maps.DeleteFunc(left, func(name string, _ debt) bool { return slices.Contains(names, name) })
	return r.storeDebts(ctx, left)
}

// overtakenMessage is a gap message that names the consumers which have lost changes of its slots.
func overtakenMessage(s subjects, from, to uint64, consumers []string) message {
	m := gapMessage(s, from, to)
	names, _ := json.Marshal(consumers) // of strings
	m.body = fmt.Appendf(m.body[:len(m.body)-1], `,"consumers":%s}`, names)
	return m
}
