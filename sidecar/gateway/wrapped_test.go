package gateway

import (
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/gateway/refusal"
)

// No built-in function that has a wrapper and writes can be called by its OID, on either port.
func testCallsByNumber(t *testing.T, all *regions) {
	var oids []uint32
	err := postgrestest.Connect(t, all.servers["r1"], "app").QueryRow(t.Context(), `SELECT array_agg(oid) FROM pg_proc
		WHERE proname ~ '^(lo_(creat|create|from_bytea|import|put|truncate|truncate64|unlink)|lowrite|pg_logical_emit_message)$'`).Scan(&oids)
	if err != nil {
		t.Fatal(err)
	}
	for i, oid := range oids {
		dsn := all.dsn("r2", "client:secret", "")
		if i%2 == 1 {
			dsn = all.readDSN("r2", "client:secret")
		}
		conn := connect(t, dsn).PgConn()
		conn.Frontend().Send(&pgproto3.FunctionCall{Function: oid})
		if err := conn.Frontend().Flush(); err != nil {
			t.Fatal(err)
		}
		if _, err := conn.ReceiveMessage(t.Context()); code(err) != refusal.CodeNotSupported {
			t.Errorf("function %d: %v", oid, err)
		}
	}
}
