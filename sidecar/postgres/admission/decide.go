package admission

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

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
	facts := newFacts(ctx, session)
	line, err := r.First(c, facts)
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
	if err := r.checkCertificate(facts, line, c.Role, certificates); err != nil {
		return nil, err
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
func (r *Rules) checkCertificate(facts *facts, line *hba.Line, role string, certificates [][]byte) error {
	const required = "connection requires a valid client certificate"
	switch hasAuthority := len(r.Authority.Certificates) > 0; {
	case line.ClientCert == "" && (!hasAuthority || len(certificates) == 0):
		return nil
	case !hasAuthority:
		return &Refusal{Message: "client certificates can only be checked if a root certificate store is available", Reason: "The server needs ssl and ssl_ca_file."}
	case len(certificates) == 0:
		return &Refusal{Message: required}
	}
	inDir, err := r.Authority.readDir(facts.ctx, facts.session)
	if err != nil {
		return fmt.Errorf("read ssl_crl_dir: %w", err)
	}
	holder, err := r.Authority.verify(certificates, inDir, time.Now())
	if err != nil {
		return &Refusal{Message: required, Reason: fmt.Sprintf("The certificate is not accepted: %v.", err)}
	}
	if line.ClientCert != hba.VerifyFull {
		return nil
	}
	switch maps, err := r.Maps(line.Map, holder, role, facts); {
	case err != nil:
		return undecided(err)
	case !maps || holder == "":
		return &Refusal{Message: fmt.Sprintf(`certificate authentication failed for user "%s"`, role), Reason: fmt.Sprintf("The certificate is that of %q.", holder)}
	}
	return nil
}

// readDir returns the files of RevocationDir that OpenSSL would find by their names.
func (a *Authority) readDir(ctx context.Context, session Session) (text []byte, err error) {
	if a.RevocationDir == "" {
		return nil, nil
	}
	err = session(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		return conn.QueryRow(ctx, `SELECT string_agg(pg_read_binary_file($1 || '/' || name), '\x0a')
			FROM pg_ls_dir($1, true, false) name WHERE name ~ '^[0-9a-f]{8}[.]r[0-9]+$'`, a.RevocationDir).Scan(&text)
	})
	return text, err
}

// LineOf returns the line that the server takes for a connection of the sidecar; nil if there is none.
func (r *Rules) LineOf(ctx context.Context, session Session, own hba.Client) (*hba.Line, error) {
	return r.First(own, newFacts(ctx, session))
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
