package admission

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/postgres/admission/serverfiles"
	"quorate/sidecar/postgres/clientcert"
	"quorate/sidecar/postgres/hba"
)

// File in data_dir has the copy of the rules in force.
const File = "pg_hba.json"

// Rules decide whom a server admits. They never change.
type Rules struct {
	serverfiles.Content
	others    Others
	verifiers []*clientcert.Verifier // of each version of the authority
}

// Others are further versions of each part that the server may have loaded instead.
type Others struct {
	Lines       [][]hba.Line
	Mappings    [][]hba.Mapping
	Authorities []clientcert.Authority
}

// NewRules returns rules that admit only whom all versions admit.
func NewRules(c serverfiles.Content, others Others) *Rules {
	r := &Rules{Content: c, others: others, verifiers: []*clientcert.Verifier{clientcert.NewVerifier(c.Authority)}}
	for _, a := range others.Authorities {
		r.verifiers = append(r.verifiers, clientcert.NewVerifier(a))
	}
	return r
}

// UnknownError says that the rules in force were never seen.
type UnknownError struct{ Cause error }

func (e *UnknownError) Error() string {
	return fmt.Sprintf("the sidecar does not know which pg_hba.conf the server has loaded: %v", e.Cause)
}

// Read returns what the server's files say now. It fails with an *UnknownError if the server would not load pg_hba.conf.
func Read(ctx context.Context, conn *pgx.Conn) (*Rules, error) {
	files, err := serverfiles.Read(ctx, conn)
	if err != nil {
		return nil, err
	}
	if files.HBA.Fault != nil {
		return nil, &UnknownError{files.HBA.Fault}
	}
	return NewRules(files.Content, Others{}), nil
}

// Setup is how a region's gateway is configured.
type Setup struct {
	Enforced bool // enforce_pg_hba
	Exposed  bool // other machines can reach the gateway
	// Passwords asks for the roles too that a line admits, and that cannot use the gateway because they have no SCRAM password.
	Passwords bool
	// Ways has the address and TLS of each way in which the sidecar reaches its server with a SCRAM password. The first is its own.
	Ways []hba.Client
	// SystemUser is the user of the operating system as whom the sidecar runs.
	SystemUser string
}

// Shared returns the lines that concern the clients of gateways, and that each region should therefore have. mappings
// has the lines of pg_ident.conf to which they refer.
func (r *Rules) Shared() (lines, mappings []string) {
	used := map[string]bool{}
	for _, l := range r.Lines {
		if l.IsForOthers() || !l.Method.TakesSCRAM() && (l.Method != hba.Peer || l.Map != "") {
			lines, used[l.Map] = append(lines, l.String()), true
		}
	}
	for _, m := range r.Mappings {
		if used[m.Map] {
			mappings = append(mappings, m.String())
		}
	}
	return lines, mappings
}
