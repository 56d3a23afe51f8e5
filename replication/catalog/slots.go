package catalog

import (
	"context"
	"crypto/sha256"
	_ "embed"
	"encoding/json"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/sqlnotice"
)

const (
	// SlotSchema has the view and the functions that consumers of the cluster's replication slots get instead
	// of PostgreSQL's. It exists only in clusters that have allowed a role to use these slots.
	SlotSchema = "pg_quorate_slots"
	// SlotShardSetting names, in the session of such a role, the shard whose changes its slots carry.
	SlotShardSetting = "quorate.slot_shard"
)

//go:embed slot_schema.sql
var slotSchemaSQL string

// InstallSlotSchema creates SlotSchema, unless it is this binary's already.
func InstallSlotSchema(ctx context.Context, conn *pgx.Conn) error {
	text := sqlnotice.Fill(slotSchemaSQL)
	digest := fmt.Sprintf("%x", sha256.Sum256([]byte(text)))
	var installed bool
	err := conn.QueryRow(ctx, "SELECT obj_description(to_regnamespace($1), 'pg_namespace') IS NOT DISTINCT FROM $2", SlotSchema, digest).Scan(&installed)
	if err == nil && !installed {
		err = bookkeeping(ctx, conn, func(tx pgx.Tx) error {
			_, err := tx.Exec(ctx, text+"COMMENT ON SCHEMA "+SlotSchema+" IS '"+digest+"'")
			return err
		})
	}
	if err != nil {
		return fmt.Errorf("install schema %s: %w", SlotSchema, err)
	}
	return nil
}

// SlotState is what quorate.slots and SlotSchema show.
type SlotState struct {
	Slots []SlotRow `json:"slots"`
}

// SlotRow is a replication slot of the cluster.
type SlotRow struct {
	Name        string `json:"name"`
	Role        string `json:"role"`
	Shard       string `json:"shard"`
	ByNumber    bool   `json:"by_number"`
	Temporary   bool   `json:"temporary"`
	Active      *bool  `json:"active"` // nil: not known in this region
	Process     uint32 `json:"process,omitempty"`
	Confirmed   string `json:"confirmed,omitempty"` // an LSN
	BehindSlots uint64 `json:"behind_slots"`
	KeptBytes   int64  `json:"kept_bytes"`
	State       string `json:"state"`
}

// PublishSlots shows a state in place of the previous one.
func PublishSlots(ctx context.Context, conn *pgx.Conn, state SlotState) error {
	text, err := json.Marshal(state)
	if err == nil {
		_, err = conn.Exec(ctx, `INSERT INTO quorate.slot_state (at, state) VALUES (clock_timestamp(), $1)
			ON CONFLICT (one) DO UPDATE SET at = excluded.at, state = excluded.state`, string(text))
	}
	if err != nil {
		return fmt.Errorf("publish the replication slots: %w", err)
	}
	return nil
}

// SlotAnswer is the outcome of a call that a function of SlotSchema has made.
type SlotAnswer struct {
	Ticket  string `json:"ticket"` // that the function has drawn
	LSN     string `json:"lsn"`
	Code    string `json:"code,omitempty"` // the SQLSTATE, if the call has failed
	Message string `json:"message"`
	Hint    string `json:"hint,omitempty"`
}

// PublishSlotAnswers lets the waiting functions find these answers, in place of all earlier ones.
func PublishSlotAnswers(ctx context.Context, conn *pgx.Conn, answers []SlotAnswer) error {
	text, err := json.Marshal(answers)
	if err == nil {
		_, err = conn.Exec(ctx, "SELECT quorate.write_slot_answers($1)", string(text))
	}
	if err != nil {
		return fmt.Errorf("publish the answers to calls on replication slots: %w", err)
	}
	return nil
}
