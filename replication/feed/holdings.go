package feed

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/nats-io/nats-server/v2/server"
)

// The leader of a stream calls a replica current when that has the stream's Raft log. But the messages behind a
// snapshot travel outside the log, so a current replica may be empty. Before a copy of a stream is given up, the
// servers that remain are therefore asked what they hold.

// holdingsSubject is where the servers describe their own stores, in the system account.
const holdingsSubject = "$SYS.REQ.SERVER.PING.JSZ"

// holding is one server's copy of a stream.
type holding struct {
	last      uint64   // the sequence number of its last message
	consumers []string // the durable ones that belong on every replica
	partners  []string // the other servers that should have a copy
}

// covers reports whether h has all that another copy has.
func (h holding) covers(other holding) bool {
	lacks := func(consumer string) bool { return !slices.Contains(h.consumers, consumer) }
	return h.last >= other.last && !slices.ContainsFunc(other.consumers, lacks)
}

// holdingsResponse is the answer at holdingsSubject.
type holdingsResponse server.ServerAPIJszResponse

// ToError makes it a response for request.
func (r *holdingsResponse) ToError() error {
	if r.Error != nil {
		return r.Error
	}
	if r.Data == nil {
		return errors.New("the answer is empty")
	}
	return nil
}

// holdingsOf asks a server of the cluster for its copies, and returns them by the names of their streams.
func (s *Server) holdingsOf(ctx context.Context, name string) (map[string]holding, error) {
	question := server.JszEventOptions{
		Account: server.DEFAULT_GLOBAL_ACCOUNT, Streams: true, Consumer: true, Config: true,
		Name: name, ExactMatch: true,
	}
	var response holdingsResponse
	if err := s.askSystem(ctx, holdingsSubject, question, &response); err != nil {
		return nil, fmt.Errorf("ask server %s for its streams: %w", name, err)
	}
	holdings := map[string]holding{}
	for _, account := range response.Data.AccountDetails {
		for _, stream := range account.Streams {
			holdings[stream.Name] = newHolding(name, stream)
		}
	}
	return holdings, nil
}

func newHolding(holder string, stream server.StreamDetail) holding {
	h := holding{last: stream.State.LastSeq}
	for _, c := range stream.Consumer {
		if c.Config != nil && c.Config.Durable != "" && c.Config.Replicas == 0 {
			h.consumers = append(h.consumers, c.Name)
		}
	}
	if stream.Cluster == nil {
		return h
	}
	names := []string{stream.Cluster.Leader}
	for _, peer := range stream.Cluster.Replicas {
		names = append(names, peer.Name)
	}
	for _, name := range names {
		if name != "" && name != holder && !slices.Contains(h.partners, name) {
			h.partners = append(h.partners, name)
		}
	}
	return h
}

// heldBy reports whether at least a number of the named servers say that they have all that a copy of a stream has.
// A server that does not answer has nothing.
func (s *Server) heldBy(ctx context.Context, needed int, names []string, stream string, want holding) bool {
	for _, name := range names {
		if needed <= 0 {
			break
		}
		holdings, err := s.holdingsOf(ctx, name)
		if h, has := holdings[stream]; err == nil && has && h.covers(want) {
			needed--
		}
	}
	return needed <= 0
}
