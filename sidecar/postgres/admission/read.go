package admission

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/sidecar/postgres/hba"
)

// Rules is all that a server has for deciding whom it admits.
type Rules struct {
	hba.Rules
	Authority Authority
	SocketDir string // of the server's first Unix socket; empty: it has none
	TLS       bool   // the server offers it
}

// reading is what the server's files say now. The server loads each of the three parts by itself, or keeps what it had.
type reading struct {
	Rules
	lines, mappings, authority version
	begun                      time.Time // by the server's clock
}

// version says whether a part can be the one that the server has loaded.
type version struct {
	fault   error // why the server would not load it
	changed time.Time
}

var errChanging = errors.New("the file changed while it was read")

// read reads the files over a superuser's connection.
func read(ctx context.Context, conn *pgx.Conn) (*reading, error) {
	r := &reading{}
	var hbaFile, identFile, caFile, crlFile string
	err := conn.QueryRow(ctx, `SELECT current_setting('server_version_num')::int >= 160000, current_setting('hba_file'), current_setting('ident_file'),
			current_setting('ssl')::bool, current_setting('ssl_ca_file'), current_setting('ssl_crl_file'), current_setting('ssl_crl_dir'),
			btrim(split_part(current_setting('unix_socket_directories'), ',', 1), ' "'), clock_timestamp()`).
		Scan(&r.Patterns, &hbaFile, &identFile, &r.TLS, &caFile, &crlFile, &r.Authority.RevocationDir, &r.SocketDir, &r.begun)
	if err != nil {
		return nil, err
	}
	if !r.TLS || caFile == "" {
		caFile, crlFile, r.Authority.RevocationDir = "", "", ""
	}
	for _, part := range []struct {
		version *version
		read    func() (paths []string, err error)
	}{
		{&r.lines, func() ([]string, error) { return r.readLines(ctx, conn, hbaFile) }},
		{&r.mappings, func() ([]string, error) { return r.readMappings(ctx, conn, identFile) }},
		{&r.authority, func() ([]string, error) { return r.readAuthority(ctx, conn, caFile, crlFile) }},
	} {
		paths, err := part.read()
		if isFileError(err) { // The time still counts, because the server may have loaded the file before a chown.
			part.version.fault, err = err, nil
		}
		if err == nil && len(paths) > 0 {
			part.version.changed, err = lastChange(ctx, conn, paths)
		}
		if isFileError(err) {
			part.version.fault = err
		} else if err != nil {
			return nil, err
		}
	}
	return r, nil
}

// isFileError reports whether the server could not open a file. It then cannot load that file either.
func isFileError(err error) bool {
	pg, is := errors.AsType[*pgconn.PgError](err)
	return is && slices.Contains([]string{"42501", "42809", "58P01", "F0000"}, pg.Code)
}

// fileColumn returns the expression for the file of a view's row. Before PostgreSQL 16 there is only one.
func (r *reading) fileColumn(setting string) string {
	if r.Patterns {
		return "coalesce(file_name, '')"
	}
	return "current_setting('" + setting + "')"
}

func placeOf(path string, number int) string {
	return fmt.Sprintf("%s line %d", filepath.Base(path), number)
}

