package catalog

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"unicode"

	"github.com/jackc/pgx/v5"
)

// SetLostFeatures makes the database refuse the statements of these features, and of no others.
// reasons says, by the name of each feature, why it is lost: see objects/lost.sql. The refusals
// are this region's alone, and last until the next call. If they are in force already, nothing is
// written or locked. The schema must be installed.
func SetLostFeatures(ctx context.Context, conn *pgx.Conn, reasons map[string]string) error {
	storable := make(map[string]string, len(reasons))
	for feature, reason := range reasons {
		storable[feature] = storableText(reason, conn.PgConn().ParameterStatus("server_encoding"))
	}
	want, err := json.Marshal(storable)
	if err != nil {
		return fmt.Errorf("encode the lost features: %w", err)
	}
	var inForce bool
	if err := conn.QueryRow(ctx, "SELECT quorate.lost_features() OPERATOR(pg_catalog.=) $1", want).Scan(&inForce); err != nil {
		return fmt.Errorf("read the lost features: %w", err)
	}
	if inForce {
		return nil
	}
	return bookkeeping(ctx, conn, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "SELECT quorate.make_lost_features($1)", want); err != nil {
			return fmt.Errorf("record the lost features: %w", err)
		}
		return nil
	})
}

// storableText replaces the characters that a database of that encoding may not be able to store.
func storableText(text, encoding string) string {
	return strings.Map(func(r rune) rune {
		if r == 0 || r > unicode.MaxASCII && encoding != "UTF8" {
			return '?'
		}
		return r
	}, text)
}
