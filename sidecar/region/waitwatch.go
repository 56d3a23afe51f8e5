package region

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard"
	"quorate/tick"
	"quorate/tracing/wait"
)

// watchWaits has a leader that exports spans ask its server for what the stream does not show, until ctx ends: how far
// the WAL is on disk, which sessions run COMMIT, and which still wait after their confirmation. A failure costs only
// that knowledge, so it does not end the connection.
func (c *connection) watchWaits(ctx context.Context) error {
	leads := func() bool {
		return slices.ContainsFunc(c.shards.Running(), func(s *shard.Shard) bool { return !s.Proposing().IsZero() })
	}
	for c.shards.Traces() && ctx.Err() == nil {
		c.mu.Lock()
		wanted := leads()
		c.mu.Unlock()
		if wanted {
			if err := c.sampleWaits(ctx, leads); err != nil && ctx.Err() == nil {
				c.log.Debug("cannot look at the server's commits, retrying", "err", err)
			}
		}
		select {
		case <-ctx.Done():
		case <-tick.After(tick.Idle):
		}
	}
	return nil
}

// sampleWaits returns when the region no longer leads. It calls leads under mu.
func (c *connection) sampleWaits(ctx context.Context, leads func() bool) error {
	conn, err := c.server.Connect(ctx, purpose.WaitWatch)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	for wanted := true; wanted && ctx.Err() == nil; {
		asked := time.Now()
		flushed, sessions, err := lookAtCommits(ctx, conn, c.cfg.Postgres.ApplicationName)
		if err != nil {
			return err
		}
		answered := time.Now()
		c.mu.Lock()
		c.shards.Waits().Flushed(flushed, asked, answered)
		c.shards.SawSessions(sessions, asked)
		wanted = leads()
		c.mu.Unlock()
		if len(sessions) > 0 { // The gauge does not see a transaction before its WAL is on disk.
			_ = tick.Sleep(ctx, wait.LookEvery) // The loop ends with ctx.
			continue
		}
		pause, cancel := c.server.Gauge.Pause(ctx, wait.LookEvery)
		<-pause.Done()
		cancel()
	}
	return nil
}

// commitsQuery has a row for each client whose transaction has written, and at least one row. No statement's text leaves the server.
const commitsQuery = `
SELECT pg_catalog.pg_current_wal_flush_lsn()::text, a.backend_xid::text::bigint,
       CASE WHEN a.state = 'active' AND a.query COLLATE "C" ~* '^\s*(commit|end)\M[^;]*;?\s*$' THEN a.query_start END, coalesce(a.wait_event = 'SyncRep', false)
  FROM (SELECT) one LEFT JOIN pg_catalog.pg_stat_get_activity(NULL) a
    ON a.backend_xid IS NOT NULL AND a.backend_type = 'client backend' AND pg_catalog.split_part(a.application_name, ' ', 1) <> $1`

// lookAtCommits leaves out the sidecar's own sessions, whose names begin with a prefix.
func lookAtCommits(ctx context.Context, conn *pgx.Conn, ownPrefix string) (entry.LSN, wait.Sessions, error) {
	var (
		flushed    string
		xid        *uint32
		committing *time.Time
		waiting    bool
	)
	sessions := wait.Sessions{}
	rows, _ := conn.Query(ctx, commitsQuery, ownPrefix) // ForEachRow returns the error.
	_, err := pgx.ForEachRow(rows, []any{&flushed, &xid, &committing, &waiting}, func() error {
		session := wait.Session{Waiting: waiting}
		if committing != nil {
			session.Committing = *committing
		}
		if xid != nil {
			sessions[*xid] = session
		}
		return nil
	})
	if err != nil {
		return 0, nil, err
	}
	position, err := pglogrepl.ParseLSN(flushed)
	return position, sessions, err
}
