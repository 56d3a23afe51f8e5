// Package advice tells an operator which lines, CAs and revocation lists of a server the gateway does not uphold, and
// what to change. It judges what the files say now. Its fixes never let the sidecar vouch for a superuser, and they
// either keep the logins that work today or name those that would change.
package advice

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/preflight"
	"quorate/sidecar/postgres/admission"
	"quorate/sidecar/postgres/clientcert"
	"quorate/sidecar/postgres/hba"
)

// The names of the problems.
const (
	problemLine      = "pg_hba"
	problemPasswords = "passwords"
)

const (
	guide             = "docs/guides/security.md#pg_hbaconf"
	certificatesGuide = "docs/guides/security.md#client-certificates"
	// namesMax bounds the lines or roles that one problem lists.
	namesMax = 20
)

// Problems names the lines that the gateway does not uphold, and those whose clients cannot log in through it. It
// says nothing about a file with an error, which package preflight reports.
func Problems(ctx context.Context, conn *pgx.Conn, s admission.Setup) ([]preflight.Problem, error) {
	rules, err := admission.Read(ctx, conn)
	if _, unknown := errors.AsType[*admission.UnknownError](err); unknown {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read pg_hba.conf: %w", err)
	}
	found := slices.Concat(notUpheld(rules, s), unsupported(rules, s))
	facts := admission.NewFacts(ctx, admission.On(conn))
	if s.Enforced {
		found = append(found, unjudgedCertificates(rules, facts)...)
	}
	more, err := tryRoles(ctx, conn, rules, facts, s)
	if err != nil {
		return found, fmt.Errorf("try pg_hba.conf with the server's roles: %w", err)
	}
	return append(found, more...), nil
}

// notUpheld says what has no effect at the gateway while the setting is off.
func notUpheld(r *admission.Rules, s admission.Setup) []preflight.Problem {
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
func unsupported(r *admission.Rules, s admission.Setup) (found []preflight.Problem) {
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

// unjudgedCertificates names the CAs and lists whose clients the gateway refuses although the server may admit them.
func unjudgedCertificates(r *admission.Rules, facts *admission.Facts) []preflight.Problem {
	gaps, err := clientcert.NewVerifier(r.Authority).Gaps(facts.Dir, time.Now())
	switch {
	case err != nil:
		return []preflight.Problem{{Name: problemLine, Text: fmt.Sprintf("the gateway may refuse every client with a certificate, because it cannot %v", err),
			Mend: "let the server's user read that directory and its files"}}
	case len(gaps) > 0:
		return []preflight.Problem{{Name: problemLine, Text: "the gateway refuses the clients of some CAs, by what it finds in ssl_ca_file and the revocation lists: " + some(gaps),
			Mend: "replace that certificate or list, or let these clients connect to the servers directly (" + certificatesGuide + ")"}}
	}
	return nil
}

// some lists the first few of many names.
func some(names []string) string {
	if len(names) > namesMax {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:namesMax], ", "), len(names)-namesMax)
	}
	return strings.Join(names, ", ")
}
