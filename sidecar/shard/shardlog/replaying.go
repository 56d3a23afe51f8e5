package shardlog

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/replay"
	"quorate/replication/sequence"
	"quorate/replication/verify"
	"quorate/sidecar/status/replaystop"
)

// ReplayHandler applies the content of a message within the open transaction of replay.
type ReplayHandler = func(ctx context.Context, conn *pgx.Conn, content []byte) error

// ReplayHandlers are for the messages whose effect goes beyond the database.
type ReplayHandlers struct {
	Compare ReplayHandler // a part of paxosctl verify
	Level   ReplayHandler // a higher log level
	Globals ReplayHandler // roles and settings
}

// ReplayConfig returns cfg with the functions that apply schema changes, sequence marks and messages.
func ReplayConfig(cfg replay.Config, h ReplayHandlers) replay.Config {
	cfg.DDL, cfg.Guess = applyDDL, applyGuess
	cfg.Marks, cfg.Stored = sequence.Apply, sequence.NoteStored
	cfg.Commands = map[string]ReplayHandler{verify.Command: h.Compare, entry.UnfinishedCommand: catalog.ReplayUnfinished}
	cfg.States = map[string]ReplayHandler{"level": h.Level, "globals": h.Globals}
	return cfg
}

func applyDDL(ctx context.Context, conn *pgx.Conn, content []byte) error {
	if err := catalog.ReplayDDL(ctx, conn, content); err != nil {
		return &replaystop.SchemaChangeError{Statement: catalog.Shown(content), Err: err}
	}
	return nil
}

func applyGuess(ctx context.Context, conn *pgx.Conn, content []byte) (replay.Fulfils, error) {
	guess, err := catalog.ReplayGuess(ctx, conn, content)
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context, conn *pgx.Conn, content []byte) (bool, error) {
		return guess.Fulfils(ctx, conn, content)
	}, nil
}

// ReplayTransaction returns what replay has to do in a database for an entry of a log; nil if nothing.
func ReplayTransaction(log Log, d paxosgroup.Delivered, database entry.Database) (*replay.Transaction, error) {
	if d.Verdict != paxosgroup.Effective || d.Entry.Kind != paxosgroup.KindData {
		return nil, nil
	}
	p, err := entry.Decode(d.Entry.Payload)
	if err != nil {
		return nil, fmt.Errorf("slot %d: %w", d.Slot, err)
	}
	if p.Header.Database != database || p.Type == entry.TypeFragment || p.Type.IsRecord() || p.Type.IsRunning() {
		return nil, nil
	}
	tx := &replay.Transaction{Slot: uint64(d.Slot), CommitTime: p.Header.CommitTime, Payload: p}
	if p.Type == entry.TypeCommit {
		tx.Fragments = func(yield func(body []byte) error) error { return Fragments(log, d, p, yield) }
	}
	return tx, nil
}

// NeedsOwnBatch reports whether a transaction needs a batch of its own. What DDL creates, such as a value
// of an enum, may be usable only in later transactions, as in the region where it was run.
func NeedsOwnBatch(tx *replay.Transaction) bool {
	return tx.Payload.Type == entry.TypePlacement || tx.Payload.MayHaveCommands()
}
