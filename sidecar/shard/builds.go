package shard

import (
	"context"
	"slices"

	"quorate/paxosgroup"
	"quorate/replication/ahead"
	"quorate/replication/entry"
	"quorate/sidecar/cluster"
	"quorate/sidecar/status/admin"
)

// endBuilds ends the index builds beside replay at an entry after which this region may take writes to
// their tables: a hidden unique index could refuse a client's row. A promotion and a placement both
// wait until replay has passed that entry.
func (r *replayer) endBuilds(ctx context.Context, s step) error {
	switch {
	case s.Entry.Kind == paxosgroup.KindOpening:
		return r.session.replays.EndBuilds(ctx, "a new term has begun")
	case s.tx != nil && s.tx.Payload.Type == entry.TypePlacement:
		return r.session.replay.EndBuilds(ctx, "a shard is being placed")
	}
	return nil
}

// AwaitsBuild reports whether the leader's CREATE INDEX CONCURRENTLY should wait for other regions.
func (s *Shard) AwaitsBuild(token string) bool {
	st := s.group.Status()
	return s.followers(st).awaitBuild(token, cluster.DatabasesOf(st.Membership)/2)
}

// awaitBuild reports whether fewer voters than needed have built an index, and another one may yet.
func (f followers) awaitBuild(token string, needed int) bool {
	expected := false
	for _, r := range f {
		if !replays(r) || r.Kind != cluster.MemberKind(paxosgroup.Voter) {
			continue
		}
		i := slices.IndexFunc(r.IndexBuilds, func(b admin.IndexBuild) bool { return b.Token == token })
		switch {
		case i < 0 || r.IndexBuilds[i].State == string(ahead.Building):
			expected = true
		case r.IndexBuilds[i].State == string(ahead.Complete):
			needed--
		}
	}
	return expected && needed > 0
}
