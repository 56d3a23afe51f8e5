package cluster

import (
	"net/url"

	"quorate/sidecar/postgres/pgserver"
)

// GatewayDSN returns a URL to the gateways of all regions.
func (c *Cluster) GatewayDSN() string {
	if c.further != "" {
		return pgserver.WithDatabase(c.desc.GatewayDSN(), c.further)
	}
	return c.desc.GatewayDSN()
}

// GatewayAt returns a URL to a port of one region's gateway. level is that of reading, on
// gateway_read.
func (c *Cluster) GatewayAt(region, port, level string) string {
	c.t.Helper()
	r, err := c.desc.Region(region)
	if err != nil {
		c.t.Fatal(err)
	}
	u, err := url.Parse(c.GatewayDSN())
	if err != nil {
		c.t.Fatal(err)
	}
	u.Host = r.Address(port)
	if level != "" {
		u.RawQuery = "options=-c%20quorate.read%3D" + url.QueryEscape(level)
	}
	return u.String()
}