func (r *reading) readLines(ctx context.Context, conn *pgx.Conn, file string) ([]string, error) {
	text, err := readSource(ctx, conn, file)
	if err != nil {
		return text.paths, err
	}
	// A line that only cannot match, such as hostssl without TLS, has an error and is loaded all the same. It has a type.
	rows, _ := conn.Query(ctx, `SELECT `+r.fileColumn("hba_file")+`, coalesce(line_number, 0), coalesce(type, ''), database, user_name,
		coalesce(address, ''), coalesce(netmask, ''), coalesce(auth_method, ''), options FROM pg_hba_file_rules`)
	r.Lines, err = pgx.CollectRows(rows, func(row pgx.CollectableRow) (l hba.Line, err error) {
		var path, mask string
		var number int
		var options []string
		if err := row.Scan(&path, &number, &l.Type, &l.Databases, &l.Roles, &l.Host, &mask, &l.Method, &options); err != nil {
			return l, err
		}
		l.Place = placeOf(path, number)
		words, found := text.wordsAt(path, number)
		switch {
		case l.Type == "":
			r.lines.fault = fmt.Errorf("%s has an error", l.Place) // the server's text could quote a password
		case !found:
			r.lines.fault = errChanging
		}
		if mask != "" {
			if l.Network, err = netip.ParseAddr(l.Host); err == nil {
				l.Mask, err = netip.ParseAddr(mask)
			}
			l.Network, l.Host = l.Network.WithZone(""), ""
		}
		takeOptions(&l, options, words)
		return l, err
	})
	if len(r.Lines) == 0 {
		r.lines.fault = fmt.Errorf("%s has no entries", filepath.Base(file))
	}
	return text.paths, err
}

// secretOptions hold passwords.
var secretOptions = []string{"ldapbindpasswd", "radiussecrets"}

// takeOptions completes a line from the options in the view and the words in the file.
func takeOptions(l *hba.Line, options, words []string) {
	digest := sha256.New()
	for _, option := range options {
		switch name, value, _ := strings.Cut(option, "="); name {
		case "clientcert":
			l.ClientCert = value
		case "map":
			l.Map = value
		default:
			digest.Write(append([]byte(option), 0))
		}
	}
	l.Options, l.Quoted = fmt.Sprintf("%x", digest.Sum(nil)), quotedKeywords(words)
	for _, w := range words[slices.IndexFunc(words, func(w string) bool { return unquoted(w) == string(l.Method) })+1:] {
		switch name, value, isOption := strings.Cut(unquoted(w), "="); {
		case !isOption || name == "clientcert":
		case name == "clientname":
			l.ByDN = value != "CN"
		case slices.Contains(secretOptions, name):
			l.Written = append(l.Written, name+"=…")
		default:
			l.Written = append(l.Written, w)
		}
	}
}

func (r *reading) readMappings(ctx context.Context, conn *pgx.Conn, file string) ([]string, error) {
	text, err := readSource(ctx, conn, file)
	if err != nil {
		return text.paths, err
	}
	rows, _ := conn.Query(ctx, `SELECT `+r.fileColumn("ident_file")+`, coalesce(line_number, 0), error IS NOT NULL,
		coalesce(map_name, ''), coalesce(sys_name, ''), coalesce(pg_username, '') FROM pg_ident_file_mappings`)
	r.Mappings, err = pgx.CollectRows(rows, func(row pgx.CollectableRow) (m hba.Mapping, err error) {
		var path string
		var number int
		var wrong bool
		err = row.Scan(&path, &number, &wrong, &m.Map, &m.System, &m.Role)
		m.Place = placeOf(path, number)
		words, found := text.wordsAt(path, number)
		switch {
		case wrong:
			r.mappings.fault = fmt.Errorf("%s has an error", m.Place)
		case !found:
			r.mappings.fault = errChanging
		case r.Patterns && (m.Role == "all" || strings.HasPrefix(m.Role, "+")) && slices.Contains(quotedKeywords(words), m.Role):
			m.Quoted = []string{m.Role}
		}
		return m, err
	})
	return text.paths, err
}

func (r *reading) readAuthority(ctx context.Context, conn *pgx.Conn, caFile, crlFile string) (paths []string, err error) {
	a := &r.Authority
	for _, file := range []struct {
		path string
		text *[]byte
	}{{caFile, &a.Certificates}, {crlFile, &a.Revocations}} {
		if file.path == "" {
			continue
		}
		paths = append(paths, file.path)
		if *file.text, err = readFile(ctx, conn, file.path); err != nil {
			return paths, err
		}
		if len(blocksOf(*file.text, "")) == 0 {
			r.authority.fault = fmt.Errorf("%s is missing, or is not in the PEM format", file.path)
		}
	}
	return paths, nil
}
