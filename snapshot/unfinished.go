package snapshot

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// A dump omits invalid indexes, and has a partition whose detaching is pending as attached. Later entries of the
// log count on both, so the manifest has them, in the messages with which a leader sends them.

// unfinished lists these messages.
func (s *survey) unfinished(ctx context.Context) error {
	has, err := hasFunction(ctx, s.conn, "quorate.sent_states()")
	if has {
		err = s.conn.QueryRow(ctx, "SELECT ARRAY(SELECT quorate.sent_states()::text)").Scan(&s.m.Unfinished)
	}
	if err != nil {
		return fmt.Errorf("list invalid indexes and pending detachments: %w", err)
	}
	return nil
}

// takeUnfinished applies them. A database without LoadConfig.Prepare replays no log, and does without.
func (l *loader) takeUnfinished(ctx context.Context, conn *pgx.Conn) error {
	has, err := hasFunction(ctx, conn, "quorate.take_table_state(jsonb)")
	if !has {
		return err
	}
	for _, message := range l.m.Unfinished {
		if _, err := conn.Exec(ctx, "SELECT quorate.take_table_state($1::text::jsonb)", message); err != nil {
			return fmt.Errorf("restore an invalid index or a pending detachment: %w", err)
		}
	}
	return nil
}

func hasFunction(ctx context.Context, conn *pgx.Conn, signature string) (has bool, err error) {
	if err := conn.QueryRow(ctx, "SELECT to_regprocedure($1) IS NOT NULL", signature).Scan(&has); err != nil {
		return false, fmt.Errorf("look for function %s: %w", signature, err)
	}
	return has, nil
}
