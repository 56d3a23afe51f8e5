package pgserver

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/globals"
	"quorate/replication/pgsession"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/socket"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/postgres/pgwire"
)

// Verifier is what the server stores instead of a role's password (RFC 5802).
type Verifier struct {
	pgwire.Verifier

	// Login is a digest of what else decides whether the role may log in, and how its sessions
	// begin, except pg_hba.conf and postgresql.conf. Empty unless it was asked for. It is also empty if the
	// database has a login trigger, which decides each login by itself.
	Login string
	// Defaults is a digest of what ALTER ROLE and ALTER DATABASE set for the role's sessions with the
	// replicated database. It is the same in all regions.
	Defaults string
	// Keep is what they set config.KeepSetting to; empty: nothing.
	Keep string
	// Read is what they set quorate.read to; empty: nothing.
	Read string
	// Initial has the values of initialSettings with which the role's sessions begin: first the server's, and then the values from
	// ALTER ROLE and ALTER DATABASE. A later one overrides an earlier one.
	Initial []Default
	// Exists says whether the server has the role.
	Exists bool
	// Loaded is when the connection that has asked last read the server's files.
	Loaded time.Time
	// LogsConnections says whether the server has log_connections on.
	LogsConnections bool
}

// initialSettings matches the names of the settings that a gateway must know before a session's first request.
var initialSettings = regexp.MustCompile(`^(tcp_|default_transaction_isolation)`)

// Default is a value with which sessions begin.
type Default struct {
	Database    string // empty: it holds for all databases
	Name, Value string
}

const (
	verifierPrefix    = "SCRAM-SHA-256$"
	iterationsDefault = 4096
	saltBytes         = 16
	// lookupSilent is how long a log-in waits for what it looks up in the server, not counting
	// the time for which the sidecar is held up; lookupWithin is how long in any case.
	lookupSilent = 5 * time.Second
	lookupWithin = time.Minute
)

// ParseVerifier parses a value of pg_authid.rolpassword; false: it is none of
// SCRAM-SHA-256.
func ParseVerifier(stored string) (Verifier, bool) {
	rest, ok := strings.CutPrefix(stored, verifierPrefix)
	parameters, keys, ok2 := strings.Cut(rest, "$")
	iterations, salt, ok3 := strings.Cut(parameters, ":")
	storedKey, serverKey, ok4 := strings.Cut(keys, ":")
	if !ok || !ok2 || !ok3 || !ok4 {
		return Verifier{}, false
	}
	var v Verifier
	var errs [4]error
	v.Iterations, errs[0] = strconv.Atoi(iterations)
	v.Salt, errs[1] = base64.StdEncoding.DecodeString(salt)
	v.StoredKey, errs[2] = base64.StdEncoding.DecodeString(storedKey)
	v.ServerKey, errs[3] = base64.StdEncoding.DecodeString(serverKey)
	return v, errors.Join(errs[:]...) == nil && v.Iterations > 0 && len(v.StoredKey) == sha256.Size && len(v.ServerKey) == sha256.Size
}

