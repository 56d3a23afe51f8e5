package admission

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/postgres/hba"
)

// resolveWithin bounds the two lookups that give a client's address its name.
const resolveWithin = 2 * time.Second

// Session runs a function with a superuser's connection to the server.
type Session func(context.Context, func(context.Context, *pgx.Conn) error) error

// On returns the Session of a connection that the caller has to itself.
func On(conn *pgx.Conn) Session {
	return func(ctx context.Context, f func(context.Context, *pgx.Conn) error) error { return f(ctx, conn) }
}

// Facts implements hba.Facts for one decision, and asks nothing twice.
type Facts struct {
	ctx     context.Context
	session Session

	groups  map[string][]string // by role
	matches map[[2]string]match // by pattern and text
	names   map[netip.Addr]hostName
}

type match struct {
	matches bool
	first   *string
}

type hostName struct {
	name string
	err  error
}

// NewFacts returns Facts that ask a server until ctx ends.
func NewFacts(ctx context.Context, session Session) *Facts {
	return &Facts{ctx: ctx, session: session, groups: map[string][]string{}, matches: map[[2]string]match{}, names: map[netip.Addr]hostName{}}
}

// IsMember does not use pg_has_role, for which a superuser is a member of every role.
func (f *Facts) IsMember(role, group string) (bool, error) {
	if !utf8.ValidString(role) { // a long name was cut within a character
		return false, nil
	}
	groups, known := f.groups[role]
	if !known {
		err := f.session(f.ctx, func(ctx context.Context, conn *pgx.Conn) error {
			return conn.QueryRow(ctx, `WITH RECURSIVE own (oid) AS (SELECT oid FROM pg_authid WHERE rolname = $1
					UNION SELECT m.roleid FROM own JOIN pg_auth_members m ON m.member = own.oid)
				SELECT ARRAY(SELECT pg_get_userbyid(oid)::text FROM own)`, role).Scan(&groups)
		})
		if err != nil {
			return false, err
		}
		f.groups[role] = groups
	}
	return slices.Contains(groups, group), nil
}

// Match lets the server apply the pattern, because no other engine has the same syntax. During a login the server knows
// no encoding yet, and takes each byte for a character, as LATIN1 does.
func (f *Facts) Match(pattern, text string) (bool, *string, error) {
	m, known := f.matches[[2]string{pattern, text}]
	if !known {
		var first []byte
		err := f.session(f.ctx, func(ctx context.Context, conn *pgx.Conn) error {
			// For a pattern without parentheses, regexp_match gives the whole match. Then one more pair still makes only one result.
			return conn.QueryRow(ctx, `SELECT m IS DISTINCT FROM NULL, convert_to(CASE WHEN cardinality(regexp_match(t, p || '()')) > 1 THEN m[1] END, 'LATIN1')
				FROM (SELECT convert_from($1, 'LATIN1') COLLATE "C", convert_from($2, 'LATIN1') COLLATE "C") given (p, t), regexp_match(t, p) m`,
				[]byte(pattern), []byte(text)).Scan(&m.matches, &first)
		})
		if err != nil {
			return false, nil, err
		}
		if first != nil {
			m.first = new(string(first))
		}
		f.matches[[2]string{pattern, text}] = m
	}
	return m.matches, m.first, nil
}

// HostName implements hba.Facts.
func (f *Facts) HostName(address netip.Addr) (string, error) {
	found, known := f.names[address]
	if !known {
		found.name, found.err = resolve(f.ctx, address)
		if dns, is := errors.AsType[*net.DNSError](found.err); is && dns.IsNotFound {
			found.err = nil
		} else if is && dns.IsTimeout || errors.Is(found.err, context.DeadlineExceeded) {
			found.err = hba.ErrSlowResolver
		}
		f.names[address] = found
	}
	return found.name, found.err
}

func resolve(ctx context.Context, address netip.Addr) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, resolveWithin)
	defer cancel()
	names, err := net.DefaultResolver.LookupAddr(ctx, address.String())
	if len(names) == 0 {
		return "", err
	}
	back, err := net.DefaultResolver.LookupNetIP(ctx, "ip", names[0])
	if !slices.ContainsFunc(back, func(a netip.Addr) bool { return a.Unmap().WithZone("") == address }) {
		return "", err
	}
	return strings.TrimSuffix(names[0], "."), nil
}

// Dir is a clientcert.Dir that reads through the server.
func (f *Facts) Dir(path, pattern string) (map[string][]byte, error) {
	files := map[string][]byte{}
	return files, f.session(f.ctx, func(ctx context.Context, conn *pgx.Conn) error {
		rows, _ := conn.Query(ctx, `SELECT name, CASE WHEN NOT (pg_stat_file($1 || '/' || name, true)).isdir THEN pg_read_binary_file($1 || '/' || name) END
			FROM pg_ls_dir($1, true, false) name WHERE name ~ $2`, path, pattern) // ForEachRow returns the error.
		var name string
		var text []byte
		_, err := pgx.ForEachRow(rows, []any{&name, &text}, func() error { files[name] = text; return nil })
		return err
	})
}

// Interfaces implements hba.Facts.
func (f *Facts) Interfaces() (own []netip.Prefix, err error) {
	addresses, err := net.InterfaceAddrs()
	for _, a := range addresses {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			own = append(own, p)
		}
	}
	return own, err
}
