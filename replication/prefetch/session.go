package prefetch

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
)

const (
	// answerWithin bounds a login or a query, also if the server hangs.
	answerWithin = 5 * time.Second
	// measureEvery is after how many queries a session measures one again, which is then planned anew.
	measureEvery = 8
	// preparedMax is after how many different queries a session makes way for a new one.
	preparedMax = 200
)

// roomSQL reports whether a quarter of the connections that clients may use is free.
const roomSQL = `SELECT sum(numbackends) <= (current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
		- coalesce(current_setting('reserved_connections', true)::int, 0)) * 3 / 4
	FROM pg_catalog.pg_stat_database`

type session struct {
	conn     *pgx.Conn
	queries  int
	prepared map[string]bool
}

func open(connect Connect) (*session, error) {
	ctx, cancel := context.WithTimeout(context.Background(), answerWithin)
	defer cancel()
	conn, err := connect(ctx, map[string]string{"default_transaction_read_only": "on", "lock_timeout": "1ms", "statement_timeout": "1s", "track_io_timing": "on"})
	if err != nil {
		return nil, err
	}
	var room bool
	if err := conn.QueryRow(ctx, roomSQL).Scan(&room); err != nil || !room {
		pgsession.Close(conn)
		return nil, errors.Join(err, errors.New("the server has too few free connections"))
	}
	return &session{conn: conn, prepared: make(map[string]bool)}, nil
}

func (s *session) close()       { pgsession.Close(s.conn) }
func (s *session) usable() bool { return !s.conn.IsClosed() && len(s.prepared) < preparedMax }

// run runs a query. It returns what that has read if measure is set, and now and then besides.
func (s *session) run(q query, measure bool) reads {
	ctx, cancel := context.WithTimeout(context.Background(), answerWithin)
	defer cancel()
	measure = measure || s.queries%measureEvery == 0
	s.queries++
	if measure {
		result := s.conn.PgConn().ExecParams(ctx, "EXPLAIN (ANALYZE, BUFFERS, COSTS OFF, TIMING OFF, FORMAT JSON) "+q.sql, q.params, nil, nil, nil).Read()
		var explained []struct{ Plan reads }
		if len(result.Rows) == 1 && json.Unmarshal(result.Rows[0][0], &explained) == nil && len(explained) == 1 {
			return explained[0].Plan
		}
	} else if described, err := s.conn.Prepare(ctx, q.sql, q.sql); err == nil {
		s.prepared[q.sql] = true
		_, _ = s.conn.PgConn().ExecPrepared(ctx, described.Name, q.params, nil, nil).Close() // nothing depends on it
	}
	return reads{}
}

// reads are the pages that a query has not found in the server's buffers, as EXPLAIN reports them.
type reads struct {
	Pages          int     `json:"Shared Read Blocks"`
	Millis         float64 `json:"Shared I/O Read Time"`
	MillisBefore17 float64 `json:"I/O Read Time"`
}

// A page comes from the kernel's cache in a few microseconds, and from no disk in less than slowPage. Waits matter
// from slowRow on, which is about what it costs to write a row.
const (
	slowPage = 50 * time.Microsecond
	slowRow  = 20 * time.Microsecond
)

// slow reports whether the reads for so many rows have waited for a disk.
func (r reads) slow(rows int) bool {
	took := time.Duration((r.Millis + r.MillisBefore17) * float64(time.Millisecond))
	return r.Pages > 0 && took >= time.Duration(r.Pages)*slowPage && took >= time.Duration(rows)*slowRow
}
