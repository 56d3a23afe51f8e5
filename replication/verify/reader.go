package verify

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
)

const (
	// listedMax bounds the rows of one Reading. A range may have grown since it was chosen.
	listedMax = 2 * RowsMax
	// buckets is the number of groups into which the rows of a table without a key fall by their digests.
	buckets = 4096
)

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
	err := r.aside(ctx, func() (err error) {
		if err = r.checkPartitions(ctx, &t); err != nil {
			return err
		}
		if len(t.Key) > 0 {
			if p.Through, err = through(ctx, r.conn, &p, rowsMax, nil); err != nil {
				return err
			}
		}
		p.Count, p.Digest, err = digest(ctx, r.conn, &p)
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
		if err = r.checkPartitions(ctx, p.Table); err != nil {
			return err
		}
		switch {
		case p.Kind == Rows:
			seen.Count, seen.Digest, err = digest(ctx, r.conn, &p)
		case p.Kind != Keys:
			err = fmt.Errorf("cannot read a part of kind %q", p.Kind)
		case len(p.Table.Key) > 0:
			seen.Each, err = keyed(ctx, r.conn, &p, strconv.Itoa(listedMax))
		default:
			seen.Each, err = r.buckets(ctx, p.Table)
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

// checkPartitions refuses a partitioned table some of whose rows are not replicated.
func (r *Reader) checkPartitions(ctx context.Context, t *Table) error {
	if t.Only {
		return nil
	}
	var why string
	err := r.conn.QueryRow(ctx, `
		WITH RECURSIVE member (oid, leaving) AS (
		    SELECT $1::text::regclass::oid, false
		    UNION ALL SELECT i.inhrelid, i.inhdetachpending FROM member m JOIN pg_inherits i ON i.inhparent = m.oid)
		SELECT coalesce(min(CASE WHEN m.leaving THEN 'is being detached' WHEN c.relkind = 'f' THEN 'is a foreign table'
		                         WHEN c.relkind = 'r' AND c.relpersistence = 'u' THEN 'is unlogged' END), '')
		  FROM member m JOIN pg_class c ON c.oid = m.oid`, t.quoted()).Scan(&why)
	if err == nil && why != "" {
		return skipped("one of its partitions %s", why)
	}
	return err
}

// buckets divides a table by the digests of its rows, so that a write changes only one or two of the results.
func (r *Reader) buckets(ctx context.Context, t *Table) ([]Row, error) {
	row, err := rowDigest(ctx, r.conn, t)
	if err != nil {
		return nil, err
	}
	// OFFSET keeps the planner from computing each digest twice.
	return read[Row](ctx, r.conn, t, fmt.Sprintf(`SELECT ARRAY[(d & %d)::text] AS key, count(*) || ' ' || sum(d::numeric) AS digest
		FROM (SELECT %s AS d FROM %s t OFFSET 0) s GROUP BY d & %[1]d`, buckets-1, row, t.from()))
}

func (r *Reader) objects(ctx context.Context, p *Part, seen *Reading) error {
	// A build may begin or end while the definitions are read.
	before, err := r.unsettled(ctx)
	if err != nil {
		return err
	}
	all, err := objects(ctx, r.conn, p.Names, true)
	if err != nil {
		return err
	}
	after, err := r.unsettled(ctx)
	if err != nil {
		return err
	}
	seen.Server, seen.Unsettled = major(r.conn), append(before, after...)
	seen.Release, _, _ = strings.Cut(r.conn.PgConn().ParameterStatus("server_version"), " ") // the rest names the packager
	unsettled := map[[2]string]bool{}
	for _, key := range seen.Unsettled {
		unsettled[[2]string(key)] = true
	}
	all = slices.DeleteFunc(all, func(o Row) bool { return unsettled[[2]string(o.Key)] })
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

// unsettled lists what commands with CONCURRENTLY change in one region before, or without, the log: indexes that
// are invalid or may have been repaired and not sent yet, and the check of a partition that is being detached.
func (r *Reader) unsettled(ctx context.Context) ([][]string, error) {
	rows, err := r.conn.Query(ctx, `
		SELECT ARRAY['index', format('%I.%I', n.nspname, c.relname)]
		  FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid JOIN pg_namespace n ON n.oid = c.relnamespace
		 WHERE c.relkind = 'i' AND (NOT i.indisvalid OR age(c.xmin) BETWEEN 0 AND (SELECT max(age(b.xid::xid)) FROM quorate.index_build b)
		                            AND NOT EXISTS (SELECT FROM quorate.index_build b WHERE c.oid = ANY (b.sent)))
		UNION ALL
		SELECT ARRAY['constraint', format('%I.%I.%I', n.nspname, c.relname, k.conname)]
		  FROM pg_inherits i JOIN pg_class c ON c.oid = i.inhrelid JOIN pg_namespace n ON n.oid = c.relnamespace
		  JOIN pg_constraint k ON k.conrelid = c.oid AND k.contype = 'c'
		 WHERE i.inhdetachpending`)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowTo[[]string])
}
