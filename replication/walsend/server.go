package walsend

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"quorate/replication/sqltext"
)

const (
	// firstNonBuiltinOID is the lowest OID that may differ between servers.
	firstNonBuiltinOID = 10000
	// firstSharedTypeOID is the lowest of the OIDs that quorate.draw_numbers gives a type in all regions.
	firstSharedTypeOID = 1 << 30
	// visibleWithin bounds the wait for the server to show an effective transaction.
	visibleWithin = 30 * time.Second
)

// server asks the serving database about the present.
type server struct {
	conn        *pgx.Conn
	incarnation uint64
	role        string
	visible     uint64 // the last transaction that it was seen to show
}

// committed reports whether a transaction is this database's own, and so has its OIDs and id.
func (s *server) committed(tx *transaction) bool { return tx.incarnation == s.incarnation }

// configure makes the session read values as capture wrote them.
func (s *server) configure(ctx context.Context) error {
	settings := sqltext.TextFormSettings()
	settings["jit"] = "off"
	names := slices.Collect(maps.Keys(settings))
	values := make([]string, len(names))
	for i, name := range names {
		values[i] = settings[name]
	}
	_, err := s.conn.Exec(ctx, `SELECT pg_catalog.set_config(name, value, false)
		FROM ROWS FROM (pg_catalog.unnest($1::pg_catalog.text[]), pg_catalog.unnest($2::pg_catalog.text[])) s (name, value)`, names, values)
	if err != nil {
		return fmt.Errorf("configure the session of a stream: %w", err)
	}
	return nil
}

// awaitVisible waits until the server shows a transaction, and so the tables and types that it
// used. The server's own transactions are effective a moment before that.
func (s *server) awaitVisible(ctx context.Context, tx *transaction) error {
	if !s.committed(tx) || tx.xid == s.visible {
		return nil
	}
	deadline := time.Now().Add(visibleWithin)
	for pause := 200 * time.Microsecond; ; pause = min(2*pause, 100*time.Millisecond) {
		var visible bool
		if err := s.conn.QueryRow(ctx, "SELECT pg_visible_in_snapshot($1::bigint::text::xid8, pg_current_snapshot())", int64(tx.xid)).Scan(&visible); err != nil {
			return fmt.Errorf("look for transaction %d: %w", tx.xid, err)
		}
		if visible {
			s.visible = tx.xid
			return nil
		}
		if time.Now().After(deadline) {
			return errorf(codeWrongState, "transaction %d is still waiting in COMMIT after %s", tx.xid, visibleWithin).
				hint("Start the stream again. paxosctl status shows what commits wait for.")
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// columnType is a type of the server. Unless it is built in it has a name, which for a domain is
// that of the base type.
type columnType struct {
	oid          uint32
	schema, name string
}

// resolveTypes replaces the OIDs of an entry's types by the server's. Unless they are local, or
// were drawn for all regions, the column of the same name says which type is meant. A type that
// cannot be found becomes text.
func (s *server) resolveTypes(ctx context.Context, d *description, local bool) error {
	for i := range d.columns {
		c := &d.columns[i]
		if c.typ.oid < firstNonBuiltinOID {
			continue
		}
		err := s.conn.QueryRow(ctx, `
			WITH RECURSIVE types AS (
			    SELECT t.oid, t.typname, t.typnamespace, t.typbasetype FROM pg_type t
			     WHERE t.oid = CASE WHEN $1 THEN $2::oid ELSE (SELECT a.atttypid FROM pg_attribute a WHERE a.attrelid = $3 AND a.attname = $4) END
			       AND t.oid >= $5
			    UNION ALL
			    SELECT d.oid, t.typname, t.typnamespace, t.typbasetype FROM types d JOIN pg_type t ON t.oid = d.typbasetype)
			SELECT t.oid, n.nspname, t.typname FROM types t JOIN pg_namespace n ON n.oid = t.typnamespace WHERE t.typbasetype = 0`,
			local || c.typ.oid >= firstSharedTypeOID, c.typ.oid, d.oid, c.name, uint32(firstNonBuiltinOID)).Scan(&c.typ.oid, &c.typ.schema, &c.typ.name)
		if errors.Is(err, pgx.ErrNoRows) {
			c.typ, c.modifier = columnType{oid: pgtype.TextOID}, -1
		} else if err != nil {
			return fmt.Errorf("look up the type of column %q of table %s: %w", c.name, d.name, err)
		}
	}
	return nil
}

// checkPublications refuses publications that exist neither in the facts nor in the server, those
// that are not understood, and those with tables whose changes are not in the shard's log.
func (s *server) checkPublications(ctx context.Context, names []string, facts *Facts, shard string) error {
	rows, _ := s.conn.Query(ctx, `SELECT p.name, p.present, p.stranger, p.shard FROM quorate.check_publications($1, $2) p`, names, shard)
	var name, stranger, home string
	var present bool
	_, err := pgx.ForEachRow(rows, []any{&name, &present, &stranger, &home}, func() error {
		if !present && facts.publications[name] == nil {
			return errorf(codeUndefinedObject, "publication %q does not exist", name)
		}
		if stranger != "" {
			return errorf(codeNotSupported, "publication %q has table %s of shard %s, and a replication slot carries the tables of one shard", name, stranger, home).
				hint("Use a publication and a replication slot for each shard.")
		}
		if p := facts.publications[name]; p != nil && present {
			return p.understood(maps.Values(facts.tables))
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("check the publications: %w", err)
	}
	return nil
}
