package catalog

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net/netip"
	"time"

	"github.com/jackc/pgx/v5"
)

// Client is the gateway's client of one backend, as quorate.clients shows it.
type Client struct {
	Process uint32     `json:"pid"`
	Opened  time.Time  `json:"opened_at"`        // when it got the backend
	Address netip.Addr `json:"address,omitzero"` // zero: its gateway is too old to say, and the rest is unknown too
	Port    uint16     `json:"port,omitzero"`
	TLS     *bool      `json:"ssl,omitzero"`
	Gateway string     `json:"gateway,omitzero"` // the member to which it is connected
}

// ClientSetting returns the start-up parameter from which quorate.client_addr() takes a session's address. key is
// Keys.Current of the session's database. The name is a secret, because a client that knew it could set it.
func ClientSetting(key []byte) string {
	digest := sha256.Sum256(append([]byte("client"), key...))
	return fmt.Sprintf("quorate.client_%x", digest[:16])
}

// PublishClients adds clients to quorate.clients, and removes those whose backends have ended. It returns the
// processes that the server has.
func PublishClients(ctx context.Context, conn *pgx.Conn, clients []Client) (running []uint32, err error) {
	rows, err := json.Marshal(clients)
	if err != nil {
		return nil, err
	}
	b := &pgx.Batch{}
	b.Queue(`WITH running AS MATERIALIZED (SELECT pid FROM pg_catalog.pg_stat_get_activity(NULL)),
		     ended AS (DELETE FROM quorate.client WHERE pid NOT IN (SELECT pid FROM running)),
		     added AS (INSERT INTO quorate.client SELECT * FROM json_populate_recordset(NULL::quorate.client, $1::text::json) WHERE pid IN (SELECT pid FROM running)
		               ON CONFLICT (pid) DO UPDATE SET (opened_at, address, port, ssl, gateway) = (excluded.opened_at, excluded.address, excluded.port, excluded.ssl, excluded.gateway))
		SELECT ARRAY(SELECT pid::bigint FROM running)`, string(rows)).QueryRow(func(row pgx.Row) error { return row.Scan(&running) })
	if err := commitAllLocally(ctx, conn, b); err != nil {
		return nil, fmt.Errorf("publish the gateways' clients: %w", err)
	}
	return running, nil
}
