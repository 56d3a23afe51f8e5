package internals

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
)

// unpublishScript does what replay does with a large batch, and drops its objects before it commits.
// The table begins unlogged, because the guard of the maintenance database refuses other ones.
const unpublishScript = `BEGIN; SET LOCAL session_replication_role = replica;
	CREATE SCHEMA quorate_probe;
	CREATE UNLOGGED TABLE quorate_probe.t (n integer);
	UPDATE pg_class SET relpersistence = 'p' WHERE oid = 'quorate_probe.t'::regclass;
	CREATE PUBLICATION quorate_probe FOR ALL TABLES;
	UPDATE pg_publication SET pubinsert = false WHERE pubname = 'quorate_probe';
	INSERT INTO quorate_probe.t VALUES (1);
	UPDATE pg_publication SET pubinsert = true WHERE pubname = 'quorate_probe';
	INSERT INTO quorate_probe.t VALUES (2);
	DROP PUBLICATION quorate_probe;
	DROP SCHEMA quorate_probe CASCADE;
	COMMIT`

// TryUnpublishing reports whether a transaction that turns a publication off and on again, by updates
// of pg_publication, hides the rows that it writes in between and no later ones. An error is no verdict.
//
// It is not among the probes of Try, because it creates a temporary replication slot. That waits for
// all running transactions, also for a COMMIT that waits for the sidecar.
func TryUnpublishing(ctx context.Context, connect Connect) (bool, error) {
	conn, err := connect(ctx)
	if err != nil {
		return false, err
	}
	defer hangUp(ctx, conn)
	if err := configure(ctx, conn); err != nil {
		return false, err
	}
	name := "quorate_probe_" + strings.ToLower(rand.Text()[:12])
	if _, err := conn.Exec(ctx, "SELECT pg_create_logical_replication_slot($1, 'pgoutput', true)", name); err != nil {
		return false, fmt.Errorf("create a temporary replication slot: %w", err)
	}
	if _, err := conn.Exec(ctx, strings.ReplaceAll(unpublishScript, "quorate_probe", name)); err != nil {
		return false, fmt.Errorf("write rows beside a publication that is turned off: %w", err)
	}
	// The message of an insert ends with the text of the row's only value.
	var sent []string
	err = conn.QueryRow(ctx, `SELECT ARRAY(SELECT chr(get_byte(data, length(data) - 1))
		FROM pg_logical_slot_peek_binary_changes($1::text::name, NULL, NULL, 'proto_version', '1', 'publication_names', $1) WHERE chr(get_byte(data, 0)) = 'I')`, name).Scan(&sent)
	if err != nil {
		return false, fmt.Errorf("decode these rows: %w", err)
	}
	return slices.Equal(sent, []string{"2"}), nil
}
