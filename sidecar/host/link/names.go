package link

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

const (
	// lookUpWithin lets the resolver get past several silent name servers, each of which takes 5 s by default.
	lookUpWithin = time.Minute
	// freshWait is how long an attempt waits for a new answer if it has an old one.
	freshWait = 100 * time.Millisecond
)

// names remembers the addresses of host names.
type names struct {
	lookUp func(ctx context.Context, host string) ([]netip.Addr, error) // nil: the system's resolver

	mu    sync.Mutex
	hosts map[string]*host
}

type host struct {
	addresses []netip.Addr  // of the last answer that had any
	failure   error         // of the last look-up
	looking   chan struct{} // closed at the end of the look-up; nil: none runs
}

// resolve returns the addresses of a host. It begins a look-up unless one runs.
func (n *names) resolve(ctx context.Context, name string) ([]netip.Addr, error) {
	if address, err := netip.ParseAddr(name); err == nil {
		return []netip.Addr{address}, nil
	}
	h, answered, known := n.ask(name)
	var patience <-chan time.Time
	if known {
		patience = time.After(freshWait)
	}
	select {
	case <-answered:
	case <-patience:
	case <-ctx.Done():
		return nil, fmt.Errorf("look up %s: no name server has answered yet", name)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(h.addresses) == 0 {
		return nil, h.failure
	}
	return slices.Clone(h.addresses), nil
}

func (n *names) ask(name string) (h *host, answered <-chan struct{}, known bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if h = n.hosts[name]; h == nil {
		if h = new(host); n.hosts == nil {
			n.hosts = map[string]*host{}
		}
		n.hosts[name] = h
	}
	if h.looking == nil {
		h.looking = make(chan struct{})
		go n.refresh(name, h) // nobody waits for it, because Go cancels a look-up with its last caller
	}
	return h, h.looking, len(h.addresses) > 0
}

func (n *names) refresh(name string, h *host) {
	ctx, cancel := context.WithTimeout(context.Background(), lookUpWithin)
	defer cancel()
	var addresses []netip.Addr
	var err error
	if n.lookUp != nil {
		addresses, err = n.lookUp(ctx, name)
	} else {
		addresses, err = net.DefaultResolver.LookupNetIP(ctx, "ip", name)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if h.failure = err; err == nil {
		h.addresses = addresses
	}
	close(h.looking)
	h.looking = nil
}
