package admission

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"quorate/sidecar/postgres/clientcert"
	"quorate/sidecar/postgres/hba"
)

// Refusal says why a client is not admitted. Where PostgreSQL would refuse too, Message is its text.
type Refusal struct {
	Message string
	Reason  string // a whole sentence; may be empty
	Hint    string
}

func (r *Refusal) Error() string { return r.Message }

// connectDirectly is the way round for a client that the gateway cannot check.
const connectDirectly = "Connect to the PostgreSQL servers themselves, with all their hosts and target_session_attrs=read-write, or use another method."

// Decide returns the line of a client that may go on to prove its password, if the line asks for one. certificates is
// the chain that the client has presented. An error other than a *Refusal says that nothing could be decided now.
func (r *Rules) Decide(ctx context.Context, session Session, c hba.Client, certificates [][]byte) (*hba.Line, error) {
	facts := NewFacts(ctx, session)
	var first *hba.Line
	for _, version := range r.versionsOfLines() {
		line, err := lineOf(version, c, facts)
		if err == nil {
			err = r.checkCertificate(facts, line, c.Role, certificates)
		}
		if first = cmp.Or(first, line); err == nil && !first.AsksTheSameAs(line) {
			err = &Refusal{Message: "two versions of pg_hba.conf ask for different methods for " + describe(c)}
		}
		if refused, is := errors.AsType[*Refusal](err); is && r.inDoubt() {
			refused.Hint = "The server's files changed just after its last reload, so the gateway admits only whom each version admits. Reload the server."
		}
		if err != nil {
			return nil, err
		}
	}
	return first, nil
}

func (r *Rules) inDoubt() bool {
	return len(r.others.Lines)+len(r.others.Mappings)+len(r.others.Authorities) > 0
}

func (r *Rules) versionsOfLines() []*hba.Rules {
	all := []*hba.Rules{&r.Rules}
	for _, lines := range r.others.Lines {
		all = append(all, &hba.Rules{Lines: lines, Patterns: r.Patterns})
	}
	return all
}

// lineOf returns a client's line, unless that refuses it or the gateway cannot follow it.
func lineOf(rules *hba.Rules, c hba.Client, facts *Facts) (*hba.Line, error) {
	line, err := rules.First(c, facts)
	switch {
	case err != nil:
		return nil, undecided(err)
	case line == nil && c.Physical:
		return nil, &Refusal{Message: "no pg_hba.conf entry for replication connection from " + describe(c)}
	case line == nil:
		return nil, &Refusal{Message: "no pg_hba.conf entry for " + describe(c)}
	case line.Method == hba.Reject && c.Physical:
		return nil, &Refusal{Message: "pg_hba.conf rejects replication connection for " + describe(c)}
	case line.Method == hba.Reject:
		return nil, &Refusal{Message: "pg_hba.conf rejects connection for " + describe(c)}
	case line.Lacks() != "":
		return nil, &Refusal{Message: fmt.Sprintf("%s asks for %s, which the gateway does not support", line.Place, line.Lacks()), Hint: connectDirectly}
	case line.Method.TakesPassword() && !c.TLS:
		return nil, &Refusal{Message: fmt.Sprintf("%s asks for the method %s, and the gateway takes a password only over TLS", line.Place, line.Method),
			Hint: "Connect with sslmode=verify-full."}
	}
	return line, nil
}

func undecided(err error) error {
	if errors.Is(err, hba.ErrQuoted) {
		return &Refusal{Message: err.Error(), Hint: connectDirectly}
	}
	return err
}

func describe(c hba.Client) string {
	text := fmt.Sprintf(`host "%s", user "%s"`, c.Address, c.Role)
	if !c.Physical {
		text += fmt.Sprintf(`, database "%s"`, c.Database)
	}
	if c.TLS {
		return text + ", SSL encryption"
	}
	return text + ", no encryption"
}

// checkCertificate also refuses a bad certificate that the line does not ask for, as the server's handshake would.
func (r *Rules) checkCertificate(facts *Facts, line *hba.Line, role string, certificates [][]byte) error {
	const required = "connection requires a valid client certificate"
	var holder string
	for _, v := range r.verifiers {
		switch {
		case line.ClientCert == "" && (!v.Asks() || len(certificates) == 0):
			continue
		case !v.Asks():
			return &Refusal{Message: "client certificates can only be checked if a root certificate store is available", Reason: "The server needs ssl and ssl_ca_file."}
		case len(certificates) == 0:
			return &Refusal{Message: required}
		}
		var err error
		holder, err = v.Verify(certificates, facts.Dir, time.Now())
		if _, unread := errors.AsType[*clientcert.DirError](err); unread {
			return err
		} else if err != nil {
			return &Refusal{Message: required, Reason: fmt.Sprintf("The certificate is not accepted: %v.", err)}
		}
	}
	if line.ClientCert != hba.VerifyFull {
		return nil
	}
	for _, mappings := range append([][]hba.Mapping{r.Mappings}, r.others.Mappings...) {
		version := hba.Rules{Mappings: mappings, Patterns: r.Patterns}
		switch maps, err := version.Maps(line.Map, holder, role, facts); {
		case err != nil:
			return undecided(err)
		case !maps || holder == "":
			return &Refusal{Message: fmt.Sprintf(`certificate authentication failed for user "%s"`, role), Reason: fmt.Sprintf("The certificate is that of %q.", holder)}
		}
	}
	return nil
}

// LinesOf returns the line that the server takes for a connection of the sidecar, in each version of the file. An
// element is nil if that version has no such line.
func (r *Rules) LinesOf(ctx context.Context, session Session, own hba.Client) (lines []*hba.Line, err error) {
	facts := NewFacts(ctx, session)
	for _, version := range r.versionsOfLines() {
		line, err := version.First(own, facts)
		if err != nil {
			return nil, err
		}
		lines = append(lines, line)
	}
	return lines, nil
}

// Carries reports whether the sidecar may open the session of a client that has no SCRAM password to show, on a
// connection with the line own. A password must be checked in the same way as the client's line demands. For a
// certificate, the operator must have named the role in a map.
func Carries(own, client *hba.Line) bool {
	switch {
	case own == nil:
		return false
	case client.Method == hba.Cert:
		return own.Method == hba.Peer && own.Map != ""
	}
	return own.Method == client.Method && own.Options == client.Options
}
