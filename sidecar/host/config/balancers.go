package config

import (
	"fmt"
	"net/netip"
)

// Balancers returns gateway.proxy_protocol_from, which has been validated.
func (g Gateway) Balancers() (networks []netip.Prefix) {
	for _, text := range g.ProxyProtocolFrom {
		if network, err := parseNetwork(text); err == nil {
			networks = append(networks, network)
		}
	}
	return networks
}

// parseNetwork reads a network, or an address as a network of one.
func parseNetwork(text string) (netip.Prefix, error) {
	if address, err := netip.ParseAddr(text); err == nil {
		return address.Unmap().Prefix(address.Unmap().BitLen())
	}
	return netip.ParsePrefix(text)
}

func (d *decoder) balancers(g Gateway) {
	for i, text := range g.ProxyProtocolFrom {
		key := fmt.Sprintf("gateway.proxy_protocol_from[%d]", i)
		switch network, err := parseNetwork(text); {
		case err != nil:
			d.report(key, "%q is neither an IP address nor a network such as 10.0.0.0/28", text)
		case network.Bits() == 0:
			d.report(key, "%q would let every machine claim any address; list only the load balancers", text)
		}
	}
}
