package config

import (
	"net"
	"net/netip"
	"slices"
)

// GatewayIsExposed reports whether other machines can reach a port for applications.
func (c *Config) GatewayIsExposed() bool {
	return slices.ContainsFunc([]string{c.Listen.Postgres, c.Listen.PostgresRead}, func(address string) bool {
		host, _, err := net.SplitHostPort(address)
		ip, _ := netip.ParseAddr(host)
		return err == nil && host != "localhost" && !ip.IsLoopback()
	})
}
