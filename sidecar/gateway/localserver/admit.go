package localserver

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/postgres/admission"
	"quorate/sidecar/postgres/hba"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgwire"
)

// nameMax is where the server cuts the names in a start-up packet.
const nameMax = 63

// asking returns who logs in by a start-up packet, as pg_hba.conf sees it on a connection.
func asking(on hba.Client, parameters map[string]string) hba.Client {
	cut := func(name string) string { return name[:min(len(name), nameMax)] }
	on.Role, on.Database = cut(parameters["user"]), cut(parameters["database"])
	if on.Database == "" {
		on.Database = on.Role
	}
	on.Physical = pgwire.IsReplication(parameters) && parameters["replication"] != "database"
	return on
}

// Rules reads the server's files again, and returns the rules that are in force.
func (h *Server) Rules(ctx context.Context) (*admission.Rules, error) {
	if h.db == nil {
		return nil, errors.New("a witness has no server")
	}
	return h.rules.Renew(ctx)
}

// UnknownRules says why this region can evaluate no client's line. It is nil while it can.
func (h *Server) UnknownRules() error { return h.rules.Unknown() }

// DoubtfulRules names the files of which the server may have loaded another version than this region applies.
func (h *Server) DoubtfulRules() []string { return h.rules.Doubts() }

// Authorities returns the subjects of the CAs whose clients this region's server accepts.
func (h *Server) Authorities() [][]byte { return h.rules.Authorities() }

// decide returns the line that admits a client, and the rules that it belongs to. loaded is pgserver.Verifier.Loaded.
func (h *Server) decide(ctx context.Context, o routing.Request, loaded time.Time) (*admission.Rules, *hba.Line, error) {
	if !o.Client.Address.IsValid() {
		return nil, nil, errors.New("the client's gateway is too old to tell its address")
	}
	rules, err := h.rules.Current(ctx, loaded)
	if err != nil {
		return nil, nil, err
	}
	line, err := rules.Decide(ctx, h.db.ForLogin, asking(hba.Client{Address: o.Client.Address.Addr(), TLS: o.Client.TLS}, o.Parameters), o.Client.Certificates)
	return rules, line, err
}

