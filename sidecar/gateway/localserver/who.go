package localserver

import (
	"maps"
	"time"

	"quorate/replication/catalog"
	"quorate/sidecar/postgres/clients"
)

// Clients returns who has the sessions that were opened here.
func (h *Server) Clients() *clients.Registry { return &h.who }

// Serves reports whether a process of the server belongs to a session that was opened here.
func (h *Server) Serves(process uint32) bool { return h.who.Has(process) }

// addressSetting returns the start-up parameter for quorate.client_addr(). The name is empty if the session gets none.
func (a *localAttempt) addressSetting() (name, value string) {
	address := a.request.Client.Address.Addr()
	if !a.target.replicated || !address.IsValid() {
		return "", ""
	}
	return a.local.who.Setting(a.target.id), address.WithZone("").String()
}

// addressed returns the parameters for the server, with the client's address.
func (a *localAttempt) addressed(parameters map[string]string) map[string]string {
	if name, value := a.addressSetting(); name != "" {
		parameters = maps.Clone(parameters)
		parameters[name] = value
	}
	return parameters
}

// record notes which client has got a backend, for quorate.clients and for the log.
func (a *localAttempt) record(b *session) {
	from := a.request.Client
	c := catalog.Client{Process: b.Key.Process, Opened: time.Now()}
	if from.Address.IsValid() {
		c.Address, c.Port, c.TLS, c.Gateway = from.Address.Addr().WithZone(""), from.Address.Port(), new(from.TLS), from.Gateway
	}
	a.local.who.Opened(a.target.id, c)
	if a.password.LogsConnections {
		a.local.log.Info("client connected", "role", a.request.Parameters["user"], "database", a.target.name,
			"address", c.Address.String(), "port", c.Port, "tls", from.TLS, "gateway", c.Gateway, "pid", c.Process)
	}
}
