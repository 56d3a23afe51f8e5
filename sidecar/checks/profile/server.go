package profile

import (
	"context"
	"fmt"
	"net"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/checks/profile/profilepb"
)

// mark is what is cheap to read of a server. The rest of its profile changes only together with configured.
type mark struct {
	configured string // when the server was started and reloaded
	identifier string // of its data directory
	major      uint32

	superuser, sidecarRole string
	digest                 []byte // of the superuser's verifier, which stays in the server

	facts [][]byte // see localFacts
}

func readMark(ctx context.Context, conn *pgx.Conn, first string) (m mark, err error) {
	err = conn.QueryRow(ctx, `SELECT concat(pg_postmaster_start_time(), pg_conf_load_time()), (SELECT system_identifier::text FROM pg_control_system()),
			current_setting('server_version_num')::int / 10000, rolname, session_user, sha256(convert_to(rolpassword, 'UTF8')), `+localFacts+`
		FROM pg_authid WHERE oid = 10`, first).Scan(&m.configured, &m.identifier, &m.major, &m.superuser, &m.sidecarRole, &m.digest, &m.facts)
	return m, err
}

// readConfiguration returns the part of a profile that comes from the server's files and its command line.
func readConfiguration(ctx context.Context, conn *pgx.Conn) (*profilepb.Profile, error) {
	own, err := net.InterfaceAddrs()
	if err != nil {
		own = nil // a service without AF_NETLINK may not ask; then rules are compared as they are written
	}
	p := &profilepb.Profile{}
	if err := conn.QueryRow(ctx, "SELECT current_setting('allow_alter_system', true) IS DISTINCT FROM 'off'").Scan(&p.AlterSystem); err != nil {
		return nil, err
	}
	if p.Settings, err = readSettings(ctx, conn); err != nil {
		return nil, fmt.Errorf("read the settings: %w", err)
	}
	if p.Hba, err = readHBA(ctx, conn, own); err != nil {
		return nil, fmt.Errorf("read pg_hba.conf: %w", err)
	}
	if p.Ident, err = readIdent(ctx, conn); err != nil {
		return nil, fmt.Errorf("read pg_ident.conf: %w", err)
	}
	return p, nil
}
