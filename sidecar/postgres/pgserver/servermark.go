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
	// A copy of the database has all of its records, and the position of replay belongs to the server. So only these tell it from
	// the database itself. They are empty in the mark of an earlier version.
	Database uint32 `json:"database,omitempty"` // its oid
	Directory
}

// Directory tells a database from a copy that was given its oid, because the copy's directory is newer. The time counts
// only at the same Place, because a server's files may be moved while it is down. A newer time proves an exchange only in the
// same Run, because recovery from a crash repeats each CREATE DATABASE since the last checkpoint.
type Directory struct {
	Place   string `json:"place,omitempty"` // the server's start, and the path
	Run     int64  `json:"run,omitempty"`   // the checkpointer's start in microseconds, which changes when a backend crashes
	Created string `json:"created,omitempty"`
}

// ReadDirectory returns that of the session's database.
func ReadDirectory(ctx context.Context, conn *pgx.Conn) (d Directory, err error) {
	err = conn.QueryRow(ctx, `SELECT concat(extract(epoch FROM pg_postmaster_start_time()), ' ', directory),
			(SELECT coalesce(1e6 * extract(epoch FROM max(backend_start)), 0)::int8 FROM pg_stat_get_activity(NULL) WHERE backend_type = 'checkpointer'),
			concat(extract(epoch FROM (pg_stat_file(directory || 'PG_VERSION', true)).modification))
		FROM regexp_replace(pg_relation_filepath('pg_class'), '[^/]*$', '') directory`).Scan(&d.Place, &d.Run, &d.Created)
	if err != nil {
		return d, fmt.Errorf("identify the database's directory: %w", err)
	}
	return d, nil
}

// Newer reports whether the directory was made again since d was read, for another database or by recovery.
func (d Directory) Newer(now Directory) bool {
	return d.Place == now.Place && d.Created != now.Created
}

// Remade reports whether another database is known to have taken the directory since d was read.
func (d Directory) Remade(now Directory) bool {
	return d.Newer(now) && d.Run == now.Run
}

// Same reports whether that is known not to have happened. After a restart, and after some crashes, neither is known.
func (d Directory) Same(now Directory) bool {
	return d.Place == now.Place && d.Created == now.Created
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
	err := conn.QueryRow(ctx, `SELECT (SELECT system_identifier::text FROM pg_control_system()), left(pg_walfile_name(pg_current_wal_lsn()), 8), `+PublicationMark+`,
			(SELECT oid FROM pg_database WHERE datname = current_database())`,
		catalog.DefaultPublication).Scan(&m.System, &m.Timeline, &m.Publication, &m.Database)
	if err == nil {
		m.Directory, err = ReadDirectory(ctx, conn)
	}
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
	case m.Database != 0 && m.Database != now.Database || m.Remade(now.Directory):
		return ErrExchanged
	case m.Publication != now.Publication:
		return ErrPublication
	case m.Timeline != now.Timeline:
		return fmt.Errorf("%w: its WAL is on timeline %s, it was on %s", ErrRestored, now.Timeline, m.Timeline)
	}
	return nil
}

var ErrPublication = errors.New("publication " + catalog.DefaultPublication + " was changed or dropped: the other regions may lack what was committed since")

// ErrRestored says that the whole server is at another point of its own history, so that its position of replay fits its rows.
var ErrRestored = errors.New("the server was restored or promoted")

// ErrExchanged says that a database is not the one that the position of replay belongs to.
var ErrExchanged = errors.New("the database was exchanged for a copy, or dropped and restored")
