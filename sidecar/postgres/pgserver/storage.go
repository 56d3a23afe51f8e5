package pgserver

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sys/unix"

	"quorate/replication/durable"
	"quorate/replication/ownname"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// defaultTablespace is the OID of pg_default.
const defaultTablespace = 1663

// ampleBytes of free space spare the data directory a trial.
const ampleBytes = 1 << 20

// surveyWithin bounds the use of the maintenance connection, for which others wait.
const surveyWithin = 5 * time.Second

// ErrUnwritable says that a tablespace has taken no file.
var ErrUnwritable = errors.New("the server cannot create a file there")

// Storage tries whether the server can write outside its WAL: in the tablespaces of the replicated databases, and in
// the data directory, where a promotion rewrites postgresql.auto.conf. It has the server write a temporary file, which
// needs no WAL, no catalog and no lock. A server without tablespaces whose disk is seen to have room is not asked.
// One goroutine at a time may use a Storage.
type Storage struct {
	server *Server
	conn   *pgx.Conn // nil: none is open

	directory   string // of the server's data
	tablespaces bool   // the server has some besides its own two
	inDoubt     bool   // the data directory has not taken a write since the last survey
}

// NewStorage returns a Storage that has nothing to try before its first survey.
func (db *Server) NewStorage() *Storage { return &Storage{server: db} }

// Survey finds out where the server writes.
func (s *Storage) Survey(ctx context.Context) error {
	s.inDoubt = true
	ctx, cancel := context.WithTimeout(ctx, surveyWithin)
	defer cancel()
	return s.server.withMaintenance(ctx, func(conn *pgx.Conn) error {
		return conn.QueryRow(ctx, "SELECT current_setting('data_directory'), EXISTS (SELECT FROM pg_tablespace WHERE oid >= 16384)").Scan(&s.directory, &s.tablespaces)
	})
}

// Write returns when the server has written wherever that is due. It calls begins before it touches a disk.
func (s *Storage) Write(ctx context.Context, begins func()) error {
	short := s.mayBeShort()
	if !short && !s.tablespaces {
		s.Close()
		return nil
	}
	err := s.connect(ctx)
	if err == nil {
		begins()
		err = s.writeInTablespaces(ctx)
	}
	if err == nil && short {
		err = s.writeIn(ctx, "pg_default", defaultTablespace)
		s.inDoubt = err != nil
	}
	if s.conn != nil && s.conn.IsClosed() {
		s.Close()
	}
	return err
}

// mayBeShort reports whether the data directory needs a trial. One that this process cannot see gets one after each survey.
func (s *Storage) mayBeShort() bool {
	var disk unix.Statfs_t
	if s.server.main.Load() == nil || unix.Statfs(s.directory, &disk) != nil {
		return s.inDoubt
	}
	return disk.Bavail*uint64(disk.Bsize) < ampleBytes || disk.Files > 0 && disk.Ffree == 0
}

func (s *Storage) connect(ctx context.Context) (err error) {
	if s.conn != nil {
		return nil
	}
	if s.conn, err = s.server.ConnectToServer(ctx, purpose.Storage); err != nil {
		return err
	}
	if _, err = s.conn.Exec(ctx, "SET work_mem = '64kB'; SET log_temp_files = -1; SET temp_file_limit = -1"); err != nil {
		s.Close()
	}
	return err
}

func (s *Storage) writeInTablespaces(ctx context.Context) error {
	if !s.tablespaces {
		return nil
	}
	rows, _ := s.conn.Query(ctx, `SELECT DISTINCT t.oid, t.spcname FROM pg_tablespace t, pg_database d
		WHERE t.oid >= 16384 AND (d.datname = $1 OR d.oid IN (SELECT datoid FROM pg_replication_slots WHERE slot_name ~ '`+ownname.FurtherSlot+`'))
		  AND d.oid IN (SELECT pg_tablespace_databases(t.oid))`, s.server.DatabaseName())
	used, err := pgx.CollectRows(rows, pgx.RowToStructByPos[struct {
		OID  uint32
		Name string
	}])
	if err != nil {
		return fmt.Errorf("list the tablespaces of the database: %w", err)
	}
	for _, t := range used {
		if err := s.writeIn(ctx, t.Name, t.OID); err != nil {
			return err
		}
		// The file may never have left the cache. SQL cannot flush it, so this is done from here where that is allowed.
		dirs, _ := filepath.Glob(filepath.Join(s.directory, "pg_tblspc", fmt.Sprint(t.OID), "PG_*", "pgsql_tmp"))
		for _, dir := range dirs {
			_ = durable.SyncDir(dir)
		}
	}
	return nil
}

// writeIn has the server store a result that is a little larger than work_mem. A server that cannot create the file
// in the tablespace takes another one without a word, so the statement counts the files of its session there. They are
// counted before too, because a file system that becomes read-only during an attempt keeps that attempt's file.
func (s *Storage) writeIn(ctx context.Context, tablespace string, oid uint32) error {
	count := fmt.Sprintf("SELECT count(*) FROM pg_ls_tmpdir(%d) WHERE starts_with(name, 'pgsql_tmp' || pg_backend_pid() || '.')", oid)
	results, err := s.conn.PgConn().Exec(ctx, fmt.Sprintf("SET temp_tablespaces = %s; %s; SELECT (%[2]s) FROM generate_series(1, 4000) LIMIT 1",
		quoted(tablespace), count)).ReadAll()
	if err == nil && bytes.Equal(results[1].Rows[0][0], results[2].Rows[0][0]) {
		err = ErrUnwritable
	}
	if err != nil {
		return fmt.Errorf("write a temporary file in tablespace %s: %w", tablespace, err)
	}
	return nil
}

// Close ends the session, if there is one. The Storage stays usable.
func (s *Storage) Close() {
	if s.conn == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	s.conn.Close(ctx)
	s.conn = nil
}
