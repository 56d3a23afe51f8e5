package region

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/sequence"
	"quorate/replication/wal"
	"quorate/sidecar/pgserver"
	"quorate/sidecar/placement"
	"quorate/sidecar/shard"
)

const (
	sampleInterval = 100 * time.Millisecond // while nothing waits for a sample
	drawsEvery     = 20 * time.Millisecond  // interval between checks for nextval calls where the region does not lead; a COMMIT there waits for the next
	sampleRetry    = 10 * time.Millisecond  // after a failed sample, because commits wait for the next one
)

// sampleSequences covers pending positions by sequence samples: a position is confirmed
// only when a chosen mark covers a sample taken after the position arrived. One
// sample serves all positions that wait for one.
func (c *connection) sampleSequences(ctx context.Context) error {
	r, sampler, tail, gauge := c.region, c.sampler, &c.wal, &c.server.Gauge
	var told *shard.Scope // of the last sample; nil: the next one reads all sequences
	var sampled time.Time
	var need wal.Need // of the last sample
	unaskedDue := gauge.Due()
	refusing := pgserver.PeriodicCheck{What: "check for sessions that call nextval here", Within: pgserver.CheckWithin, Log: r.log}
	sampling := pgserver.PeriodicCheck{What: "sample sequences", Within: pgserver.CheckWithin, Log: r.log}
	for {
		var upTo uint64
		var sc shard.Scope
		idle, cancel := gauge.Pause(ctx, sampleInterval)
		err := r.mu.Await(idle, func() bool {
			upTo = r.ledger.Arrivals
			due := r.ledger.SampleDue() && r.shards.Directory().Decided()
			if due {
				sc = r.shards.Directory().Scope()
			}
			return due
		})
		cancel()
		if ctx.Err() != nil {
			return nil
		}
		if replaced, err := c.renewSampling(ctx); err != nil {
			return endOf(ctx, err)
		} else if replaced {
			told = nil
		}
		draws := c.nextvalConn
		if err != nil {
			// No position waits. Values may still have been handed out under the WAL
			// record of another session's nextval; the marks are kept ahead of them.
			r.mu.Lock()
			sc = r.shards.Directory().Scope()
			wanted := r.ledger.Coverage.Needed && (len(sc.Led) > 0 || r.shards.Directory().Decided())
			r.mu.Unlock()
			// The WAL has a record of each move, so an unchanged server needs no sample.
			if !wanted || told != nil && sc.Same(*told) && !unaskedDue() {
				continue
			}
		}
		led, tracker := sc.Led, sc.Tracker
		if sc.Follows && (err == nil || len(led) > 0) {
			// This region follows: its clients must not see values that the leader
			// hands out as well.
			ended, err := catalog.EndDraws(ctx, draws, catalog.Schemas(sc.Elsewhere))
			r.noteDraws(r.log, ended)
			if ended := refusing.Outcome(draws, err); ended != nil {
				return endOf(ctx, ended)
			}
			if err == nil && len(led) == 0 {
				r.cover(upTo)
			}
			// A region that leads nothing samples only to find stray draws, and less often.
			if err != nil || len(led) == 0 && time.Since(sampled) < sampleInterval {
				select {
				case <-time.After(drawsEvery):
					continue
				case <-ctx.Done():
					return nil
				}
			}
		}
		r.mu.Lock()
		if len(led) > 0 {
			r.ledger.Coverage.Sampling = upTo
		}
		ddl := slices.Clone(r.ledger.Coverage.DDL)
		r.mu.Unlock()
		if tracker == nil && len(led) > 0 { // deposed a moment ago
			continue
		}
		// Earlier samples left out what was not in their scope.
		// Only the first sample for an arrival can do with what was read for the roles.
		need = wal.Need{Tail: tail, Arrival: upTo, Now: err != nil || upTo == need.Arrival || len(ddl) > 0}
		take := func(ctx context.Context, changed bool) (sequence.Sample, error) {
			return sampler.MovedFor(ctx, need, changed)
		}
		if told != nil && len(told.Led) == 0 && len(led) > 0 {
			take = func(ctx context.Context, _ bool) (sequence.Sample, error) { return sampler.Recall(ctx) } // the first commit of the term waits for it
		} else if told == nil || !sc.Same(*told) {
			take = func(ctx context.Context, _ bool) (sequence.Sample, error) { return sampler.Sample(ctx) }
		}
		sample, visible, err := sampleBehind(ctx, sampler, ddl, take)
		sampled = time.Now()
		if ended := sampling.Outcome(sampler, err); ended != nil {
			return endOf(ctx, ended)
		}
		if err != nil {
			select {
			case <-time.After(sampleRetry):
				continue
			case <-ctx.Done():
				return nil
			}
		}
		r.mu.Lock()
		if !r.shards.Directory().Within(sc) {
			r.mu.Unlock()
			told = nil // the moves in this sample are lost
			continue
		}
		r.mu.Unlock()
		told = &sc
		if sc.Follows {
			if ended := refusing.Outcome(draws, r.useUpStrays(ctx, draws, sample, catalog.Schemas(sc.Elsewhere))); ended != nil {
				return endOf(ctx, ended)
			}
		}
		r.mu.Lock()
		if within := r.shards.Directory().Within(sc); !within || len(led) == 0 {
			r.mu.Unlock()
			if !within {
				told = nil
			}
			continue
		}
		sample = r.shards.Directory().SampleOf(sample, led)
		marks := r.shards.Directory().MarksByLog(tracker.Need(sample))
		r.ledger.Coverage.DDL = slices.DeleteFunc(r.ledger.Coverage.DDL, func(xid uint64) bool { return slices.Contains(visible, xid) })
		if len(r.ledger.Coverage.DDL) == 0 {
			// Nothing needs to be covered until a commit with DDL is captured, except
			// what was requested since the sample began.
			r.ledger.Coverage.Needed = sampler.Any() || r.ledger.Coverage.Wanted > upTo
		}
		r.mu.Unlock()
		if len(marks) > 0 {
			gauge.Changed() // the Tracker may have more to mark at the next sample
			if err := shard.ProposeMarks(ctx, led, marks); err != nil {
				if !errors.Is(err, paxosgroup.ErrNotLeader) {
					return endOf(ctx, fmt.Errorf("propose sequence marks: %w", err))
				}
				if err := r.mu.Await(ctx, func() bool { return !placement.Held(led) }); err != nil {
					return nil
				}
				continue
			}
			var covered bool
			err := r.mu.Await(ctx, func() bool {
				covered = r.shards.Marks().Tracker == tracker && tracker.Covered(sample)
				return covered || !r.shards.Directory().Within(sc)
			})
			if err != nil {
				return nil
			}
			if !covered {
				continue // the term was lost, or the marks were requested again
			}
		}
		r.mu.Lock()
		same := r.shards.Marks().Tracker == tracker
		r.mu.Unlock()
		if same && !sc.Partial {
			r.cover(upTo)
		}
	}
}

