package catalog

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
)

// State is what one region's views show about a shard.
type State struct {
	Shard             string        `json:"-"`
	Region            string        `json:"region"` // this region
	Role              string        `json:"role"`
	Leader            string        `json:"leader"` // region; "" if none is known
	Ballot            string        `json:"ballot"`
	LeaseLeftSeconds  float64       `json:"lease_left_seconds"`
	Chosen            uint64        `json:"chosen"`
	Applied           uint64        `json:"applied"` // visible to readers, and never more than they can see
	LagSlots          uint64        `json:"lag_slots"`
	LagSeconds        float64       `json:"lag_seconds"`
	Health            string        `json:"health"`
	Synchronous       bool          `json:"synchronous"`
	DurabilityRegions int           `json:"durability_regions"` // number of regions that can be lost for good without losing an acknowledged commit
	Phase1Quorum      int           `json:"phase1_quorum"`
	Phase2Quorum      int           `json:"phase2_quorum"`
	LogRoom           int64         `json:"log_room,omitempty"` // how many bytes of the log one transaction may take; 0: not known
	Regions           []RegionState `json:"regions"`
}

// RegionState is what this region knows about one region, itself included.
type RegionState struct {
	Region      string     `json:"region"`
	Kind        string     `json:"kind"` // voter, witness, learner, gateway
	Role        string     `json:"role"`
	Chosen      uint64     `json:"chosen"`
	Applied     uint64     `json:"applied"`
	LagSlots    uint64     `json:"lag_slots"`
	LagSeconds  float64    `json:"lag_seconds"`
	Health      string     `json:"health"`
	HealthCodes []string   `json:"health_codes,omitempty"`
	LastHeard   *time.Time `json:"last_heard,omitempty"`
	LogHolds    []LogHold  `json:"log_holds,omitempty"`
}

// LogHold is something that keeps a region's log from being truncated.
type LogHold struct {
	Kind       string `json:"kind"`
	Name       string `json:"name,omitempty"`
	After      uint64 `json:"after_slot"`
	Bytes      uint64 `json:"bytes"`
	AgeSeconds uint64 `json:"age_seconds"`
}

// Publish shows states in the views, in place of the previous ones of their shards. It runs every second, so it is
// one statement: conn must be one of the sidecar's sessions, which may write and whose commits do not wait.
func Publish(ctx context.Context, conn *pgx.Conn, states ...State) error {
	shards, packed := make([]string, len(states)), make([]string, len(states))
	for i, s := range states {
		if s.Regions == nil {
			s.Regions = []RegionState{}
		}
		b, err := json.Marshal(s)
		if err != nil {
			return fmt.Errorf("encode the state of shard %s: %w", s.Shard, err)
		}
		shards[i], packed[i] = s.Shard, string(b)
	}
	_, err := conn.Exec(ctx, `INSERT INTO quorate.published (shard, at, state)
		SELECT s.shard, clock_timestamp(), s.state::jsonb FROM unnest($1::text[], $2::text[]) s (shard, state)
		ON CONFLICT (shard) DO UPDATE SET at = excluded.at, state = excluded.state
			|| jsonb_build_object('applied', greatest((published.state->>'applied')::bigint, (excluded.state->>'applied')::bigint))
		RETURNING quorate.note_reached(CASE WHEN shard = quorate.shard() THEN (state->>'applied')::bigint END)`, shards, packed)
	if err != nil {
		return fmt.Errorf("publish the state of shards %s: %w", strings.Join(shards, ", "), err)
	}
	return nil
}

// PublishApplied shows that this region has applied a shard's log up to a slot. Before a
// region takes writes it says so of its own term's opening: quorate.transaction_id names the
// published slot, and quorate.outcome takes every later opening for the end of the term in
// which the transaction ran.
func PublishApplied(ctx context.Context, conn *pgx.Conn, shard string, slot uint64) error {
	b := &pgx.Batch{}
	b.Queue(`INSERT INTO quorate.published AS p (shard, at, state) VALUES ($1, clock_timestamp(), jsonb_build_object('applied', $2::bigint))
		ON CONFLICT (shard) DO UPDATE SET state = p.state || excluded.state WHERE (p.state->>'applied')::bigint < $2`, shard, int64(slot))
	b.Queue("SELECT quorate.note_reached(CASE WHEN $1 = quorate.shard() THEN $2::bigint END)", shard, int64(slot))
	if err := commitAllLocally(ctx, conn, b); err != nil {
		return fmt.Errorf("publish what is applied of shard %s: %w", shard, err)
	}
	return nil
}

// commitLocally runs one statement in a transaction that does not wait for synchronous
// replication. Once its plan is cached this takes one round trip.
func commitLocally(ctx context.Context, conn *pgx.Conn, sql string, args ...any) error {
	one := &pgx.Batch{}
	one.Queue(sql, args...)
	return commitAllLocally(ctx, conn, one)
}

// commitAllLocally does the same with several statements.
func commitAllLocally(ctx context.Context, conn *pgx.Conn, statements *pgx.Batch) error {
	b := &pgx.Batch{}
	b.Queue("BEGIN READ WRITE")
	b.Queue("SET LOCAL synchronous_commit = local")
	b.QueuedQueries = append(b.QueuedQueries, statements.QueuedQueries...)
	b.Queue("COMMIT")
	if err := conn.SendBatch(ctx, b).Close(); err != nil {
		if conn.PgConn().TxStatus() != 'I' && !conn.IsClosed() {
			_, _ = conn.Exec(ctx, "ROLLBACK") // the first error is the one to return
		}
		return err
	}
	return nil
}