// admit refuses a client whom its own line does not admit.
func (a *localAttempt) admit(ctx context.Context) (err error) {
	h := a.local
	if a.rules, a.line, err = h.decide(ctx, a.request, a.password.Loaded); err == nil {
		return nil
	}
	if refused, is := errors.AsType[*admission.Refusal](err); is {
		return &refusal.Error{Code: refusal.CodeNotAuthorized, Message: refused.Message, Hint: refused.Hint,
			Detail: strings.TrimSpace(fmt.Sprintf("The gateway applies the rules of region %s. %s", h.region, refused.Reason))}
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return h.undecided(err)
}

// undecided refuses a client because the rules cannot be applied now. Only the log has the cause, which may name files and hosts.
func (h *Server) undecided(cause error) *refusal.Error {
	if !h.recent.Told("\x00rules") {
		h.log.Warn("client refused: pg_hba.conf cannot be evaluated", "err", cause)
	}
	r := refusal.New(refusal.CodeCannotConnectNow, "region %s cannot evaluate pg_hba.conf at the moment", h.region)
	r.Hint = "The log of its sidecar says why. " + refusal.ElsewhereOrLater
	if _, unknown := errors.AsType[*admission.UnknownError](cause); unknown {
		r.Hint = "Correct the file if it has an error, and reload that region's server."
	}
	return r
}

// Demand implements routing.Attempt.
func (a *localAttempt) Demand() routing.Demand {
	switch {
	case a.line != nil && a.line.Method.TakesPassword():
		return routing.DemandPassword
	case a.line != nil && a.line.Method == hba.Cert:
		return routing.DemandNothing
	}
	return routing.DemandSCRAM
}

// way is an address at which the sidecar may open a session.
type way struct {
	pgserver.ClientAddress
	index   int         // in pgserver.Server.ClientAddresses
	checked *hba.Client // as whom checkOwnLine has let the sidecar pass there; nil: it was not asked yet
}

// ways yields the addresses in the order in which they are tried. For SCRAM, the one that worked last comes first.
// For another method, the sidecar's own line shows beforehand where the server would not do what the client needs,
// and each connection costs the server a process. Such an address comes with that error, and is not to be dialled.
// Those addresses come last for which only a connection shows the line.
func (a *localAttempt) ways(ctx context.Context) iter.Seq2[way, error] {
	all := a.local.db.ClientAddresses()
	return func(yield func(way, error) bool) {
		if a.Demand() == routing.DemandSCRAM {
			for i, first := 0, int(a.local.way.Load()); i < len(all); i++ {
				if at := (first + i) % len(all); !yield(way{ClientAddress: all[at], index: at}, nil) {
					return
				}
			}
			return
		}
		if !all[0].IsSocket() && a.rules.SocketDir != "" {
			all = append(all, a.local.db.SocketAddress(a.rules.SocketDir))
		}
		for _, address := range all {
			if seen, known := address.Foreseen(); known && !yield(way{ClientAddress: address, checked: &seen}, a.checkOwnLine(ctx, seen)) {
				return
			}
		}
		for _, address := range all {
			if _, known := address.Foreseen(); !known && !yield(way{ClientAddress: address}, nil) {
				return
			}
		}
	}
}

// checkOwnLine comes before the sidecar logs in for a client without a SCRAM password. It makes sure that the server
// will check what the client's line demands, and that no password goes to another directory.
func (a *localAttempt) checkOwnLine(ctx context.Context, on hba.Client) error {
	lines, err := a.rules.LinesOf(ctx, a.local.db.ForLogin, asking(on, a.startup()))
	switch {
	case err != nil:
		return errors.Join(errKeptOut, a.local.undecided(err))
	case slices.ContainsFunc(lines, func(own *hba.Line) bool { return !admission.Carries(own, a.line) }):
		return a.noOwnLine()
	}
	return nil
}

// startup returns the client's parameters as the server gets them, without those that the gateway adds.
func (a *localAttempt) startup() map[string]string {
	if a.slots != nil {
		return a.slots.Parameters
	}
	return a.request.Parameters
}

// noOwnLine says that the server does not take the sidecar's connection in the way that the client needs.
func (a *localAttempt) noOwnLine() error {
	r := refusal.New(refusal.CodeNotAuthorized, "pg_hba.conf of region %s asks for a method that cannot be used through the gateway", a.local.region)
	r.Hint = "Use scram-sha-256 for the connections that come from the sidecar."
	if a.Demand() != routing.DemandSCRAM {
		r.Message = fmt.Sprintf("pg_hba.conf of region %s has no line by which the sidecar can log in for a client of the method %s", a.local.region, a.line.Method)
		r.Hint = "quorate check prints that line."
	}
	return errors.Join(errKeptOut, r)
}

// checkUnasked is for a login that the Unix socket has admitted without a password, while the client's own line does not
// decide. It does not count if a line rejects the same login by TCP: the socket admits the sidecar's user, who is not
// the one that logs in.
func (a *localAttempt) checkUnasked(ctx context.Context) error {
	h := a.local
	var lines []*hba.Line
	rules, err := h.rules.Current(ctx, a.password.Loaded)
	if err == nil {
		lines, err = rules.LinesOf(ctx, h.db.ForLogin, asking(hba.Client{Address: hba.Loopback}, a.request.Parameters))
	}
	switch {
	case err != nil:
		return errors.Join(errKeptOut, h.undecided(err))
	case slices.ContainsFunc(lines, func(l *hba.Line) bool { return l != nil && l.Method == hba.Reject }):
		return errors.Join(errKeptOut, refusal.New(refusal.CodeNotAuthorized, "pg_hba.conf of region %s rejects connection for user %q", h.region, a.request.Parameters["user"]))
	}
	return nil
}
