package routing

import (
	"net/netip"
	"time"

	"quorate/sidecar/cluster/sidecarpb"
)

// Client is what a gateway has seen of a client's connection. It is zero if an older gateway has not said it.
type Client struct {
	Address      netip.AddrPort
	TLS          bool
	Certificates [][]byte // the chain that it has presented, as DER; it has the key of the first, and nothing else is verified
	Gateway      string   // the member that it is connected to
}

func (c Client) encode() *sidecarpb.Client {
	return &sidecarpb.Client{Address: c.Address.String(), Tls: c.TLS, Certificates: c.Certificates, Gateway: c.Gateway}
}

// DecodeClient takes a message that may be nil.
func DecodeClient(m *sidecarpb.Client) Client {
	address, _ := netip.ParseAddrPort(m.GetAddress()) // stays invalid
	return Client{Address: address, TLS: m.GetTls(), Certificates: m.GetCertificates(), Gateway: m.GetGateway()}
}

// Demand is what a region wants of a client before it opens the session.
type Demand = sidecarpb.Verifier_Demand

// The demands. A region that does not enforce pg_hba.conf has only the first.
const (
	DemandSCRAM    = sidecarpb.Verifier_DEMAND_SCRAM    // the proof of the password that Attempt.Verifier stands for
	DemandPassword = sidecarpb.Verifier_DEMAND_PASSWORD // the password itself, which its server checks
	DemandNothing  = sidecarpb.Verifier_DEMAND_NOTHING  // it has accepted the client's certificate
)

// Proof is what a client has given for its login. Its session keeps it in memory, to be opened again in another region.
type Proof struct {
	// Key is the ClientKey of SCRAM, and random after another method. It also seals the session's results in the log.
	Key        []byte
	Password   []byte    // nil unless a region has demanded it
	Accepted   bool      // a server has opened a session with it before
	AcceptedAt time.Time // when that was, by this machine's clock; zero: not known
}

// DecodeProof takes a message that may be nil.
func DecodeProof(m *sidecarpb.Login) *Proof {
	p := &Proof{Key: m.GetClientKey(), Password: m.GetPassword(), Accepted: m.GetAccepted()}
	if p.Accepted && m.AgeMicros != nil {
		p.AcceptedAt = time.Now().Add(-time.Duration(m.GetAgeMicros()) * time.Microsecond)
	}
	return p
}
