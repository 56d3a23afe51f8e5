package packets

import (
	"fmt"
	"strings"
	"time"

	"quorate/deploy/sandbox"
)

// Join takes the place of a sandbox's relays. Connections through these break, and the sidecars make new ones.
func (n *Network) Join(d *sandbox.Description) error {
	for purpose, relays := range d.Relays {
		for pair, front := range relays {
			from, to, _ := strings.Cut(pair, ">")
			server, err := d.Region(to)
			if err != nil {
				return err
			}
			if err := n.Route(from, to, front, server.Ports[purpose]); err != nil {
				return err
			}
		}
	}
	return nil
}

// Connects returns an error until the sidecars of some regions have made these new connections.
func (n *Network) Connects(regions []string) error {
	const handshakesBytes = 20_000 // of three connections
	for _, from := range regions {
		for _, to := range regions {
			if from != to && n.Carried(from, to) < handshakesBytes {
				return fmt.Errorf("%s is not connected with %s", from, to)
			}
		}
	}
	return nil
}

// SpreadThree puts the regions r1, r2 and r3 a round trip of 60 to 80 ms apart. r2 is the nearest to r1.
func (n *Network) SpreadThree() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for pair, roundTrip := range map[[2]string]time.Duration{{"r1", "r2"}: 60, {"r2", "r3"}: 70, {"r1", "r3"}: 80} {
		n.wire(pair[0], pair[1]).Delay = roundTrip * time.Millisecond / 2
		n.wire(pair[1], pair[0]).Delay = roundTrip * time.Millisecond / 2
	}
}
