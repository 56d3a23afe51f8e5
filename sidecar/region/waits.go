package region

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"quorate/replication/capture"
	"quorate/replication/entry"
	"quorate/sidecar/cluster/ledger"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard"
	"quorate/sidecar/status/health"
	"quorate/tick"
	"quorate/tracing/wait"
)

// The functions below tell package wait what keeps this region's commits waiting.

// stampsOf begins the stamps of a commit that capture has received completely.
func stampsOf(times capture.Times, h entry.Header) *shard.Stamps {
	return &shard.Stamps{
		Header: h, Committed: times.Committed, Sent: times.Sent, Received: times.Received, Merged: times.Merged, Captured: time.Now(),
	}
}

// noteHold records why nothing more can be confirmed. The caller holds mu.
func (r *Region) noteHold(cause wait.Cause, commit *wait.Commit) {
	if waits := r.shards.Waits(); !waits.Holds(cause, commit) {
		waits.Hold(cause, commit, time.Now())
	}
}

// noteObstacle records what the first pending position waits for. The caller holds mu.
func (r *Region) noteObstacle() {
	switch r.ledger.Obstacle() {
	case ledger.NoObstacle:
		r.noteHold(wait.Unexplained, nil)
	case ledger.NotEffective:
		var commit *wait.Commit
		if stamps := r.ledger.Pending[0].Note; stamps != nil {
			commit = &stamps.Commit
		}
		r.noteHold(wait.EarlierCommit, commit)
	case ledger.NotCovered:
		r.noteHold(wait.Sequences, nil)
	case ledger.NotVetted:
		r.noteHold(wait.WALSearch, nil)
	}
}

// DatabaseName implements shard.Database.
func (r *Region) DatabaseName(db entry.Database) string {
	if first := r.firstDatabase.Load(); db == 0 && first != nil {
		return *first
	}
	for _, further := range r.Databases() {
		if further.ID == db {
			return further.Name
		}
	}
	return ""
}

// NoteFailover implements routing.Shards.
func (r Routes) NoteFailover(f wait.Failover) { r.region.shards.NoteFailover(f) }

// NoteAnswer implements routing.Shards.
func (r Routes) NoteAnswer(region string, a wait.Answer, took time.Duration) {
	r.region.shards.NoteAnswer(region, a, took)
}

// noteBraked records that the brake has slowed some transactions in an interval, and whose pace they had to keep.
func (r *Region) noteBraked(xids []uint64, from, to time.Time, paceOf string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.shards.Waits().Braked(xids, from, to, paceOf)
}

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

// The server sends commits in the order of its WAL. So after a statement that no brake has slowed, such as CREATE TABLE AS,
// every commit waits until that statement's WAL is decoded. To end its session would not shorten this, so HEALTH only names it.

const (
	backlogBytesMin = 16 << 20
	backlogReported = 5 * time.Second
)

// backlog follows how long commits have waited behind WAL that is not captured yet.
type backlog struct{ since time.Time }

// observe takes one look at the server, and returns what HEALTH is to show.
func (b *backlog) observe(now time.Time, commitWaits bool, flushed, captured entry.LSN) (_ health.Problem, shown bool) {
	switch {
	case !commitWaits || captured == 0 || flushed < captured+backlogBytesMin:
		b.since = time.Time{}
	case b.since.IsZero():
		b.since = now
	case now.Sub(b.since) >= backlogReported:
		text := fmt.Sprintf("commits have waited %v for PostgreSQL to decode and send up to %d MiB of WAL, as after a bulk statement",
			now.Sub(b.since).Round(time.Second), uint64(flushed-captured)>>20)
		return health.Of(text, "psql -d postgres -c 'SELECT application_name, pg_current_wal_lsn() - sent_lsn AS bytes_left FROM pg_stat_replication'"), true
	}
	return health.Problem{}, false
}

// noteBlockers names in HEALTH the sessions whose locks keep all commits waiting.
func (r *Region) noteBlockers(blockers []pgserver.Blocker) {
	var problems []health.Problem
	for _, b := range blockers {
		text := fmt.Sprintf("all commits wait for a lock that process %d (application %q) holds on a system catalog", b.Process, b.Application)
		problems = append(problems, health.Of(text, fmt.Sprintf("psql -d postgres -c 'SELECT pg_terminate_backend(%d)'", b.Process)))
	}
	r.health.Set(health.CommitsBlocked, problems...)
}
