package neighbours

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"syscall"

	"quorate/sidecar/host/config"
)

// The ports that are suggested for a further instance: blocks of blockSize from firstBlock on.
const (
	firstBlock = 7480
	blockSize  = 10
)

// ListenAfter returns the section listen of an instance, by key and without peer. Its ports follow that of peer as the
// default ones follow 7460. It is empty if peer has no port.
func ListenAfter(peer string) map[string]string {
	peerHost, port := split(peer)
	if port == 0 {
		return nil
	}
	at := func(host string, offset int) string { return net.JoinHostPort(host, strconv.Itoa(port+offset)) }
	return map[string]string{
		"admin": at("127.0.0.1", 1), "nats": at("127.0.0.1", 2), "nats_cluster": at(peerHost, 3),
		"postgres": at("127.0.0.1", 4), "postgres_read": at("127.0.0.1", 5),
	}
}

// listener is one setting of the section listen.
type listener struct{ key, address string }

// listeners includes those of the change feed while that is off, so that it can be turned on.
func listeners(l config.Listen) []listener {
	return slices.DeleteFunc([]listener{
		{"peer", l.Peer}, {"admin", l.Admin}, {"nats", l.NATS}, {"nats_cluster", l.NATSCluster},
		{"postgres", l.Postgres}, {"postgres_read", l.PostgresRead}, {"probes", l.Probes},
	}, func(l listener) bool { return l.address == "" })
}

// split returns port 0 for an address that has none.
func split(address string) (host string, port int) {
	host, text, _ := net.SplitHostPort(address)
	port, _ = strconv.Atoi(text)
	return host, port
}

// overlap reports whether two sidecars may be unable to listen at these addresses at the same time.
func overlap(a, b string) bool {
	hostA, portA := split(a)
	hostB, portB := split(b)
	ipA, errA := netip.ParseAddr(hostA)
	ipB, errB := netip.ParseAddr(hostB)
	apart := errA == nil && errB == nil && ipA != ipB && !ipA.IsUnspecified() && !ipB.IsUnspecified()
	return portA != 0 && portA == portB && !apart
}

func sharedPort(cfg config.Config, n Neighbour, all []Neighbour) error {
	for _, own := range listeners(cfg.Listen) {
		for _, theirs := range listeners(n.Config.Listen) {
			if overlap(own.address, theirs.address) {
				return fmt.Errorf("listen.%s %s has the port of listen.%s of %s: give this cluster's regions another peer port, such as %d, "+
					"or name another address in --listen or in the file", own.key, own.address, theirs.key, n.Site, freeBlock(all))
			}
		}
	}
	return nil
}

// freeBlock returns the first port of a block in which no neighbour has one.
func freeBlock(all []Neighbour) int {
	taken := map[int]bool{}
	for _, n := range all {
		for _, l := range listeners(n.Config.Listen) {
			_, port := split(l.address)
			taken[port-port%blockSize] = true
		}
	}
	first := firstBlock
	for taken[first] {
		first += blockSize
	}
	return first
}

// RequireUnused returns an error if some program listens at an address of a sidecar that has not started yet.
func RequireUnused(l config.Listen) error {
	for _, own := range listeners(l) {
		socket, err := net.Listen("tcp", own.address)
		if errors.Is(err, syscall.EADDRINUSE) {
			return fmt.Errorf("another program listens at %s: give this cluster's regions another peer port, or name another address with --listen %s=HOST:PORT", own.address, own.key)
		}
		if err == nil {
			socket.Close()
		}
	}
	return nil
}