// Verifier returns the verifier of a role's password. For a role that cannot log in with
// one, it returns a verifier that nothing matches and that looks the same each time, so
// that a stranger does not learn which roles exist; secret must be the same in all
// regions. why says then what an operator should know; it is empty for an unknown role.
func (db *Server) Verifier(ctx context.Context, role, secret string, login bool) (v Verifier, why string, err error) {
	ctx, cancel := forLookup(ctx)
	defer cancel()
	var stored, digest, defaults, keep, read string
	var exists, expired, logs bool
	var loaded time.Time
	var initial []Default
	iterations := iterationsDefault
	err = db.withLogins(ctx, func(conn *pgx.Conn) error {
		err := conn.QueryRow(ctx, `SELECT r.oid IS NOT NULL, coalesce(r.rolpassword, ''), coalesce(r.rolvaliduntil < now(), false),
				coalesce(current_setting('scram_iterations', true)::int, $2),
				CASE WHEN $3 AND NOT EXISTS (SELECT FROM pg_database d WHERE d.datname = $4 AND to_jsonb(d)->>'dathasloginevt' = 'true') THEN hashtextextended(concat(r,
					(SELECT string_agg(s::text, ',' ORDER BY s.setdatabase, s.setrole) FROM pg_db_role_setting s WHERE s.setrole IN (0, r.oid)),
					(SELECT sum(hashtextextended(m::text, 0)) FROM pg_auth_members m), ' ', -- options may name a role, or a parameter that needs a right
					(SELECT sum(hashtextextended(p::text, 0)) FROM pg_parameter_acl p),
					(SELECT string_agg(concat(d.oid, d.datname, d.datallowconn, d.datconnlimit, has_database_privilege(r.oid, d.oid, 'CONNECT')), ',' ORDER BY d.oid) FROM pg_database d)), 0)::text ELSE '' END,
				hashtextextended(concat((SELECT string_agg(c, ',' ORDER BY s.setrole <> 0, s.setdatabase <> 0, c COLLATE "C") FROM pg_db_role_setting s, unnest(s.setconfig) c
					WHERE s.setrole IN (0, r.oid) AND s.setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = $4))
					AND NOT starts_with(c, '`+globals.ReadOnlyOverride+`') AND (c NOT LIKE 'quorate.%' OR c ~ '^quorate[.](shard|commit)='))), 0)::text, -- the others are marks of one server
				`+roleDefault("$5")+`, `+roleDefault("'quorate.read'")+`, pg_conf_load_time(),
				(SELECT jsonb_agg(jsonb_build_object('database', d.datname, 'name', split_part(c, '=', 1), 'value', split_part(c, '=', 2))
						ORDER BY s.setrole <> 0, s.setdatabase <> 0)
					FROM pg_db_role_setting s LEFT JOIN pg_database d ON d.oid = s.setdatabase, unnest(s.setconfig) c
					WHERE s.setrole IN (0, r.oid) AND c ~ '`+initialSettings.String()+`'),
				lower(current_setting('log_connections') COLLATE "C") NOT IN ('', 'off', 'false', 'no', '0') -- a list from version 18 on
			FROM (VALUES (true)) one LEFT JOIN pg_authid r ON r.rolname = $1`, role, iterationsDefault, login, db.DatabaseName(), config.KeepSetting).
			Scan(&exists, &stored, &expired, &iterations, &digest, &defaults, &keep, &read, &loaded, &initial, &logs)
		if err == nil && !loaded.Equal(db.initialLoaded) {
			if db.initial, err = readInitial(ctx, conn); err == nil {
				db.initialLoaded = loaded
			}
		}
		initial = slices.Concat(db.initial, initial)
		return err
	})
	if err != nil {
		return v, "", fmt.Errorf("read the password's verifier: %w", err)
	}
	v, ok := ParseVerifier(stored)
	v.LogsConnections, v.Initial = logs, initial
	v.Login, v.Defaults, v.Keep, v.Read, v.Exists, v.Loaded = digest, defaults, keep, read, exists, loaded
	switch {
	case ok && !expired:
		return v, "", nil
	case !exists:
	case expired:
		why = "its password has expired"
	case stored == "":
		why = "it has no password"
	default:
		why = "its password is stored as MD5: set it again with password_encryption = scram-sha-256"
	}
	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write([]byte(role))
	v.Verifier = pgwire.Verifier{Iterations: iterations, Salt: mac.Sum(nil)[:saltBytes], StoredKey: make([]byte, sha256.Size), ServerKey: make([]byte, sha256.Size)}
	_, _ = rand.Read(v.StoredKey) // never fails
	_, _ = rand.Read(v.ServerKey)
	return v, why, nil
}

// readInitial returns the server's own values of initialSettings. The session cannot show them, because the sidecar has fixed some,
// and because all tcp_* settings seem to be zero on a Unix socket.
func readInitial(ctx context.Context, conn *pgx.Conn) ([]Default, error) {
	rows, _ := conn.Query(ctx, `SELECT '', lower(name COLLATE "C"), setting FROM pg_file_settings WHERE error IS NULL AND name ~* $1 ORDER BY seqno`,
		initialSettings.String())
	all, err := pgx.CollectRows(rows, pgx.RowToStructByPos[Default])
	if err != nil {
		return nil, err
	}
	arguments, err := pgsession.CommandLine(ctx, conn)
	if _, refused := errors.AsType[*pgconn.PgError](err); refused { // A server whose files cannot be read must still take logins.
		return all, nil
	}
	for name, value := range arguments {
		if initialSettings.MatchString(name) {
			all = append(all, Default{Name: name, Value: value})
		}
	}
	return all, err
}

// roleDefault is the part of Verifier's query that gives the value with which a setting begins, or an empty one.
func roleDefault(name string) string {
	return `coalesce((SELECT substr(c, strpos(c, '=') + 1) FROM pg_db_role_setting s, unnest(s.setconfig) c
		WHERE s.setrole IN (0, r.oid) AND s.setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = $4))
		AND lower(split_part(c, '=', 1) COLLATE "C") = ` + name + ` ORDER BY s.setrole = 0, s.setdatabase = 0 LIMIT 1), '')`
}

