// Package replaying joins a log and package replay: which entries change a database, which may
// share a batch, and what the messages in them mean. Regions and restores both go through it, so
// that they cannot read the log in different ways.
package replaying

import (
	"bytes"
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/replay"
	"quorate/replication/sequence"
	"quorate/replication/verify"
	"quorate/sidecar/shardlog"
	"quorate/sidecar/stoppage"
)

// Handler applies the content of a message within the open transaction of replay.
type Handler = func(ctx context.Context, conn *pgx.Conn, content []byte) error

// Handlers are for the messages whose effect goes beyond the database.
type Handlers struct {
	Compare Handler // a part of paxosctl verify
	Level   Handler // a higher log level
	Globals Handler // roles and settings
}

// Config returns cfg with the functions that apply schema changes, sequence marks and messages.
func Config(cfg replay.Config, h Handlers) replay.Config {
	cfg.DDL = applyDDL
	cfg.Marks, cfg.Stored = sequence.Apply, sequence.NoteStored
	cfg.Commands = map[string]Handler{verify.Command: h.Compare}
	cfg.States = map[string]Handler{"level": h.Level, "globals": h.Globals}
	return cfg
}

func applyDDL(ctx context.Context, conn *pgx.Conn, content []byte) error {
	if err := catalog.ReplayDDL(ctx, conn, content); err != nil {
		return &stoppage.SchemaChangeError{Statement: catalog.Shown(content), Err: err}
	}
	return nil
}

// Transaction returns what replay has to do for an entry of a log; nil if nothing.
func Transaction(log shardlog.Log, d paxosgroup.Delivered) (*replay.Transaction, error) {
	if d.Verdict != paxosgroup.Effective || d.Entry.Kind != paxosgroup.KindData {
		return nil, nil
	}
	p, err := entry.Decode(d.Entry.Payload)
	if err != nil {
		return nil, fmt.Errorf("slot %d: %w", d.Slot, err)
	}
	if p.Type == entry.TypeFragment || p.Type.IsRecord() {
		return nil, nil
	}
	tx := &replay.Transaction{Slot: uint64(d.Slot), CommitTime: p.Header.CommitTime, Payload: p}
	if p.Type == entry.TypeCommit {
		tx.Fragments = func(yield func(body []byte) error) error { return shardlog.Fragments(log, d, p, yield) }
	}
	return tx, nil
}

// Alone reports whether a transaction needs a batch of its own. What DDL creates, such as a value
// of an enum, may be usable only in later transactions, as in the region where it was run.
func Alone(tx *replay.Transaction) bool {
	p := &tx.Payload
	return p.Type == entry.TypeCommit || p.Type == entry.TypePlacement || bytes.Contains(p.Body, []byte(entry.DDLPrefix))
}
