package feed

import (
	"crypto/subtle"
	"crypto/tls"
	"errors"

	"github.com/nats-io/nats-server/v2/server"
)

// TLS determines who may connect to the embedded server.
type TLS struct {
	Clients *tls.Config
	Routes  *tls.Config // from and to other servers; nil: without TLS
	// PlainToo also admits clients without TLS.
	PlainToo bool
	// ReadOnly reports whether a client may only read streams.
	ReadOnly func(tls.ConnectionState) bool
}

// tlsSeconds is how long a handshake may take.
const tlsSeconds = 5

func (t *TLS) apply(o *server.Options) error {
	if t.Clients == nil || t.ReadOnly == nil {
		return errors.New("TLS: clients, read only: missing")
	}
	o.TLSConfig, o.TLSTimeout, o.AllowNonTLS = t.Clients, tlsSeconds, t.PlainToo
	if t.Routes != nil {
		o.Cluster.TLSConfig, o.Cluster.TLSTimeout = t.Routes, tlsSeconds
	}
	return nil
}

// admission sets the permissions of clients. The handshake has refused those that may
// not connect.
type admission struct {
	readOnly func(tls.ConnectionState) bool // nil without TLS

	// A client with systemToken, which never leaves this process, is in NATS's system
	// account. Only that may remove servers from the cluster.
	systemToken string
	system      func() *server.Account
}

// Check implements server.Authentication.
func (a *admission) Check(c server.ClientAuthentication) bool {
	if subtle.ConstantTimeCompare([]byte(c.GetOpts().Token), []byte(a.systemToken)) == 1 {
		c.RegisterUser(&server.User{Username: "sidecar", Account: a.system()})
		return true
	}
	// Without a TLS state the client is the publisher in this process, or PlainToo
	// admitted it.
	if state := c.GetTLSConnectionState(); state != nil && a.readOnly(*state) {
		c.RegisterUser(&server.User{Username: "feed", Permissions: readers})
	}
	return true
}

// readers may create consumers of their own on every stream, but change no stream.
var readers = &server.Permissions{
	Publish: &server.SubjectPermission{Allow: []string{
		"$JS.API.INFO", "$JS.API.STREAM.NAMES", "$JS.API.STREAM.LIST", "$JS.API.STREAM.INFO.>",
		"$JS.API.STREAM.MSG.GET.>", "$JS.API.DIRECT.GET.>", "$JS.API.CONSUMER.>", "$JS.ACK.>", "$JS.FC.>",
	}},
	Subscribe: &server.SubjectPermission{Allow: []string{"quorate.>", "_INBOX.>"}},
}
