package sequence

import (
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"math"
	"slices"

	"github.com/jackc/pgx/v5"

	serverwal "quorate/replication/wal"
)

// ProbeWAL tries that this server's WAL shows how far nextval and setval have moved a sequence, and
// which objects a command has changed. Both sessions are a superuser's in one database, and wait for no standby. writer is in a transaction,
// which the caller rolls back.
func ProbeWAL(ctx context.Context, reader, writer *pgx.Conn) error {
	w := wal{conn: reader.PgConn()}
	if err := w.prepare(ctx); err != nil {
		return err
	}
	if err := w.begin(ctx); err != nil {
		return err
	}
	schema := pgx.Identifier{"quorate_probe_" + rand.Text()}.Sanitize()
	name := schema + ".numbers"
	if _, err := writer.Exec(ctx, "CREATE SCHEMA "+schema+"; CREATE SEQUENCE "+name+" START 1000; SELECT pg_catalog.nextval('"+name+"')"); err != nil {
		return err
	}
	var fetched move
	err := writer.QueryRow(ctx, `SELECT pg_catalog.pg_relation_filenode(s.tableoid), d.dattablespace, s.last_value + s.log_cnt, s.is_called
		FROM `+name+` s, pg_catalog.pg_database d WHERE d.datname = pg_catalog.current_database()`, pgx.QueryExecModeExec).
		Scan(&fetched.file.node, &fetched.file.tablespace, &fetched.value, &fetched.called)
	if err != nil {
		return err
	}
	if _, err := writer.Exec(ctx, "SELECT pg_catalog.setval('"+name+"', 7, false)"); err != nil {
		return err
	}
	var schemaOID, sequenceOID uint32
	err = writer.QueryRow(ctx, "SELECT relnamespace, oid FROM pg_catalog.pg_class WHERE oid = '"+name+"'::pg_catalog.regclass", pgx.QueryExecModeExec).Scan(&schemaOID, &sequenceOID)
	if err != nil {
		return err
	}
	if _, err := serverwal.Flush(ctx, reader.PgConn()); err != nil {
		return err
	}
	moves, err := w.moved(ctx, serverwal.Need{}, math.MaxUint64)
	if err != nil {
		return err
	}
	for _, want := range []move{fetched, {file: fetched.file, value: 7}} {
		if !slices.ContainsFunc(moves, func(m move) bool { m.xid = 0; return m == want }) {
			return errors.New("the WAL does not show the values that a sequence has handed out")
		}
	}
	named := slices.Concat(slices.Collect(maps.Values(w.touched.objects))...)
	if w.logical && !(slices.Contains(named, schemaOID) && slices.Contains(named, sequenceOID)) {
		return errors.New("the WAL does not name the sequence and the schema that a command has changed")
	}
	return nil
}
