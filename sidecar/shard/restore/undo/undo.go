package undo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/sidecar/shard/restore"
	"quorate/sidecar/shard/shardlog"
)

// Result says what a script does.
type Result struct {
	Tables []Counts
	Notes  []string // warnings
}

// Counts are the rows that a script changes in one table.
type Counts struct {
	Table                     string
	Inserts, Updates, Deletes uint64
}

func (c Counts) String() string {
	return fmt.Sprintf("%s: the script inserts %d rows, updates %d and deletes %d", oneLine(c.Table), c.Inserts, c.Updates, c.Deletes)
}

// Write writes the script for the commit that cfg.Target names. It restores on cfg.Server, in a
// database of its own.
func Write(ctx context.Context, cfg restore.Config, w io.Writer) (Result, error) {
	cfg.Target.Kind, cfg.Target.Alone = restore.Before, true
	plan, err := restore.Choose(ctx, cfg.Archive, cfg.Target)
	if err != nil {
		return Result{}, err
	}
	tx, err := read(ctx, plan)
	if err == nil {
		err = tx.checkDatabase(cfg.Databases.Named)
	}
	if err != nil {
		return Result{}, err
	}
	cfg.Database = fmt.Sprintf("quorate_undo_%d", tx.slot)
	for _, t := range tx.tables {
		cfg.Tables = append(cfg.Tables, t.name)
	}
	var result Result
	err = restore.Scratch(ctx, cfg, func(reach func(restore.Target) (*restore.Loaded, error)) error {
		at := func(target restore.Target, f func(*pgx.Conn) error) error {
			l, err := reach(target)
			if err != nil {
				return err
			}
			conn, err := l.Connect(ctx)
			if err != nil {
				return err
			}
			defer pgsession.Close(conn)
			return f(conn)
		}
		target := plan.Target
		if err := at(target, func(conn *pgx.Conn) error { return copyTables(ctx, conn, tx.tables) }); err != nil {
			return err
		}
		target.Kind = restore.AtSlot
		return at(target, func(conn *pgx.Conn) (err error) {
			result.Tables, err = writeScript(ctx, conn, tx, w)
			return err
		})
	})
	if tx.messages {
		result.Notes = append(result.Notes, "the transaction also wrote logical messages, which cannot be taken back")
	}
	return result, err
}

// transaction is what the log says about the commit to undo.
type transaction struct {
	shard, region string
	database      restore.Database
	slot          paxosgroup.Slot
	committed     time.Time
	tables        []*table
	messages      bool // of applications
}

// read returns the commit that follows the cut of a plan.
func read(ctx context.Context, plan *restore.Plan) (*transaction, error) {
	tx, log := &transaction{shard: plan.Target.Shard, slot: plan.Target.Slot}, plan.Log(ctx)
	entries, err := log.Read(tx.slot, 0)
	if err != nil {
		return nil, err
	}
	if len(entries) == 0 {
		return nil, &restore.UnreachableError{Why: fmt.Errorf("slot %d is not archived: run paxosctl backup now --log-only", tx.slot)}
	}
	work, err := shardlog.ReplayTransaction(log, entries[0], entry.DatabaseOf(entries[0].Entry.Payload))
	if err != nil {
		return nil, err
	}
	if work == nil || work.Payload.Type != entry.TypeTransaction && work.Payload.Type != entry.TypeCommit {
		return nil, fmt.Errorf("slot %d of shard %s is no commit: name one that paxosctl backup find prints", tx.slot, tx.shard)
	}
	tx.region, tx.committed = entries[0].Entry.Region, work.CommitTime
	flags, id := plan.Target.String(), work.Payload.Header.Database
	if tx.database = (restore.Database{ID: id, Name: plan.NameAt(id, tx.slot)}); id != entry.FirstDatabase {
		flags += fmt.Sprintf(" --database %q", tx.database.Name)
	}
	err = restore.Changes(entry.NewReader(entry.NewRelationCache()), work, func(change *entry.Change) error {
		if err := tx.add(change); err != nil {
			return fmt.Errorf("slot %d cannot be undone, because %w. To get back what was there, use quorate restore %s", tx.slot, err, flags)
		}
		return nil
	})
	if err == nil && len(tx.tables) == 0 {
		err = fmt.Errorf("slot %d of shard %s has changed no rows", tx.slot, tx.shard)
	}
	return tx, err
}

// checkDatabase returns an error unless the commit is in the database that the operator means.
func (tx *transaction) checkDatabase(named string) error {
	switch d := tx.database; {
	case d.ID != entry.FirstDatabase && d.Name == "":
		return &restore.UnreachableError{Why: fmt.Errorf("slot %d is a commit in database %s, whose beginning the archive lacks", tx.slot, d.ID)}
	case d.Name == named:
		return nil
	case d.ID == entry.FirstDatabase:
		return fmt.Errorf("slot %d is a commit in the cluster's first database: leave out --database", tx.slot)
	default:
		return fmt.Errorf("slot %d is a commit in database %q: name that with --database, and run the script there", tx.slot, d.Name)
	}
}

// harmless are the prefixes of Quorate's messages that leave nothing to undo.
var harmless = []string{entry.AnalyzePrefix, entry.BuildsPrefix, entry.GeneratedPrefix, entry.GuessPrefix, entry.SequencePrefix, entry.SessionPrefix, entry.SnapshotPrefix, entry.TruncatedPrefix, entry.PublishedPrefix, entry.VerifyPrefix, entry.TracePrefix}

// add notes a change, or says why it cannot be undone.
func (tx *transaction) add(c *entry.Change) error {
	switch {
	case c.Op == entry.DDL:
		return fmt.Errorf("it changes the schema (%.200s)", oneLine(catalog.Shown(c.Content)))
	case c.Op == entry.Truncate:
		for _, rel := range c.Truncate {
			t := tx.table(rel)
			t.restarted = t.restarted || c.Restart
		}
	case c.Op != entry.Message && c.Relation.IsOrigins(): // the applier must not bring the transaction again
	case c.Op != entry.Message:
		tx.table(c.Relation)
	case slices.Contains(harmless, c.Prefix):
	case c.Prefix == entry.DatabasePrefix:
		return errors.New("it creates, renames or drops a database")
	case c.Prefix == entry.LargeObjectPrefix:
		return errors.New("it changes a large object")
	case strings.HasPrefix(c.Prefix, entry.ReservedPrefix):
		return fmt.Errorf("it changes more than rows (%s)", oneLine(c.Prefix))
	default:
		tx.messages = true
	}
	return nil
}

func (tx *transaction) table(rel *entry.Relation) *table {
	for _, t := range slices.Backward(tx.tables) {
		if t.id == rel.ID {
			return t
		}
	}
	t := &table{id: rel.ID, number: len(tx.tables) + 1, name: pgx.Identifier{rel.Schema, rel.Name}.Sanitize()}
	tx.tables = append(tx.tables, t)
	return t
}
