package verify

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
)

// listedMax bounds the rows of one Reading. A range may have grown since it was chosen.
const listedMax = 2 * RowsMax

// readerSettings keep a Reader to one processor, and end its statement when its sidecar has gone.
const readerSettings = `SET max_parallel_workers_per_gather = 0; SET jit = off; SET lock_timeout = '1s'; SET client_connection_check_interval = '1s';
	SET default_transaction_isolation = 'read committed'`

// Reading is what a Reader has seen of a part.
type Reading struct {
	Problem string `json:"problem,omitempty"` // why it could not be read; empty: it was read
	Count   int64  `json:"count,omitempty"`
	Digest  string `json:"digest,omitempty"` // of everything, for Rows and Objects
	// Each lists rows for Keys: of a table without a key, buckets of rows. It lists the objects for Objects,
	// unless the part has their Digest.
	Each    []Row  `json:"each,omitempty"`
	Server  int    `json:"server,omitempty"`  // for Objects: the major version
	Release string `json:"release,omitempty"` // and the whole version, such as 15.18
	// Unsettled are the keys of objects that this region may rightly have in another state than others.
	// Each leaves them out.
	Unsettled [][]string `json:"unsettled,omitempty"`
}

// Reader reads digests outside the log. It keeps out no writer, commits nothing, and gives up a statement for
// whose locks another session waits.
type Reader struct {
	conn    *pgx.Conn
	connect func(context.Context) (*pgx.Conn, error)
	used    time.Duration // processor time of conn's backend at the last call of Cost
}

// NewReader returns a Reader that must be closed. connect opens a superuser's connection.
func NewReader(ctx context.Context, connect func(context.Context) (*pgx.Conn, error)) (*Reader, error) {
	conn, err := connect(ctx)
	if err != nil {
		return nil, err
	}
	r := &Reader{conn: conn, connect: connect}
	if _, err := conn.PgConn().Exec(ctx, readerSettings).ReadAll(); err != nil {
		r.Close()
		return nil, err
	}
	return r, nil
}

// Close closes the Reader's connection.
func (r *Reader) Close() { closeSoon(r.conn) }

func closeSoon(conn *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	conn.Close(ctx)
}

// Tables is Leader.Tables for all shards.
func (r *Reader) Tables(ctx context.Context) ([]Table, error) { return allTables(ctx, r.conn, "") }

// Log returns the shard whose log orders the commits of a table.
func (r *Reader) Log(ctx context.Context, t *Table) (shard string, err error) {
	err = r.conn.QueryRow(ctx, "SELECT quorate.log_of(quorate.shard_of($1::text::regclass))", t.quoted()).Scan(&shard)
	return shard, err
}

// Next returns the part with the next rows of a table after a key, and their digest. If the table has a primary
// key these are rowsMax at most. Through is nil in the last part. A *SkippedError says that the regions need not
// have the same rows.
func (r *Reader) Next(ctx context.Context, t Table, after []string, rowsMax int) (Part, error) {
	p := Part{Kind: Rows, Table: &t, After: after}
	err := r.aside(ctx, func() error {
		_, err := nextRange(ctx, r.conn, &p, rowsMax, nil)
		return err
	})
	return p, err
}

// Read reads a part that may come from another region.
func (r *Reader) Read(ctx context.Context, p Part) Reading {
	var seen Reading
	err := r.aside(ctx, func() (err error) {
		if p.Kind == Objects {
			return r.objects(ctx, &p, &seen)
		}
		if p.Table, err = find(ctx, r.conn, "", &p); err != nil {
			return err
		}
		if err = checkPartitions(ctx, r.conn, p.Table); err != nil {
			return err
		}
		rows, err := openRows(ctx, r.conn, p.Table)
		if err != nil {
			return err
		}
		switch {
		case p.Kind == Rows:
			seen.Count, seen.Digest, err = rows.digest(ctx, &p)
		case p.Kind != Keys:
			err = fmt.Errorf("cannot read a part of kind %q", p.Kind)
		case len(p.Table.Key) > 0:
			seen.Each, err = rows.list(ctx, &p, listedMax)
		default:
			seen.Each, err = rows.buckets(ctx)
		}
		return err
	})
	if err != nil {
		return Reading{Problem: err.Error()}
	}
	return seen
}

// aside runs read in a transaction that yields to others and is rolled back. An owner's code may have written,
// and a commit in a region that does not lead would be divergent.
func (r *Reader) aside(ctx context.Context, read func() error) error {
	stop := r.yield(ctx)
	_, err := r.conn.PgConn().Exec(ctx, "BEGIN; "+settings).ReadAll()
	if err == nil {
		err = read()
	}
	if yielded := stop(); yielded && err != nil {
		err = errYielded
	}
	if _, failed := r.conn.Exec(ctx, "ROLLBACK"); failed != nil {
		r.Close() // the transaction must not keep its locks
		if err == nil {
			err = failed
		}
	}
	if _, skipped := errors.AsType[*SkippedError](err); skipped || err == nil {
		return err
	}
	return pgsession.RedactError(err)
}

func (r *Reader) objects(ctx context.Context, p *Part, seen *Reading) error {
	all, open, err := settled(ctx, r.conn, func() ([]Row, error) { return objects(ctx, r.conn, p.Names, true) })
	if err != nil {
		return err
	}
	seen.Server, seen.Unsettled = major(r.conn), open
	seen.Release, _, _ = strings.Cut(r.conn.PgConn().ParameterStatus("server_version"), " ") // the rest names the packager
	sum := sha256.New()
	for _, o := range all {
		fmt.Fprintf(sum, "%q %s\n", o.Key, o.Digest)
	}
	seen.Count, seen.Digest = int64(len(all)), fmt.Sprintf("%x", sum.Sum(nil))
	if seen.Digest != p.Digest {
		seen.Each = all
	}
	return nil
}
