package shard

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/replication/capture"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/sidecar/cluster"
	"quorate/sidecar/pgserver"
)

// Main orders the commits of all schemas that belong to no other shard, and says in its
// log where those of the others are ordered: see entry.Placement. A folded shard has its
// commits in main's log, and its own log rests.

// isMain reports whether the shard is main.
func (s *Shard) isMain() bool { return s == s.known[0] }

// apart reports whether the shard's log orders its commits. The caller holds mu.
func (s *Shard) apart() bool { return s.isMain() || s.placed.Apart }

// logOf returns the shard whose log orders the changes in a schema. The caller holds mu.
func (r *Region) logOf(schema string) *Shard {
	for _, s := range r.known[1:] {
		if s.placed.Apart && slices.Contains(s.placed.Schemas, schema) {
			return s
		}
	}
	return r.known[0]
}

// folded lists the shards whose commits are in main's log. The caller holds mu.
func (r *Region) folded() []*Shard {
	var folded []*Shard
	for _, s := range r.known[1:] {
		if !s.placed.Apart {
			folded = append(folded, s)
		}
	}
	return folded
}

// named returns a shard; nil if there is none of that name. The caller holds mu.
func (r *Region) named(name string) *Shard {
	i := slices.IndexFunc(r.known, func(s *Shard) bool { return s.name == name })
	if i < 0 {
		return nil
	}
	return r.known[i]
}

// Find returns a shard that takes part.
func (r *Region) Find(name string) (*Shard, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if s := r.named(name); s != nil && slices.Contains(r.shards, s) {
		return s, nil
	}
	return nil, fmt.Errorf("no shard %q: paxosctl shard list names them", name)
}

// oneLog is a capture.Config's OneLog.
func (r *Region) oneLog(schema, other string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.logOf(schema) == r.logOf(other)
}

// torn is a capture.Config's Torn. No log can hold such a commit whole, unless both shards
// had the same log when it was made and PostgreSQL only sends it again.
func (r *Region) torn(b capture.Begin, other string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if slices.ContainsFunc(r.shards, func(s *Shard) bool { return s.own.has(b) || b.CommitLSN < s.repaired }) {
		return
	}
	r.condemn(fmt.Sprintf("transaction %d has written in shards %s and %s, past the fence", b.Xid, r.logOf(b.Schema).name, r.logOf(other).name))
}

// committedIn returns the shard whose log has a commit that PostgreSQL sends again: if the
// shard was placed elsewhere since, that is not the one where its commits belong now. The
// caller holds mu.
func (r *Region) committedIn(s *Shard, b capture.Begin) *Shard {
	for _, other := range r.shards {
		if other != s && other.own.has(b) {
			return other
		}
	}
	return s
}

// learnPlacement takes in an entry about a shard, from main's log or from the shard's own.
// The caller holds mu.
func (r *Region) learnPlacement(slot paxosgroup.Slot, p *entry.Placement) {
	s := r.named(p.Shard)
	if s == nil {
		s = r.include(cluster.ShardRecord{Name: p.Shard, Number: p.Number, Schemas: p.Schemas, Leader: p.Leader, Members: p.Members})
	}
	was := s.placed.Decided
	s.placed.Learn(slot, p)
	if s.placed.Decided != was && s.placed.Decided > s.recorded {
		s.opened = opening{} // what this region committed in an earlier placement does not go on
	}
	if s.placed.Decided != was {
		s.releasedIn = paxosgroup.Ballot{}
	}
	r.forgetMarks(s)
	r.placings++
	r.turn()
}

// include adds a shard that has yet to take part. The caller holds mu.
func (r *Region) include(record cluster.ShardRecord) *Shard {
	s := newShard(r, record.Name, paxosgroup.GroupID(record.Number))
	s.placed = record
	r.known = append(r.known, s)
	return s
}

// assemble has every shard take part in its group: those that are known from the start,
// and those that are made later. It also saves what was learned of them.
func (r *Region) assemble(ctx context.Context, member *cluster.Member) error {
	for {
		var records []cluster.ShardRecord
		var absent *Shard
		var placings uint64
		err := r.await(ctx, func() bool {
			absent = nil
			if len(r.shards) < len(r.known) {
				absent = r.known[len(r.shards)]
			}
			return absent != nil || r.saved < r.placings
		})
		if err != nil {
			return nil
		}
		r.mu.Lock()
		placings = r.placings
		for _, s := range r.known[1:] {
			records = append(records, s.placed)
		}
		r.mu.Unlock()
		// A group that has voted must be found again after a restart.
		err = member.Mark(func(id *cluster.Identity) {
			for _, now := range records {
				id.ChangeShard(now.Name, func(saved *cluster.ShardRecord) {
					now.Cut, now.Checkpoints = saved.Cut, saved.Checkpoints
					*saved = now
				})
			}
		})
		if err != nil {
			return fmt.Errorf("record the shards: %w", err)
		}
		if absent != nil {
			group, disk, err := r.start(ctx, absent.placed)
			if errors.Is(err, context.Canceled) {
				return nil
			}
			if err != nil {
				return fmt.Errorf("take part in shard %s: %w", absent.name, err)
			}
			absent.disk = disk
			absent.Join(group)
		}
		r.set(func() {
			r.saved = placings
			if absent != nil {
				shards := append(slices.Clone(r.shards), absent)
				r.shards = shards
				r.running.Store(&shards)
			}
		})
	}
}