// SettingsOf returns the values of some settings with which a role's sessions with the
// replicated database begin, as far as ALTER ROLE and ALTER DATABASE say.
func (db *Server) SettingsOf(ctx context.Context, role string, names ...string) (map[string]string, error) {
	ctx, cancel := forLookup(ctx)
	defer cancel()
	all := map[string]string{}
	err := db.withLogins(ctx, func(conn *pgx.Conn) error {
		rows, err := conn.Query(ctx, `SELECT split_part(c, '=', 1), substr(c, strpos(c, '=') + 1) FROM pg_db_role_setting s, unnest(setconfig) c
			WHERE split_part(c, '=', 1) = ANY ($1) AND (setrole = 0 OR setrole = (SELECT oid FROM pg_authid WHERE rolname = $2))
				AND (setdatabase = 0 OR setdatabase = (SELECT oid FROM pg_database WHERE datname = $3))
			ORDER BY setrole <> 0, setdatabase <> 0`, names, role, db.DatabaseName()) // as for PostgreSQL, the last one counts
		if err != nil {
			return err
		}
		var name, value string
		_, err = pgx.ForEachRow(rows, []any{&name, &value}, func() error { all[name] = value; return nil })
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("read the settings of a role: %w", err)
	}
	return all, nil
}

// withLogins runs f on the standing connection for verifiers. It is apart from that for
// maintenance, which waits for nothing that clients ask.
func (db *Server) withLogins(ctx context.Context, f func(*pgx.Conn) error) error {
	select {
	case db.loginsTurn <- struct{}{}:
		defer func() { <-db.loginsTurn }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	defer db.watchLogin()()
	for fresh := false; ; fresh = true {
		if db.logins == nil || db.logins.IsClosed() {
			conn, err := db.connectTo(ctx, maintenanceDatabase, purpose.Logins)
			if err != nil {
				return cmp.Or(context.Cause(ctx), err)
			}
			db.logins, fresh = conn, true
		}
		err := f(db.logins)
		if err != nil && ctx.Err() != nil {
			return context.Cause(ctx)
		}
		// The server may have been restarted since the last use.
		if err == nil || fresh || !db.logins.IsClosed() {
			return err
		}
	}
}

// forLookup bounds a query for which a log-in waits. A whole crowd may wait for the same one.
func forLookup(ctx context.Context) (context.Context, context.CancelFunc) {
	return WhileAlive(ctx, lookupSilent, lookupWithin, func() bool { return false })
}

// closeLogins ends the standing connection for verifiers.
func (db *Server) closeLogins(ctx context.Context) {
	db.loginsTurn <- struct{}{}
	defer func() { <-db.loginsTurn }()
	if db.logins != nil {
		db.logins.Close(ctx)
	}
}

// ClientAddress is one way to the server for clients' sessions.
type ClientAddress struct {
	network, address string
	encryption       *tls.Config // nil: none
	direct           bool        // TLS begins without asking for it
}

// String returns the address as pg_hba.conf tells them apart.
func (a ClientAddress) String() string { return a.network + " " + a.address }

// ClientAddresses lists how clients' sessions can reach the server: as postgres.dsn says
// and, if that is a Unix socket, also by TCP, without TLS and with it. At the socket, pg_hba.conf
// often admits only the role that has the name of the sidecar's user.
func (db *Server) ClientAddresses() []ClientAddress {
	var all []ClientAddress
	for _, way := range append([]*pgconn.FallbackConfig{{Host: db.base.Host, Port: db.base.Port, TLSConfig: db.base.TLSConfig}}, db.base.Fallbacks...) {
		a := ClientAddress{encryption: way.TLSConfig, direct: db.base.SSLNegotiation == "direct"}
		a.network, a.address = pgconn.NetworkAddress(way.Host, way.Port)
		all = append(all, a)
	}
	if all[0].network == "unix" {
		plain := ClientAddress{network: "tcp", address: net.JoinHostPort("127.0.0.1", strconv.Itoa(int(db.base.Port)))}
		encrypted := plain
		encrypted.encryption = &tls.Config{InsecureSkipVerify: true} // it only satisfies hostssl, and does not leave the machine
		all = append(all, plain, encrypted)
	}
	return all
}

// DialForClient opens a connection for a client's session. No start-up packet has been
// sent on it. The caller bounds the wait with ctx.
func (db *Server) DialForClient(ctx context.Context, a ClientAddress) (net.Conn, error) {
	conn, err := db.base.DialFunc(ctx, a.network, a.address)
	if err != nil {
		return nil, err
	}
	if conn = socket.Quick(conn); a.encryption == nil {
		return conn, nil
	}
	encrypted, err := db.encrypt(ctx, a, conn)
	if err != nil {
		conn.Close()
		return nil, err
	}
	return encrypted, nil
}

var errNoTLS = errors.New("the server refuses TLS")

// sslRequest asks the server to begin TLS, which it answers with one byte.
var sslRequest = []byte{0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f}

func (db *Server) encrypt(ctx context.Context, a ClientAddress, conn net.Conn) (net.Conn, error) {
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })
	defer stop()
	if !a.direct {
		if _, err := conn.Write(sslRequest); err != nil {
			return nil, err
		}
		answer := make([]byte, 1)
		if _, err := io.ReadFull(conn, answer); err != nil {
			return nil, err
		}
		if answer[0] != 'S' {
			return nil, errNoTLS
		}
	}
	encrypted, err := pgsession.TLSClient(ctx, &db.base.Config, conn, a.encryption)
	if err != nil {
		return nil, err
	}
	return encrypted, encrypted.HandshakeContext(ctx)
}
