package sandbox

import (
	"errors"
	"slices"
	"sync"

	"quorate/deploy/sandbox/relay"
)

// network is all that lies between the regions. Safe for concurrent use.
type network struct {
	description *Description
	relays      []placedRelay

	mu    sync.Mutex
	wires map[[2]string]*relay.Wire // by the pair of regions, the earlier first
	// islands are the partitions in force: a pair is cut if one of them holds
	// one of the pair and not the other. Regions of one island, cut off in one
	// call, reach each other.
	islands [][]string
	silent  map[[2]string]bool // the first is not heard by the second
}

// placedRelay is a relay and the regions it leads from and to.
type placedRelay struct {
	*relay.Relay
	from, to string
}

// newNetwork opens every relay of the description.
func newNetwork(d *Description) (*network, error) {
	n := &network{description: d, wires: map[[2]string]*relay.Wire{}, silent: map[[2]string]bool{}}
	for a, from := range d.Regions {
		for b, to := range d.Regions[a+1:] {
			n.wires[[2]string{from.Name, to.Name}] = relay.NewWire(RoundTrip(d.WAN, a, a+1+b) / 2)
		}
	}
	for _, p := range purposes {
		for _, from := range d.Regions {
			for _, to := range d.Regions {
				if from == to {
					continue
				}
				r, err := relay.Listen(address(d.Relays[p.name][from.Name+">"+to.Name]), to.Address(p.name), n.wire(from.Name, to.Name))
				if err != nil {
					n.close()
					return nil, err
				}
				n.relays = append(n.relays, placedRelay{r, from.Name, to.Name})
			}
		}
	}
	return n, nil
}

func (n *network) close() {
	var closing sync.WaitGroup
	for _, r := range n.relays {
		closing.Go(r.Close)
	}
	closing.Wait()
}

func (n *network) wire(a, b string) *relay.Wire {
	if w, ok := n.wires[[2]string{a, b}]; ok {
		return w
	}
	return n.wires[[2]string{b, a}]
}

// partition cuts the regions off from all others, and returns when nothing
// passes between them any more.
func (n *network) partition(regions []string) error {
	if err := n.known(regions); err != nil {
		return err
	}
	if len(regions) == 0 {
		return errors.New("name the regions to cut off")
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.islands = append(n.islands, slices.Compact(slices.Sorted(slices.Values(regions))))
	n.enforce()
	return nil
}

// heal takes the regions out of every partition, also of one direction; all of
// them if none is named.
func (n *network) heal(regions []string) error {
	if err := n.known(regions); err != nil {
		return err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	var left [][]string
	if len(regions) > 0 {
		for _, island := range n.islands {
			if island = n.without(island, regions); len(island) > 0 {
				left = append(left, island)
			}
		}
	}
	n.islands = left
	for pair := range n.silent {
		if len(regions) == 0 || slices.Contains(regions, pair[0]) || slices.Contains(regions, pair[1]) {
			delete(n.silent, pair)
		}
	}
	n.enforce()
	return nil
}

// without returns the regions that a partition still cuts off when some are healed. If it was made by naming a majority, and none of
// these is healed, then the others are the ones that seem cut off. So healing such a region ends its separation from the majority.
func (n *network) without(island, healed []string) []string {
	isHealed := func(region string) bool { return slices.Contains(healed, region) }
	if n.isMajority(island) && !slices.ContainsFunc(island, isHealed) {
		var others []string
		for _, r := range n.description.Regions {
			if !slices.Contains(island, r.Name) {
				others = append(others, r.Name)
			}
		}
		if slices.ContainsFunc(others, isHealed) {
			island = others
		}
	}
	return slices.DeleteFunc(slices.Clone(island), isHealed)
}

// silence keeps everything back that one region sends to the other.
func (n *network) silence(from, to string) error {
	if err := n.known([]string{from, to}); err != nil {
		return err
	}
	if from == to {
		return errors.New("name two regions")
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.silent[[2]string{from, to}] = true
	n.enforce()
	return nil
}

// setRate limits every wire of a region, 0: no more.
func (n *network) setRate(region string, bytesPerSecond int64) error {
	if err := n.known([]string{region}); err != nil {
		return err
	}
	for pair, w := range n.wires {
		if slices.Contains(pair[:], region) {
			w.SetRate(bytesPerSecond)
		}
	}
	return nil
}

// reset breaks off every connection from and to a region.
func (n *network) reset(region string) error {
	if err := n.known([]string{region}); err != nil {
		return err
	}
	for _, r := range n.relays {
		if r.from == region || r.to == region {
			r.Reset()
		}
	}
	return nil
}

// enforce brings wires and relays in line with the partitions; mu is held.
func (n *network) enforce() {
	for pair, w := range n.wires {
		cut := slices.ContainsFunc(n.islands, func(island []string) bool {
			return slices.Contains(island, pair[0]) != slices.Contains(island, pair[1])
		})
		if cut {
			w.Cut()
		} else {
			w.Mend()
		}
	}
	for _, r := range n.relays {
		r.Hold(n.silent[[2]string{r.from, r.to}], n.silent[[2]string{r.to, r.from}])
	}
}

// partitioned reports whether a region is on the smaller side of a partition. Of two equal sides, that is the one that was named.
func (n *network) partitioned(region string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.ContainsFunc(n.islands, func(island []string) bool { return slices.Contains(island, region) != n.isMajority(island) })
}

func (n *network) isMajority(regions []string) bool {
	return 2*len(regions) > len(n.description.Regions)
}

func (n *network) known(regions []string) error {
	for _, r := range regions {
		if _, err := n.description.Region(r); err != nil {
			return err
		}
	}
	return nil
}
