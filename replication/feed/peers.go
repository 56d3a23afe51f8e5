package feed

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"github.com/nats-io/nats-server/v2/server"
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