// noteDraws logs and counts the sessions of some database that were terminated because they had called nextval.
func (r *Region) noteDraws(log *slog.Logger, ended int) {
	if ended > 0 {
		r.endedDraws.Add(uint64(ended))
		log.Warn("terminated sessions that called nextval: this region does not lead, and the leader hands out the same values. "+
			"Call nextval on the leader, and turn default_transaction_read_only off only for roles that need temporary tables here", "sessions", ended)
	}
}

// useUpStrays looks at the sequences that have moved although another region leads them. Usually a
// mark did that. But a nextval whose session was not ended, because it rolled back or did not wait,
// leaves values that further calls would get without a COMMIT that can be refused.
func (r *Region) useUpStrays(ctx context.Context, conn *pgx.Conn, sample sequence.Sample, elsewhere catalog.Schemas) error {
	var moved []uint32
	for _, s := range sample.States {
		if elsewhere.Has(s.Schema) && (!sample.Whole || s.LogCount > 0) {
			moved = append(moved, s.OID)
		}
	}
	names, err := catalog.UseUpDrawn(ctx, conn, moved)
	if len(names) > 0 && !sample.Whole { // else this region may have led them until now
		r.log.Warn("a session called nextval where the sequence is not led, and did not commit: the leader hands out the same values", "sequences", names)
	}
	return err
}

// sampleBehind samples with take, which learns whether the schema has changed. It also returns which
// of the transactions that changed the schema have a known outcome, because a new or
// renamed sequence is visible only after its COMMIT is released.
func sampleBehind(ctx context.Context, sampler *sequence.Sampler, ddl []uint64, take func(context.Context, bool) (sequence.Sample, error)) (sample sequence.Sample, visible []uint64, err error) {
	if len(ddl) > 0 {
		if visible, err = sampler.Visible(ctx, ddl); err != nil {
			return sample, nil, err
		}
	}
	sample, err = take(ctx, len(visible) > 0)
	return sample, visible, err
}

// RestoreSequences implements shard.Connection.
func (c *connection) RestoreSequences(ctx context.Context, conn *pgx.Conn, in sequence.Schemas) error {
	if err := c.sampler.ForgetUnmoved(ctx, conn, in); err != nil {
		return err
	}
	return sequence.Restore(ctx, conn, in)
}

func (r *Region) cover(upTo uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ledger.Coverage.Covered = max(r.ledger.Coverage.Covered, upTo)
	r.Confirm()
	r.mu.Notify()
}
