package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"quorate/deploy/sandbox"
)

func (c *Cluster) connectToFeed(region string) (*nats.Conn, error) {
	if !c.desc.TLS {
		return nats.Connect(c.Region(region).NATSURL)
	}
	certificates := sandbox.CertificateDir(c.Dir)
	return nats.Connect(c.Region(region).NATSURL, nats.RootCAs(filepath.Join(certificates, "ca.crt")),
		nats.ClientCert(filepath.Join(certificates, "feed.crt"), filepath.Join(certificates, "feed.key")))
}

// FeedRows returns the rows that the change feed has as inserted into a shard's table, or updated there, in
// their order. It asks the feed's server in a region, and reads no rows of other tables.
func (c *Cluster) FeedRows(ctx context.Context, region, shard, schema, table string) (rows []map[string]string, err error) {
	return c.feedRows(ctx, false, region, shard, schema, table)
}

// FeedRowsSinceRecovery is FeedRows for what follows the gap that a recovery must have put into the streams.
func (c *Cluster) FeedRowsSinceRecovery(ctx context.Context, region, shard, schema, table string) (rows []map[string]string, err error) {
	return c.feedRows(ctx, true, region, shard, schema, table)
}

func (c *Cluster) feedRows(ctx context.Context, recovered bool, region, shard, schema, table string) (rows []map[string]string, err error) {
	nc, err := c.connectToFeed(region)
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	js, err := jetstream.New(nc)
	if err != nil {
		return nil, err
	}
	read := changesOf
	if recovered {
		read = changesSinceRecovery
	}
	changes, err := read(ctx, js, shard, schema, table, "quorate.demo.*."+schema+"."+table, "quorate.demo.*.shard", "quorate.demo.*.gap")
	for _, m := range changes {
		if m.Op == "insert" || m.Op == "update" {
			rows = append(rows, m.New)
		}
	}
	return rows, err
}

// feedMessage is what the tests read in a message of the change feed.
type feedMessage struct {
	Slot    uint64
	Op      string
	Schema  string
	Table   string
	New     map[string]string
	Shard   string
	Step    string
	After   uint64
	Schemas []string
	DDL     json.RawMessage
}

// readFeed returns what a stream holds at the moment: all of it, or the messages of some subjects.
func readFeed(ctx context.Context, js jetstream.JetStream, name string, subjects ...string) ([]feedMessage, error) {
	// A request made while JetStream elects its leader is never answered.
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	stream, err := js.Stream(ctx, name)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	held, err := countMessages(ctx, stream, subjects)
	if err != nil {
		return nil, err
	}
	consumer, err := stream.OrderedConsumer(ctx, jetstream.OrderedConsumerConfig{FilterSubjects: subjects})
	if err != nil {
		return nil, err
	}
	var all []feedMessage
	messages, err := consumer.Messages()
	if err != nil {
		return nil, err
	}
	defer messages.Stop()
	for uint64(len(all)) < held {
		m, err := messages.Next(jetstream.NextContext(ctx))
		if err != nil {
			return nil, fmt.Errorf("%s: message %d of %d: %w", name, len(all)+1, held, err)
		}
		var one feedMessage
		if err := json.Unmarshal(m.Data(), &one); err != nil {
			return nil, fmt.Errorf("%s: %s: %w", name, m.Data(), err)
		}
		all = append(all, one)
	}
	return all, nil
}

func countMessages(ctx context.Context, stream jetstream.Stream, subjects []string) (n uint64, err error) {
	if len(subjects) == 0 {
		info, err := stream.Info(ctx)
		if err != nil {
			return 0, err
		}
		return info.State.Msgs, nil
	}
	for _, subject := range subjects {
		info, err := stream.Info(ctx, jetstream.WithSubjectFilter(subject))
		if err != nil {
			return 0, err
		}
		for _, count := range info.State.Subjects {
			n += count
		}
	}
	return n, nil
}

// changesOf puts the changes of a shard's table together from main's stream and its own, as
// a consumer does that needs them in order.
func changesOf(ctx context.Context, js jetstream.JetStream, shard, schema, table string, subjects ...string) ([]feedMessage, error) {
	main, err := readFeed(ctx, js, "quorate_demo_main", subjects...)
	if err != nil {
		return nil, err
	}
	var own []feedMessage
	if slices.ContainsFunc(main, func(m feedMessage) bool { return m.Shard == shard && m.Step == "apart" }) {
		if own, err = readFeed(ctx, js, "quorate_demo_"+shard, subjects...); err != nil {
			return nil, err
		}
	}
	return joinStreams(main, own, nil, shard, schema, table)
}

// changesSinceRecovery is changesOf for what follows the last gap of each stream. The shard may have been apart then.
func changesSinceRecovery(ctx context.Context, js jetstream.JetStream, shard, schema, table string, subjects ...string) ([]feedMessage, error) {
	main, err := readFeed(ctx, js, "quorate_demo_main", subjects...)
	if err != nil {
		return nil, err
	}
	if main = fromLastGap(main); len(main) == 0 || main[0].Op != "gap" {
		return nil, errors.New("main's stream has no gap")
	}
	var own, changes []feedMessage
	if shard != "main" {
		if own, err = readFeed(ctx, js, "quorate_demo_"+shard, subjects...); err != nil && !errors.Is(err, jetstream.ErrStreamNotFound) {
			return nil, err
		}
	}
	for own = fromLastGap(own); len(own) > 0 && own[0].Step == ""; own = own[1:] {
		if own[0].Schema == schema && own[0].Table == table {
			changes = append(changes, own[0])
		}
	}
	return joinStreams(main[1:], own, changes, shard, schema, table)
}

// fromLastGap returns all messages if none is a gap.
func fromLastGap(messages []feedMessage) []feedMessage {
	for i, m := range slices.Backward(messages) {
		if m.Op == "gap" {
			return messages[i:]
		}
	}
	return messages
}

// joinStreams appends the changes of main's stream and of a shard's own in their order.
func joinStreams(main, own, changes []feedMessage, shard, schema, table string) ([]feedMessage, error) {
	apart := false
	for _, m := range main {
		switch {
		case m.Op == "gap":
			return nil, errors.New("main's stream has a gap")
		case m.Schema == schema && m.Table == table:
			if apart {
				return nil, fmt.Errorf("slot %d of main has a change of %s, which has a log of its own", m.Slot, shard)
			}
			changes = append(changes, m)
		case m.Shard == shard && m.Step == "apart":
			apart = true
			from := slices.IndexFunc(own, func(o feedMessage) bool { return o.Step == "opened" && o.After == m.Slot })
			if from < 0 {
				return nil, fmt.Errorf("the stream of %s does not go on from slot %d of main", shard, m.Slot)
			}
			for own = own[from+1:]; len(own) > 0 && own[0].Step != "closed"; own = own[1:] {
				if own[0].Schema == schema && own[0].Table == table {
					changes = append(changes, own[0])
				}
			}
		case m.Shard == shard && m.Step == "folded":
			if apart = false; len(own) == 0 || own[0].Slot != m.After {
				return nil, fmt.Errorf("main goes on from slot %d of %s, where its stream does not end", m.After, shard)
			}
		}
	}
	return changes, nil
}
