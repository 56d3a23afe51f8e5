package internals

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
)

// decodingScript does what replay does with a large batch, and then what an event trigger does when a
// schema is renamed. It drops its objects before it commits. The guard of the maintenance database
// does not see a table that EXPLAIN ANALYZE creates. An unlogged one would pass too, but a crash just after
// its rollback makes the server's next start fail.
const decodingScript = `BEGIN; SET LOCAL session_replication_role = replica;
	CREATE SCHEMA quorate_probe;
	EXPLAIN ANALYZE CREATE TABLE quorate_probe.batch AS SELECT 0 AS n WHERE false;
	EXPLAIN ANALYZE CREATE TABLE quorate_probe.moved AS SELECT 0 AS n WHERE false;
	CREATE PUBLICATION quorate_probe FOR ALL TABLES;
	UPDATE pg_publication SET pubinsert = false WHERE pubname = 'quorate_probe';
	INSERT INTO quorate_probe.batch VALUES (1);
	UPDATE pg_publication SET pubinsert = true WHERE pubname = 'quorate_probe';
	INSERT INTO quorate_probe.batch VALUES (2);
	INSERT INTO quorate_probe.moved VALUES (3);
	ALTER SCHEMA quorate_probe RENAME TO quorate_probe_renamed;
	UPDATE pg_class SET relhastriggers = true WHERE oid = 'quorate_probe_renamed.moved'::regclass;
	INSERT INTO quorate_probe_renamed.moved VALUES (4);
	DROP PUBLICATION quorate_probe;
	DROP SCHEMA quorate_probe_renamed CASCADE;
	COMMIT`

// Decoding is what TryDecoding has found.
type Decoding struct {
	// Unpublishes is true if a transaction that turns a publication off and on again, by updates of
	// pg_publication, hides the rows that it writes in between and no later ones.
	Unpublishes bool
	// Report has the failure of RenamedSchemas, if that probe has failed.
	Report Report
}

// TryDecoding tries what Quorate assumes of the caches of pgoutput. An error is no verdict.
//
// It is not among the probes of Try, because it creates a temporary replication slot. That waits for
// all running transactions, also for a COMMIT that waits for the sidecar.
func TryDecoding(ctx context.Context, connect Connect) (Decoding, error) {
	return tryDecoding(ctx, connect, decodingScript)
}

func tryDecoding(ctx context.Context, connect Connect, script string) (Decoding, error) {
	conn, err := connect(ctx)
	if err != nil {
		return Decoding{}, err
	}
	defer hangUp(ctx, conn)
	if err := configure(ctx, conn); err != nil {
		return Decoding{}, err
	}
	name := "quorate_probe_" + strings.ToLower(rand.Text()[:12])
	if _, err := conn.Exec(ctx, "SELECT pg_create_logical_replication_slot($1, 'pgoutput', true)", name); err != nil {
		return Decoding{}, fmt.Errorf("create a temporary replication slot: %w", err)
	}
	if _, err := conn.Exec(ctx, strings.ReplaceAll(script, "quorate_probe", name)); err != nil {
		return Decoding{}, fmt.Errorf("write rows to be decoded: %w", err)
	}
	schemaOf, err := decodeInserts(ctx, conn, name)
	if err != nil {
		return Decoding{}, fmt.Errorf("decode these rows: %w", err)
	}
	found := Decoding{Unpublishes: schemaOf["1"] == "" && schemaOf["2"] != ""}
	if !slices.Equal([]string{schemaOf["3"], schemaOf["4"]}, []string{name, name + "_renamed"}) {
		found.Report = Report{{Probe: RenamedSchemas, Feature: SchemaRenames, Err: errors.New("logical decoding does not name a renamed schema by its new name")}}
	}
	return found, nil
}

// decodeInserts returns, by the value of each row that the slot sends, the schema under which it is
// sent. The slot and its publication have the same name.
func decodeInserts(ctx context.Context, conn *pgx.Conn, slot string) (map[string]string, error) {
	rows, _ := conn.Query(ctx, "SELECT data FROM pg_logical_slot_peek_binary_changes($1::text::name, NULL, NULL, 'proto_version', '1', 'publication_names', $1)", slot)
	messages, err := pgx.CollectRows(rows, pgx.RowTo[[]byte])
	if err != nil {
		return nil, err
	}
	schemas, schemaOf := map[uint32]string{}, map[string]string{}
	for _, data := range messages {
		message, err := pglogrepl.Parse(data)
		if err != nil {
			return nil, err
		}
		switch m := message.(type) {
		case *pglogrepl.RelationMessage:
			schemas[m.RelationID] = m.Namespace
		case *pglogrepl.InsertMessage:
			if schema := schemas[m.RelationID]; strings.HasPrefix(schema, slot) {
				schemaOf[string(m.Tuple.Columns[0].Data)] = schema
			}
		}
	}
	return schemaOf, nil
}
