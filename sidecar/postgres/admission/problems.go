package admission

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/preflight"
	"quorate/sidecar/postgres/hba"
)

// The names of the problems.
const (
	problemLine      = "pg_hba"
	problemPasswords = "passwords"
)

const (
	guide = "docs/guides/security.md#pg_hbaconf"
	// namesMax bounds the lines or roles that one problem lists.
	namesMax = 20
)

// Read returns what the server's files say now. It fails if the server would not load pg_hba.conf.
func Read(ctx context.Context, conn *pgx.Conn) (*Rules, error) {
	files, err := read(ctx, conn)
	if err != nil {
		return nil, err
	}
	if files.lines.fault != nil {
		return nil, &UnknownError{files.lines.fault}
	}
	return &files.Rules, nil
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

// Problems names the lines that the gateway does not uphold, and those whose clients cannot log in through it. It
// says nothing about a file with an error, which package preflight reports.
func Problems(ctx context.Context, conn *pgx.Conn, s Setup) ([]preflight.Problem, error) {
	rules, err := Read(ctx, conn)
	if _, unknown := errors.AsType[*UnknownError](err); unknown {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read pg_hba.conf: %w", err)
	}
	found := slices.Concat(rules.notUpheld(s), rules.unsupported(s))
	more, err := rules.survey(ctx, conn, s)
	if err != nil {
		return found, fmt.Errorf("try pg_hba.conf with the server's roles: %w", err)
	}
	return append(found, more...), nil
}

// notUpheld says what has no effect at the gateway while the setting is off.
func (r *Rules) notUpheld(s Setup) []preflight.Problem {
	var places []string
	for _, l := range r.Lines {
		plain := l.Method == hba.Reject || l.Method.TakesSCRAM() && l.ClientCert == ""
		everywhere := l.Type == "host" && l.Host == "all" // so the server applies it to the sidecar's connections
		if l.IsForGateway() && (!plain || l.IsForOthers() && !everywhere) {
			places = append(places, l.Place)
		}
	}
	const admits = "enforce_pg_hba is off, so the gateway admits, from any address, whom the server admits from its own machine with a SCRAM password"
	const turnOn = "turn on enforce_pg_hba (" + guide + ")"
	switch {
	case s.Enforced:
	case len(places) > 0:
		return []preflight.Problem{{Name: problemLine, Text: admits + ". It does not uphold " + some(places), Mend: turnOn}}
	case s.Exposed && !r.AdmitsOthers():
		return []preflight.Problem{{Name: problemLine, Text: admits + ", although pg_hba.conf admits no other machine",
			Mend: "add a line for your applications to pg_hba.conf in every region, and " + turnOn}}
	}
	return nil
}

// unsupported names the lines at which the gateway refuses a client whom the server may admit.
func (r *Rules) unsupported(s Setup) (found []preflight.Problem) {
	add := func(place, text, mend string) {
		found = append(found, preflight.Problem{Name: problemLine, Text: place + " " + text, Mend: mend})
	}
	const quoted = "has a keyword in quotes, which the gateway does not support: it refuses the clients whom that could concern"
	const unquote = "remove the quotes, or rename what has the name of a keyword"
	for _, l := range r.Lines {
		switch {
		case len(l.Quoted) > 0 && s.Enforced:
			add(l.Place, quoted, unquote)
		case l.IsForGateway() && l.Lacks() != "":
			add(l.Place, "asks for "+l.Lacks()+", which the gateway does not support", "let these clients connect to the servers directly, or use another method ("+guide+")")
		case l.IsForGateway() && s.Enforced && l.Type == "hostnossl" && l.Method.TakesPassword():
			add(l.Place, "asks for a password without TLS, which the gateway does not take", "change the line to hostssl")
		case l.IsForGateway() && s.Enforced && l.ClientCert != "" && len(r.Authority.Certificates) == 0:
			add(l.Place, "asks for a client certificate, which the server cannot verify", "set ssl and ssl_ca_file")
		}
	}
	for _, m := range r.Mappings {
		if len(m.Quoted) > 0 && s.Enforced {
			add(m.Place, quoted, unquote)
		}
	}
	return found
}

// some lists the first few of many names.
func some(names []string) string {
	if len(names) > namesMax {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:namesMax], ", "), len(names)-namesMax)
	}
	return strings.Join(names, ", ")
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
