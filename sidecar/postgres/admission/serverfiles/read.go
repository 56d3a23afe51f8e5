// Package serverfiles reads what a server's files say now about whom it admits. It reads them through the server, which
// may have another file system. Whether the server has loaded them is for package inforce to infer.
//
// Nothing that it returns contains a password that an option of pg_hba.conf holds.
package serverfiles

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/pem"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/loadedfiles"
	"quorate/sidecar/postgres/clientcert"
	"quorate/sidecar/postgres/hba"
)

// Content is all that a server has for deciding whom it admits.
type Content struct {
	hba.Rules
	Authority             clientcert.Authority
	SocketDir             string // of the server's first Unix socket; empty: it has none
	TLS                   bool   // the server offers it
	AuthenticationTimeout time.Duration
}

// Reading is what the files say now. The server loads each of the three parts by itself, or keeps what it had.
type Reading struct {
	Content
	HBA, Ident, CA Part
	Settings       []loadedfiles.File // postgresql.conf, and all that belongs to it

	Started time.Time // the server
	Begun   time.Time // the reading, by the server's clock
	// Loaded is when the session that has read the files last reloaded. An idle session does that later than the server.
	Loaded time.Time
}

// Part is the files that the server loads together.
type Part struct {
	Files []loadedfiles.File
	Fault error // why the server would not load them
}

// Files returns those of all parts, and those of the settings.
func (r *Reading) Files() []loadedfiles.File {
	return slices.Concat(r.HBA.Files, r.Ident.Files, r.CA.Files, r.Settings)
}

var errChanging = errors.New("the file changed while it was read")

// pathOf returns the expression for the absolute path that a setting names. It is empty if the setting is.
func pathOf(setting string) string {
	return fmt.Sprintf("CASE WHEN current_setting('%s') ~ '^(/|$)' THEN '' ELSE current_setting('data_directory') || '/' END || current_setting('%[1]s')", setting)
}

// Read reads the files over a superuser's connection.
func Read(ctx context.Context, conn *pgx.Conn) (*Reading, error) {
	r := &Reading{}
	var hbaFile, identFile, caFile, crlFile string
	err := conn.QueryRow(ctx, `SELECT current_setting('server_version_num')::int >= 160000, current_setting('hba_file'), current_setting('ident_file'),
			current_setting('ssl')::bool, `+pathOf("ssl_ca_file")+`, `+pathOf("ssl_crl_file")+`, current_setting('ssl_crl_dir'),
			btrim(split_part(current_setting('unix_socket_directories'), ',', 1), ' "'), current_setting('authentication_timeout')::interval,
			pg_postmaster_start_time(), clock_timestamp(), pg_conf_load_time()`).
		Scan(&r.Patterns, &hbaFile, &identFile, &r.TLS, &caFile, &crlFile, &r.Authority.RevocationDir, &r.SocketDir, &r.AuthenticationTimeout, &r.Started, &r.Begun, &r.Loaded)
	if err != nil {
		return nil, err
	}
	if !r.TLS || caFile == "" {
		caFile, crlFile, r.Authority.RevocationDir = "", "", ""
	}
	var settings Part
	for _, part := range []struct {
		*Part
		read func() (paths []string, err error)
	}{
		{&r.HBA, func() ([]string, error) { return r.readLines(ctx, conn, hbaFile) }},
		{&r.Ident, func() ([]string, error) { return r.readMappings(ctx, conn, identFile) }},
		{&r.CA, func() ([]string, error) { return r.readAuthority(ctx, conn, caFile, crlFile) }},
		{&settings, func() ([]string, error) { return listSettings(ctx, conn) }},
	} {
		paths, err := part.read()
		if isFileError(err) {
			part.Fault, err = err, nil
		}
		if err == nil {
			part.Files, err = stamp(ctx, conn, paths)
		}
		if err != nil {
			return nil, err
		}
	}
	r.Settings = settings.Files
	return r, nil
}

func listSettings(ctx context.Context, conn *pgx.Conn) (paths []string, err error) {
	err = conn.QueryRow(ctx, `SELECT ARRAY(SELECT current_setting('config_file') UNION SELECT current_setting('data_directory') || '/postgresql.auto.conf'
		UNION SELECT sourcefile FROM pg_file_settings WHERE sourcefile IS NOT NULL)`).Scan(&paths)
	return paths, err
}

// isFileError reports whether the server could not open a file. It then cannot load that file either.
func isFileError(err error) bool {
	pg, is := errors.AsType[*pgconn.PgError](err)
	return is && slices.Contains([]string{"42501", "42809", "58P01", "F0000"}, pg.Code)
}

// fileColumn returns the expression for the file of a view's row. Before PostgreSQL 16 there is only one.
func (r *Reading) fileColumn(setting string) string {
	if r.Patterns {
		return "coalesce(file_name, '')"
	}
	return "current_setting('" + setting + "')"
}

func placeOf(path string, number int) string {
	return fmt.Sprintf("%s line %d", filepath.Base(path), number)
}

func (r *Reading) readLines(ctx context.Context, conn *pgx.Conn, file string) ([]string, error) {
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
			r.HBA.Fault = fmt.Errorf("%s has an error", l.Place) // the server's text could quote a password
		case !found:
			r.HBA.Fault = errChanging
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
		r.HBA.Fault = fmt.Errorf("%s has no entries", filepath.Base(file))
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

func (r *Reading) readMappings(ctx context.Context, conn *pgx.Conn, file string) ([]string, error) {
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
			r.Ident.Fault = fmt.Errorf("%s has an error", m.Place)
		case !found:
			r.Ident.Fault = errChanging
		case r.Patterns && (m.Role == "all" || strings.HasPrefix(m.Role, "+")) && slices.Contains(quotedKeywords(words), m.Role):
			m.Quoted = []string{m.Role}
		}
		return m, err
	})
	return text.paths, err
}

func (r *Reading) readAuthority(ctx context.Context, conn *pgx.Conn, caFile, crlFile string) (paths []string, err error) {
	a := &r.Authority
	for _, file := range []struct {
		path  string
		text  *[]byte
		needs []string
	}{{caFile, &a.Certificates, []string{"CERTIFICATE"}}, {crlFile, &a.Revocations, []string{"X509 CRL", "CERTIFICATE"}}} {
		if file.path == "" {
			continue
		}
		paths = append(paths, file.path)
		if *file.text, err = readFile(ctx, conn, file.path); err != nil {
			return paths, err
		}
		if problem := checkPEM(*file.text, file.needs); problem != "" {
			r.CA.Fault = fmt.Errorf("%s %s", file.path, problem)
		}
	}
	return paths, nil
}

// checkPEM says why OpenSSL would refuse a file that needs a block of one of some types. It refuses the whole file for
// one damaged block, which package pem passes over.
func checkPEM(text []byte, needs []string) (problem string) {
	blocks, found := 0, false
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		blocks++
		found = found || slices.ContainsFunc(needs, func(kind string) bool { return strings.HasSuffix(block.Type, kind) })
	}
	switch {
	case !found:
		return "is missing, or is not in the PEM format"
	case blocks < bytes.Count(append([]byte("\n"), text...), []byte("\n-----BEGIN ")):
		return "has a damaged block"
	}
	return ""
}
