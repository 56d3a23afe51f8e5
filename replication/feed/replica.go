package feed

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/nats-io/nats-server/v2/server"
)

// ErrRemoved says that the other servers have taken a server's vote. It must not be started again
// for that: it would ask for the vote back.
var ErrRemoved = errors.New("it was removed from the NATS cluster")

// Fault returns why JetStream has given up on this server, or nil. It does so at its first failed
// write, and tries no other before a restart.
func (s *Server) Fault() error {
	if !s.server.JetStreamEnabled() {
		if s.clustered && !WasClustered(s.cfg.StoreDir) {
			return ErrRemoved
		}
		return errors.New("JetStream has turned itself off, as it does when its disk is full")
	}
	for _, e := range s.server.Healthz(&server.HealthzOptions{Details: true}).Errors {
		if strings.Contains(e.Error, "write error") || strings.Contains(e.Error, "apply error") {
			return errors.New(e.Error)
		}
	}
	return nil
}

// Replica compares this server's copy of a stream with that of the stream's leader.
type Replica struct {
	Stream      string
	Own, Leader uint64 // the last sequence numbers; Own was read first
	Spare       bool   // the other copies that are complete are a majority; see Server.isSpare

	loaded    bool
	raftGroup string
}

// Replicas returns the copies that this server should have, of the streams whose leaders answer.
// It fails if JetStream has no leader.
func (s *Server) Replicas(ctx context.Context) (replicas []Replica, _ error) {
	if !s.clustered {
		return nil, nil
	}
	account, err := s.server.JszAccount(&server.JSzOptions{Account: server.DEFAULT_GLOBAL_ACCOUNT, Streams: true})
	if err != nil {
		return nil, err
	}
	own := make(map[string]uint64, len(account.Streams))
	for _, stream := range account.Streams {
		own[stream.Name] = stream.State.LastSeq
	}
	nc, err := s.connect()
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	for offset, total := 0, 1; offset < total; offset += server.JSApiListLimit {
		var page server.JSApiStreamListResponse
		if err := request(ctx, nc, server.JSApiStreamList, server.ApiPagedRequest{Offset: offset}, &page); err != nil {
			return nil, fmt.Errorf("list the streams: %w", err)
		}
		total = page.Total
		for _, info := range page.Streams {
			if r, holds := s.replicaOf(info); holds {
				r.Own, r.loaded = own[r.Stream]
				replicas = append(replicas, r)
			}
		}
	}
	return replicas, nil
}

// replicaOf returns what the leader of a stream says, and whether it counts on this server.
func (s *Server) replicaOf(info *server.StreamInfo) (_ Replica, holds bool) {
	c, name := info.Cluster, s.cfg.ServerName
	if c == nil || c.Leader == "" {
		return Replica{}, false
	}
	r := Replica{Stream: info.Config.Name, Leader: info.State.LastSeq, raftGroup: c.RaftGroup}
	return r, c.Leader == name || slices.ContainsFunc(c.Replicas, func(p *server.PeerInfo) bool { return p.Name == name })
}

// isSpare reports whether a majority of a stream's replicas has all its messages without this server's.
// It asks each of them, so Replicas leaves it to the caller who would discard a copy.
func (s *Server) isSpare(ctx context.Context, stream string) bool {
	nc, err := s.connect()
	if err != nil {
		return false
	}
	defer nc.Close()
	info, err := streamInfo(ctx, nc, stream)
	if err != nil || info.Cluster == nil || info.Cluster.Leader == "" || info.Cluster.Leader == s.cfg.ServerName {
		return false
	}
	others := []string{info.Cluster.Leader}
	for _, peer := range info.Cluster.Replicas {
		if peer.Current && !peer.Offline && peer.Name != s.cfg.ServerName {
			others = append(others, peer.Name)
		}
	}
	majority := (1+len(info.Cluster.Replicas))/2 + 1
	return s.heldBy(ctx, majority, others, stream, holding{last: info.State.LastSeq})
}

// Discard deletes a copy from the store of a server that does not run. At its next start the server
// gets the messages from the stream's leader. Consumers that only this server holds stay, and
// JetStream sets them back to the stream's beginning.
func (r Replica) Discard(storeDir string) error {
	for _, name := range []string{r.Stream, r.raftGroup} {
		if !filepath.IsLocal(name) || name != filepath.Base(name) || name == "." || name == metaGroup {
			return fmt.Errorf("%q names no directory of a stream", name)
		}
	}
	messages := filepath.Join(streamsDir, r.Stream)
	if r.loaded { // otherwise its description may be what is damaged
		messages = filepath.Join(messages, "msgs")
	}
	// A Raft log without the messages that it has applied would leave a hole, so it goes first.
	if err := discard(storeDir, filepath.Join(raftDir, r.raftGroup)); err != nil {
		return err
	}
	return discard(storeDir, messages)
}
