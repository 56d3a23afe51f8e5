package catalog

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
	"quorate/replication/globals"
)

// Database is a further database, as the first one records it.
type Database struct {
	ID       entry.Database `json:"id"`
	OID      uint32         `json:"oid"`      // on this server
	Name     string         `json:"name"`     // as the log has it
	Released bool           `json:"released"` // so that a client can drop, rename or copy it
}

// Slot names the database's replication slot. instance names that of the first database.
func (d Database) Slot(instance string) string { return instance + "_d" + d.ID.String() }

// Origin names the database's replication origin. Origins belong to the server, and change with a transaction. So
// they tell a session in any database which ones are replicated: see globals.FurtherOIDs.
func (d Database) Origin(instance string) string {
	return fmt.Sprintf("%s_%d", d.Slot(instance), d.OID)
}

// The names of databases that Quorate makes or puts aside begin with these.
const (
	SeedPrefix     = "quorate_seed_"     // is being seeded
	NewPrefix      = "quorate_new_"      // is being created by replay
	OldPrefix      = "quorate_old_"      // is about to be dropped
	RejectedPrefix = "quorate_rejected_" // is unknown to the cluster, and about to be examined for data
	StrayPrefix    = "quorate_stray_"    // is unknown to the cluster, and may hold data
)

// AlwaysLocal reports whether a database of this name is never replicated as a further one.
func AlwaysLocal(name string, scratch Scratch) bool {
	return name == "postgres" || name == "template0" || name == "template1" ||
		strings.HasPrefix(name, "quorate_") || strings.Contains(name, "_quorate_") || scratch.Matches(name)
}

const selectDatabases = `SELECT jsonb_agg(jsonb_build_object('id', d.id, 'oid', d.oid::bigint, 'name', d.name, 'released', d.released) ORDER BY d.name)
	FROM quorate.database d`

// Databases lists the further databases by name. conn leads to the first database.
func Databases(ctx context.Context, conn globals.Conn) (all []Database, err error) {
	var installed bool
	if err = conn.QueryRow(ctx, "SELECT pg_catalog.to_regclass('quorate.database') IS NOT NULL").Scan(&installed); err == nil && installed {
		err = conn.QueryRow(ctx, selectDatabases).Scan(&all)
	}
	if err != nil {
		return nil, fmt.Errorf("list the further databases: %w", err)
	}
	return all, nil
}

// RecordDatabase records a further database in the first one, with its origin.
func RecordDatabase(ctx context.Context, conn globals.Conn, instance string, d Database) error {
	_, err := conn.Exec(ctx, `WITH recorded AS (INSERT INTO quorate.database (id, oid, name, released) VALUES ($1, $2, $3::text, $5))
		SELECT pg_catalog.pg_replication_origin_create($4)`, d.ID.String(), d.OID, d.Name, d.Origin(instance), d.Released)
	if err != nil {
		return fmt.Errorf("record database %s: %w", d.Name, err)
	}
	return nil
}

// UpdateDatabase records the name of a further database, and whether it is released.
func UpdateDatabase(ctx context.Context, conn globals.Conn, d Database) error {
	if _, err := conn.Exec(ctx, "UPDATE quorate.database SET name = $2::text, released = $3 WHERE id = $1", d.ID.String(), d.Name, d.Released); err != nil {
		return fmt.Errorf("record database %s: %w", d.Name, err)
	}
	return nil
}

// ForgetDatabase undoes RecordDatabase. It only renames the origin, because a rollback would not bring back
// the progress of one that was dropped.
func ForgetDatabase(ctx context.Context, conn globals.Conn, instance string, d Database) error {
	_, err := conn.Exec(ctx, `WITH forgotten AS (DELETE FROM quorate.database WHERE id = $1)
		UPDATE pg_catalog.pg_replication_origin SET roname = $3 WHERE roname = $2`, d.ID.String(), d.Origin(instance), OldPrefix+d.ID.String())
	if err != nil {
		return fmt.Errorf("forget database %s: %w", d.Name, err)
	}
	return nil
}

// DatabaseStep says what a DatabaseChange does.
type DatabaseStep string

// A creation is one transaction: the parts of the database's image, and then DatabaseCreated.
const (
	DatabasePart    DatabaseStep = "part"
	DatabaseCreated DatabaseStep = "create"
	DatabaseRenamed DatabaseStep = "rename"
	DatabaseDropped DatabaseStep = "drop"
)

// DatabaseChange is the content of a message with entry.DatabasePrefix.
type DatabaseChange struct {
	Step   DatabaseStep   `json:"step"`
	ID     entry.Database `json:"id"`
	Name   string         `json:"name,omitempty"`   // afterwards; of a drop: before
	Offset int64          `json:"offset,omitempty"` // of a part in the image
	Data   []byte         `json:"data,omitempty"`   // of a part; see package snapshot/packed
}

// DecodeDatabaseChange reads such a message.
func DecodeDatabaseChange(content []byte) (DatabaseChange, error) {
	var c DatabaseChange
	if err := json.Unmarshal(content, &c); err != nil || c.ID == 0 {
		return c, fmt.Errorf("decode the change of a database: %d bytes of another form", len(content))
	}
	return c, nil
}

// SendDatabaseChange writes a change into the open transaction of the first database.
func SendDatabaseChange(ctx context.Context, tx pgx.Tx, c DatabaseChange) error {
	content, err := json.Marshal(c)
	if err == nil {
		_, err = tx.Exec(ctx, "SELECT quorate.send($1, $2)", entry.DatabasePrefix, string(content))
	}
	if err != nil {
		return fmt.Errorf("send the change of database %s: %w", c.Name, err)
	}
	return nil
}

// imagePartBytes is how much of an image one message has.
const imagePartBytes = 256 << 10

// SendDatabaseImage writes the parts of an image in the same way.
func SendDatabaseImage(ctx context.Context, tx pgx.Tx, id entry.Database, image io.Reader) error {
	part := make([]byte, imagePartBytes)
	for offset := int64(0); ; {
		n, err := io.ReadFull(image, part)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil && !errors.Is(err, io.ErrUnexpectedEOF) {
			return fmt.Errorf("read the image of a new database: %w", err)
		}
		if err := SendDatabaseChange(ctx, tx, DatabaseChange{Step: DatabasePart, ID: id, Offset: offset, Data: part[:n]}); err != nil {
			return err
		}
		offset += int64(n)
	}
}
