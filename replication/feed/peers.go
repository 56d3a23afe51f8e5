package feed

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
)

// metaGroup is the Raft group of all servers of a JetStream cluster.
const metaGroup = "_meta_"

// peerID returns the id under which JetStream knows the server with this name. A server knows
// only the id of one that it has not met since its own start, and NATS does not export the
// mapping; peers checks it against this server's id.
func peerID(name string) string {
	const digits = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
	sum := sha256.Sum256([]byte(name))
	id := sum[:8]
	for i, b := range id {
		id[i] = digits[int(b)%len(digits)]
	}
	return string(id)
}

// peers returns the ids of all servers that have a vote in JetStream, this one included.
func (s *Server) peers() ([]string, error) {
	own := peerID(s.server.Name())
	if !s.clustered {
		return []string{own}, nil
	}
	if status := s.server.Raftz(&server.RaftzOptions{GroupFilter: metaGroup}); status != nil {
		for _, groups := range *status {
			group, ok := groups[metaGroup]
			if !ok {
				continue
			}
			if group.ID != own {
				return nil, fmt.Errorf("JetStream knows this server as %s, not as %s", group.ID, own)
			}
			ids := []string{own}
			for id := range group.Peers {
				if id != own {
					ids = append(ids, id)
				}
			}
			slices.Sort(ids)
			return ids, nil
		}
	}
	return nil, errors.New("JetStream is not running")
}

// Votes reports whether the server with a name has a vote in JetStream.
func (s *Server) Votes(name string) bool {
	ids, _ := s.peers() // none while JetStream does not run
	return slices.Contains(ids, peerID(name))
}

// Survives returns how many of the named servers may be lost before JetStream has no
// majority. Other servers that still have a vote count as lost already.
func (s *Server) Survives(names []string) (int, error) {
	ids, err := s.peers()
	if err != nil {
		return 0, err
	}
	voting := 0
	for _, name := range names {
		if slices.Contains(ids, peerID(name)) {
			voting++
		}
	}
	return max(0, voting-(len(ids)/2+1)), nil
}

// RemoveDeparted removes one server from the cluster that is neither named in keep nor
// connected, and returns its id; empty if there is none. JetStream then moves its replicas to
// other servers. Without this, a server that has left would count as a failed one for ever.
// Those named in leaving go although they are connected, while their votes can still decide that.
func (s *Server) RemoveDeparted(ctx context.Context, keep []string, leaving ...string) (string, error) {
	ids, err := s.peers()
	if err != nil {
		return "", err
	}
	routes, err := s.server.Routez(nil)
	if err != nil {
		return "", fmt.Errorf("list routes: %w", err)
	}
	stay := map[string]bool{peerID(s.server.Name()): true}
	for _, name := range keep {
		stay[peerID(name)] = true
	}
	for _, route := range routes.Routes {
		if !slices.Contains(leaving, route.RemoteName) {
			stay[peerID(route.RemoteName)] = true
		}
	}
	i := slices.IndexFunc(ids, func(id string) bool { return !stay[id] })
	if i < 0 {
		return "", nil
	}
	if err := s.removePeer(ctx, ids[i]); err != nil {
		return "", fmt.Errorf("remove NATS server %s: %w", ids[i], err)
	}
	return ids[i], nil
}

func (s *Server) removePeer(ctx context.Context, id string) error {
	nc, err := s.connect(nats.Token(s.systemToken))
	if err != nil {
		return err
	}
	defer nc.Close()
	return request(ctx, nc, server.JSApiRemoveServer, server.JSApiMetaServerRemoveRequest{Peer: id}, &server.JSApiMetaServerRemoveResponse{})
}
