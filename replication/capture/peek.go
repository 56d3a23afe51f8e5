package capture

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/sqltext"
)

// Peek passes on what a new stream would, up to the last flushed position, and moves
// nothing: the same commits come again. It uses the existing connection, so it also
// works while the database accepts no new ones. No stream may use the replication slot
// meanwhile (55006). The connection string, name and intervals in cfg have no effect.
// foreign, if not nil, is called for each transaction that replay wrote here, in order with the
// calls of the Handler. It receives the schema of the first table of the application that the
// transaction changed, and "" if main's replay changed Quorate's own tables. secondary says that
// the transaction came from the log of a shard beside main. The server first decodes into
// temporary files, so a long backlog needs disk space there.
func Peek(ctx context.Context, conn *pgx.Conn, cfg Config, foreign func(schema string, secondary bool)) error {
	cfg.ConnString = ""
	if err := cfg.complete(); err != nil {
		return fmt.Errorf("peek: %w", err)
	}
	newest, err := newestXid(ctx, conn.PgConn())
	if err != nil {
		return fmt.Errorf("peek: %w", err)
	}
	d := newDecoder(cfg.Handler, cfg.FragmentBytesMax, newest, 0)
	d.authentic, d.foreign = cfg.Authentic, foreign
	err = pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		settings := sqltext.TextFormSettings()
		settings["lc_messages"] = "C" // see TooLarge
		for name, value := range settings {
			if _, err := tx.Exec(ctx, "SELECT set_config($1, $2, true)", name, value); err != nil {
				return err
			}
		}
		rows, err := tx.Query(ctx, `SELECT data FROM pg_catalog.pg_logical_slot_peek_binary_changes($1::text::name, NULL, NULL,
			'proto_version', '1', 'publication_names', $2::text, 'messages', 'true')`, cfg.ReplicationSlot, quoteIdentifier(cfg.Publication))
		if err != nil {
			return err
		}
		defer rows.Close()
		for rows.Next() {
			var m []byte
			if err := rows.Scan(&m); err != nil {
				return err
			}
			if err := d.message(ctx, m); err != nil {
				return err
			}
		}
		return rows.Err()
	})
	if err == nil {
		err = cfg.Handler.Drained(ctx)
	}
	if err != nil {
		return fmt.Errorf("peek: %w", err)
	}
	return nil
}