// Starter starts the consensus group of a shard beside main.
type Starter func(context.Context, cluster.ShardRecord) (*runner.Group, Disk, error)

// all returns the shards that take part.
func (r *Region) all() []*Shard {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.shards
}

// forEach runs f for every shard, as soon as it takes part, in goroutines of g.
func (r *Region) forEach(ctx context.Context, g *errgroup.Group, f func(context.Context, *Shard) error) {
	g.Go(func() error {
		for n := 0; ; n++ {
			var s *Shard
			err := r.await(ctx, func() bool {
				if n < len(r.shards) {
					s = r.shards[n]
				}
				return s != nil
			})
			if err != nil {
				return nil
			}
			g.Go(func() error { return f(ctx, s) })
		}
	})
}

// placeAll records the shards in the database as its main log has them, in case this
// region's own leadership ended between a decision and that.
func (se *session) placeAll(ctx context.Context) error {
	var due []catalog.Placed
	se.mu.Lock()
	for _, s := range se.known[1:] {
		if s.placed.Decided <= se.applied {
			due = append(due, s.placedAs())
		}
	}
	se.mu.Unlock()
	return se.placeDue(ctx, se.ctl, due)
}

// placeMissing is placeAll for decisions that this region made itself, as main's leader, and
// did not record because its session ended: its own entries are not replayed.
func (se *session) placeMissing(ctx context.Context, conn *pgx.Conn) error {
	var due []catalog.Placed
	se.mu.Lock()
	for _, s := range se.known[1:] {
		if s.recorded < s.placed.Decided && s.placed.Decided <= se.known[0].applied {
			due = append(due, s.placedAs())
		}
	}
	se.mu.Unlock()
	return se.placeDue(ctx, conn, due)
}

func (se *session) placeDue(ctx context.Context, conn *pgx.Conn, due []catalog.Placed) error {
	if err := catalog.PlaceShards(ctx, conn, due); err != nil {
		return err
	}
	se.set(func() {
		for _, p := range due {
			se.named(p.Name).recorded = paxosgroup.Slot(p.Decided)
		}
	})
	return nil
}

// placedAs is the shard as the database records it. The caller holds mu.
func (s *Shard) placedAs() catalog.Placed {
	return catalog.Placed{Name: s.name, Number: uint32(s.groupID), Schemas: s.placed.Schemas, Leader: s.placed.Leader, Apart: s.placed.Apart, Decided: uint64(s.placed.Decided)}
}

// adoptShards takes in the shards that only the database knows, see recogniseShards, where no other
// region has a database that could replace it. Capture and replay then begin again with them.
func (se *session) adoptShards(ctx context.Context, names []string, members paxosgroup.Membership) error {
	se.mu.Lock()
	unknown := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return se.named(name) != nil })
	se.mu.Unlock()
	if len(unknown) == 0 {
		return nil
	}
	rows, err := se.ctl.Query(ctx, "SELECT name, number, schemas, leader, apart, decided FROM quorate.shard WHERE name = ANY ($1) ORDER BY number", unknown)
	if err != nil {
		return fmt.Errorf("read the shards of the database: %w", err)
	}
	records, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (r cluster.ShardRecord, err error) {
		r.Members = paxosgroup.EncodeMembership(members)
		return r, row.Scan(&r.Name, &r.Number, &r.Schemas, &r.Leader, &r.Apart, &r.Decided)
	})
	if err != nil {
		return fmt.Errorf("read the shards of the database: %w", err)
	}
	se.set(func() {
		for _, r := range records {
			if se.named(r.Name) == nil {
				se.include(r)
				se.placings++
			}
		}
	})
	return fmt.Errorf("%w: shards %s were missing in %s", pgserver.ErrBeginAgain, strings.Join(unknown, ", "), cluster.IdentityFile)
}

// recogniseShards condemns the database if this region does not know one of its shards,
// because a version without shards has written identity.json, and main's log no longer has
// the entries. Nothing would be replayed in that shard. An image brings what is missing.
// applied is where the database was in main's log when it had these shards.
func (r *Region) recogniseShards(ctx context.Context, names []string, applied paxosgroup.Slot) error {
	if err := r.await(ctx, func() bool { return r.known[0].learned >= applied }); err != nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, name := range names {
		if r.named(name) == nil {
			r.condemn(fmt.Sprintf("%s lacks shard %s of the database: a version of Quorate without shards was started here", cluster.IdentityFile, name))
		}
	}
	return nil
}
