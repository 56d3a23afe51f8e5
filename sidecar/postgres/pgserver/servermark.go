package pgserver

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
)

// Mark identifies a server and its database, in addition to the database's own records.
// It is saved in the identity from the first session of an incarnation on.
type Mark struct {
	Incarnation paxosgroup.Incarnation `json:"incarnation"`
	System      string                 `json:"system"`      // the server's system identifier
	Timeline    string                 `json:"timeline"`    // timeline of its WAL, as in file names
	Publication string                 `json:"publication"` // its oid and what it publishes; empty: there is no publication
}

// PublicationMark is a query that describes the publication $1. The owner is not
// included, because one command can change that in all regions, and none would be left
// to seed from.
const PublicationMark = `coalesce((SELECT concat_ws(' ', oid, puballtables, pubinsert, pubupdate, pubdelete, pubtruncate, pubviaroot) FROM pg_publication WHERE pubname = $1), '')`

// ReadPublication returns the PublicationMark of the database to which conn leads.
func ReadPublication(ctx context.Context, conn *pgx.Conn) (mark string, err error) {
	if err := conn.QueryRow(ctx, "SELECT "+PublicationMark, catalog.DefaultPublication).Scan(&mark); err != nil {
		return "", fmt.Errorf("read the publication: %w", err)
	}
	return mark, nil
}

// ReadMark returns the current mark.
func ReadMark(ctx context.Context, conn *pgx.Conn, inc paxosgroup.Incarnation) (Mark, error) {
	m := Mark{Incarnation: inc}
	err := conn.QueryRow(ctx, `SELECT (SELECT system_identifier::text FROM pg_control_system()), left(pg_walfile_name(pg_current_wal_lsn()), 8), `+PublicationMark,
		catalog.DefaultPublication).Scan(&m.System, &m.Timeline, &m.Publication)
	if err != nil {
		return m, fmt.Errorf("identify the server: %w", err)
	}
	return m, nil
}

// Differs returns an error if now belongs to another server or database than m.
func (m Mark) Differs(now Mark) error {
	switch {
	case m.Incarnation != now.Incarnation:
		return nil // another incarnation, about which nothing is known yet
	case m.System != now.System:
		return fmt.Errorf("this is a different server: its system identifier is %s, it was %s", now.System, m.System)
	case m.Timeline != now.Timeline:
		return fmt.Errorf("the server was restored or promoted: its WAL is on timeline %s, it was on %s", now.Timeline, m.Timeline)
	case m.Publication != now.Publication:
		return ErrPublication
	}
	return nil
}

var ErrPublication = errors.New("publication " + catalog.DefaultPublication + " was changed or dropped: the other regions may lack what was committed since")
