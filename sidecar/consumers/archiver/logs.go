package archiver

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/status"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/sidecar/consumers/archiver/archiverpb"
	"quorate/sidecar/host/link"
	"quorate/sidecar/shard"
)

const (
	// indexWithin bounds the wait for the logs to reach their read indexes here.
	indexWithin = 5 * time.Second
	// readWithin bounds the wait for the first byte of another region's answer with entries.
	readWithin = 20 * time.Second
	// absentMax is how long the archive waits for a region that does not answer, and that may have
	// entries which all others have truncated.
	absentMax = time.Minute
	pollEvery = 10 * time.Millisecond
)

// clusterLogs reads the logs of this region, and of others where these begin too late.
type clusterLogs struct {
	cfg     *Config
	waiting time.Time // since when only an absent region may have the next entry
}

// poll waits for a condition that nothing announces.
func poll(ctx context.Context, holds func() bool) error {
	for !holds() {
		select {
		case <-time.After(pollEvery):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

func (l *clusterLogs) extents(ctx context.Context) (extents []extent, incomplete error) {
	incomplete = l.catchUp(ctx)
	for _, s := range l.cfg.Shards.All() {
		base := s.Group().Status().Base
		last, _ := s.Group().Chosen()
		extents = append(extents, extent{group: s.GroupID(), shard: s.Name(), base: base, last: last, folded: !s.IsMain() && !s.Snapshot().Apart})
	}
	return extents, incomplete
}

// catchUp returns when this region's logs have every commit that was acknowledged before the call.
// Main's read index comes first, because its log says which others order commits.
func (l *clusterLogs) catchUp(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, indexWithin)
	defer cancel()
	shards := l.cfg.Shards
	index, err := shards.Main().Group().ReadIndex(ctx)
	if err == nil {
		err = poll(ctx, func() bool {
			learned := shards.Main().Snapshot().Learned
			_, pending := shards.Groups()
			return learned >= index && pending == ""
		})
	}
	if err != nil {
		return fmt.Errorf("find the end of the log of main: %w", err)
	}
	var g errgroup.Group
	g.SetLimit(64)
	for _, s := range shards.All()[1:] {
		g.Go(func() (err error) {
			placed := s.Snapshot().Placement
			index := placed.After // a folded shard's log rests
			if placed.Apart {
				index, err = s.Group().ReadIndex(ctx)
			}
			if err == nil {
				err = poll(ctx, func() bool { chosen, _ := s.Group().Chosen(); return chosen >= index })
			}
			if err != nil {
				return fmt.Errorf("find the end of the log of shard %s: %w", s.Name(), err)
			}
			return nil
		})
	}
	return g.Wait()
}

// readOwn reads this region's log after a slot. If the log begins later, it returns no entries, and
// the log's base.
func readOwn(s *shard.Shard, after, last paxosgroup.Slot, maxBytes int) (run backup.Run, err error) {
	run = backup.Run{Group: s.GroupID(), Shard: s.Name()}
	run.Base, err = s.Group().BaseAt(after)
	for next := after + 1; err == nil && next <= last && maxBytes > 0; {
		var batch []paxosgroup.Delivered
		if batch, err = s.Group().Read(next, min(maxBytes, 1<<20)); len(batch) == 0 {
			break
		}
		batch = batch[:min(len(batch), int(last-next)+1)]
		run.Entries = append(run.Entries, batch...)
		next, maxBytes = next+paxosgroup.Slot(len(batch)), maxBytes-sizeOf(batch)
	}
	switch {
	case len(run.Entries) > 0:
		return run, nil
	case errors.Is(err, runner.ErrCompacted):
		run.Base, err = s.LowestBase()
	}
	return run, err
}

func (l *clusterLogs) read(ctx context.Context, e extent, after paxosgroup.Slot, maxBytes int) (backup.Run, error) {
	s, err := l.cfg.Shards.Find(e.shard)
	if err != nil {
		return backup.Run{}, err
	}
	earliest, err := readOwn(s, after, e.last, maxBytes)
	if err != nil || len(earliest.Entries) > 0 {
		return earliest, err
	}
	if earliest.Base.Slot <= after {
		return earliest, fmt.Errorf("slot %d is not in this region's log yet", after+1)
	}
	var absent error
	for _, region := range otherMembers(l.cfg) {
		run, err := l.readFrom(ctx, region, e, after, maxBytes)
		switch {
		case err != nil:
			absent = fmt.Errorf("only region %s may still have slot %d: %s", region, after+1, status.Convert(err).Message())
		case len(run.Entries) > 0:
			l.waiting = time.Time{}
			return run, nil
		case run.Base.Slot > after && run.Base.Slot < earliest.Base.Slot:
			earliest = run
		}
	}
	if absent != nil && l.waiting.IsZero() {
		l.waiting = time.Now()
	}
	if absent != nil && (time.Since(l.waiting) < absentMax || ctx.Err() != nil) {
		return backup.Run{}, absent
	}
	if absent == nil {
		l.waiting = time.Time{}
	}
	return earliest, nil
}

func (l *clusterLogs) readFrom(ctx context.Context, region string, e extent, after paxosgroup.Slot, maxBytes int) (backup.Run, error) {
	run := backup.Run{Group: e.group, Shard: e.shard}
	conn, err := l.cfg.Shards.Main().Peers().Conn(region)
	if err != nil {
		return run, err
	}
	reply, err := archiverpb.NewArchivingClient(link.Patient(conn, readWithin)).Read(ctx, &archiverpb.ReadRequest{ClusterId: l.cfg.ClusterID, Shard: e.shard, After: uint64(after), Last: uint64(e.last), MaxBytes: uint64(maxBytes)})
	if err != nil {
		return run, err
	}
	if run.Base, err = paxosgroup.DecodeBase(reply.Base); err != nil {
		return run, err
	}
	run.Entries, _, err = backup.DecodeEntries(reply.Entries, run.Base.Slot, paxosgroup.Slot(reply.Last))
	return run, err
}
