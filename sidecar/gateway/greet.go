package gateway

import (
	"errors"
	"time"

	"quorate/sidecar/gateway/balancer"
	"quorate/sidecar/gateway/refusal"
)

// greet reads what precedes a login: the PROXY header if the connection comes from a listed balancer, and the start-up packet.
// Afterwards the RemoteAddr of raw is the client's.
func (g *Gateway) greet(raw *idleTrackingConn) (*client, error) {
	if !g.balancers.Has(raw.RemoteAddr()) {
		return g.readStartup(raw)
	}
	_ = raw.SetDeadline(time.Now().Add(startupWithin))
	conn, err := balancer.ReadHeader(raw.Conn)
	if errors.Is(err, balancer.ErrNoClient) {
		r := refusal.New(refusal.CodeProtocol, "this address is listed in gateway.proxy_protocol_from, but has sent %v", balancer.ErrNoClient)
		r.Hint = "Let the load balancer send the header, in HAProxy with send-proxy-v2, or connect from another address."
		err = r
	}
	if err != nil {
		return &client{raw: raw, conn: raw}, err
	}
	raw.Conn = conn
	c, err := g.readStartup(raw)
	c.forwarded = true
	return c, err
}

// logRefusal logs who was refused, and why.
func (g *Gateway) logRefusal(c *client, why *refusal.Error) {
	from := g.origin(c)
	login := refusal.Login{Client: from.Address, TLS: from.TLS}
	if c.packet != nil {
		login.Role, login.Database = c.packet.Parameters["user"], c.packet.Parameters["database"]
	}
	g.refusals.Refused(login, why)
}
