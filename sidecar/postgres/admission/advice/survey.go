package advice

import (
	"context"
	"errors"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/preflight"
	"quorate/sidecar/postgres/admission"
	"quorate/sidecar/postgres/hba"
)

// survey tries every role with every database, to find the clients whom a line admits and for whom the sidecar could
// not open a session.
type survey struct {
	*admission.Rules
	admission.Setup
	facts     *admission.Facts
	roles     []role
	databases []string

	stranded     map[*hba.Line][]string // the roles that the line admits, and for which the sidecar has no line of its own
	passwordless []string
	storedAsMD5  []string
}

// role is one that can log in.
type role struct {
	Name       string
	Replicates bool
	NoPassword bool // it has none, and is not the sidecar's or the first superuser
	MD5        bool // its password is stored as MD5
	Super      bool // it is a superuser, or can become one
}

func tryRoles(ctx context.Context, conn *pgx.Conn, r *admission.Rules, facts *admission.Facts, setup admission.Setup) ([]preflight.Problem, error) {
	rows, _ := conn.Query(ctx, `WITH supers AS MATERIALIZED (SELECT oid FROM pg_authid WHERE rolsuper)
		SELECT rolname, rolreplication OR rolsuper, rolpassword IS NULL AND oid <> 10 AND rolname <> session_user,
		starts_with(rolpassword, 'md5') IS TRUE, EXISTS (SELECT FROM supers s WHERE pg_has_role(r.oid, s.oid, 'MEMBER'))
		FROM pg_authid r WHERE rolcanlogin ORDER BY 1`)
	roles, err := pgx.CollectRows(rows, pgx.RowToStructByPos[role])
	if err != nil {
		return nil, err
	}
	rows, _ = conn.Query(ctx, "SELECT datname FROM pg_database WHERE datallowconn ORDER BY 1")
	databases, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return nil, err
	}
	s := &survey{Rules: r, Setup: setup, facts: facts, roles: roles, databases: databases, stranded: map[*hba.Line][]string{}}
	for _, one := range roles {
		if err := errors.Join(ctx.Err(), s.try(one)); err != nil {
			return nil, err
		}
	}
	return s.problems()
}

// holds takes a doubt about quotes for a no. Such lines have a problem of their own.
func holds(is bool, err error) (bool, error) {
	if errors.Is(err, hba.ErrQuoted) {
		return false, nil
	}
	return is, err
}

func (s *survey) try(who role) error {
	var own []*hba.Line
	for i := range s.Lines {
		if has, err := holds(s.HasRole(&s.Lines[i], who.Name, s.facts)); err != nil {
			return err
		} else if has && s.Lines[i].IsForGateway() {
			own = append(own, &s.Lines[i])
		}
	}
	for _, c := range s.clientsOf(who) {
		var earlier []*hba.Line
		for _, l := range own {
			if has, err := holds(s.HasDatabase(l, c, s.facts)); err != nil {
				return err
			} else if !has || slices.ContainsFunc(earlier, func(e *hba.Line) bool { return e.Hides(l) }) {
				continue
			}
			earlier = append(earlier, l)
			if err := s.tryLine(l, who, c); err != nil {
				return err
			}
		}
	}
	return nil
}

// clientsOf returns all that a role can ask for, on the Unix socket.
func (s *survey) clientsOf(who role) (clients []hba.Client) {
	for _, name := range s.databases {
		clients = append(clients, hba.Client{Role: who.Name, Database: name})
	}
	if who.Replicates {
		clients = append(clients, hba.Client{Role: who.Name, Physical: true})
	}
	return clients
}

// tryLine takes note if a client whom a line matches cannot log in through the gateway.
func (s *survey) tryLine(l *hba.Line, who role, c hba.Client) error {
	add := func(names []string) []string {
		if len(names) > 0 && names[len(names)-1] == who.Name {
			return names
		}
		return append(names, who.Name)
	}
	switch {
	case l.Method == hba.Reject || l.Lacks() != "":
		return nil
	case who.NoPassword && (l.Method == hba.Trust || !s.Enforced && (l.Method == hba.Cert || l.Method == hba.LDAP)):
		s.passwordless = add(s.passwordless)
		return nil
	case who.MD5 && l.Method.TakesSCRAM():
		s.storedAsMD5 = add(s.storedAsMD5)
	case !s.Enforced && !l.Method.TakesSCRAM(): // it is among those that are not upheld
		return nil
	}
	ways := s.Ways
	if !l.Method.TakesSCRAM() && s.SocketDir != "" {
		ways = append(slices.Clone(ways), hba.Client{})
	}
	for _, way := range ways {
		c.Address, c.TLS = way.Address, way.TLS
		if carries, err := holds(s.carries(l, c)); carries || err != nil {
			return err
		}
	}
	s.stranded[l] = add(s.stranded[l])
	return nil
}

// carries reports whether the server admits a connection of the sidecar for a client that has the line l.
func (s *survey) carries(l *hba.Line, sidecar hba.Client) (bool, error) {
	own, err := s.First(sidecar, s.facts)
	switch {
	case own == nil || own.ClientCert != "":
		return false, err
	case !l.Method.TakesSCRAM() && !admission.Carries(own, l):
		return false, nil
	case own.Method == hba.Peer:
		return s.Maps(own.Map, s.SystemUser, sidecar.Role, s.facts)
	}
	return !l.Method.TakesSCRAM() || own.Method.TakesSCRAM(), nil
}

func (s *survey) problems() (found []preflight.Problem, _ error) {
	for i := range s.Lines {
		more, err := s.problemsOf(&s.Lines[i])
		if err != nil {
			return nil, err
		}
		found = append(found, more...)
	}
	if s.Passwords && len(s.passwordless) > 0 {
		found = append(found, preflight.Problem{Name: problemPasswords, Text: "these roles cannot log in through the gateway, because they have no password: " + some(s.passwordless),
			Mend: "give them SCRAM passwords, or admit them by cert or ldap under enforce_pg_hba (" + guide + ")"})
	}
	if s.Passwords && len(s.storedAsMD5) > 0 {
		found = append(found, preflight.Problem{Name: preflight.MD5Passwords, Text: "these roles cannot log in through the gateway, because their password is stored as MD5: " + some(s.storedAsMD5),
			Mend: "SET password_encryption = 'scram-sha-256', then ALTER ROLE … PASSWORD"})
	}
	return found, nil
}
