package feed

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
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
// Those named in leaving go although they are connected, while their votes can still decide that,
// but not before a server that stays has their messages.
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
	connected := map[string]string{} // names by id
	for _, route := range routes.Routes {
		id := peerID(route.RemoteName)
		connected[id] = route.RemoteName
		if !slices.Contains(leaving, route.RemoteName) {
			stay[id] = true
		}
	}
	var obstacle error
	for _, id := range ids {
		if stay[id] {
			continue
		}
		if name, ok := connected[id]; ok {
			if obstacle = s.checkHandedOver(ctx, name, stay); obstacle != nil {
				continue
			}
		}
		if err := s.removePeer(ctx, id); err != nil {
			return "", fmt.Errorf("remove NATS server %s: %w", id, err)
		}
		return id, nil
	}
	return "", obstacle
}

// checkHandedOver returns an error while a server has more of a stream than each replica on the servers that stay,
// which are given by their ids. A stream without such a replica gets none by waiting.
func (s *Server) checkHandedOver(ctx context.Context, name string, stay map[string]bool) error {
	// The route to a lost region stays open for a while. A server that does not answer can hand nothing over.
	holdings, _ := s.holdingsOf(ctx, name)
	for _, stream := range slices.Sorted(maps.Keys(holdings)) {
		h := holdings[stream]
		heirs := slices.DeleteFunc(slices.Clone(h.partners), func(partner string) bool { return !stay[peerID(partner)] })
		if len(heirs) > 0 && !s.heldBy(ctx, 1, heirs, stream, h) {
			return fmt.Errorf("NATS server %s keeps its vote until a server that stays has all of stream %s", name, stream)
		}
	}
	return nil
}

func (s *Server) removePeer(ctx context.Context, id string) error {
	nc, err := s.connect(nats.Token(s.systemToken))
	if err != nil {
		return err
	}
	defer nc.Close()
	return request(ctx, nc, server.JSApiRemoveServer, server.JSApiMetaServerRemoveRequest{Peer: id}, &server.JSApiMetaServerRemoveResponse{})
}
