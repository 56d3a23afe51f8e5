package archiver

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/sidecar/consumers/archiver/archiverpb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/fanout"
	"quorate/sidecar/status/replaystop"
)

const (
	// exchangeEveryMax bounds the interval between exchanges, which is otherwise backup.log_every.
	exchangeEveryMax = 5 * time.Second
	exchangeWithin   = 2 * time.Second
	// refusedFor is how long a database must have refused an entry before that counts as a hole.
	refusedFor = 2 * time.Second
)

// otherMembers returns the regions that have a log, except this one.
func otherMembers(cfg *Config) (regions []string) {
	for _, m := range cfg.Shards.Main().Group().Status().Membership.All() {
		if m.Region != cfg.Region.Region && !slices.Contains(regions, m.Region) {
			regions = append(regions, m.Region)
		}
	}
	return regions
}

func peerOf(cfg *Config, region string) (archiverpb.ArchivingClient, error) {
	conn, err := cfg.Shards.Main().Peers().Conn(region)
	return archiverpb.NewArchivingClient(conn), err
}

func (t *term) keepExchanging(ctx context.Context) {
	every(ctx, min(t.cfg.Region.Backup.LogEvery, exchangeEveryMax), func() { t.recordHoles(ctx, t.exchange(ctx)) })
}

// exchange tells all regions how far the archive is, and returns the reports of those that answer.
func (t *term) exchange(ctx context.Context) map[string]*archiverpb.ExchangeReply {
	f, now := t.known(), time.Now()
	news := heard{ballot: t.ballot, at: now, archived: map[string]uint64{}, view: t.archiver.view(now)}
	if f.head != nil {
		for _, p := range f.head.Pieces {
			news.archived[p.Shard] = uint64(p.Last)
		}
	}
	t.archiver.hear(news)
	request := &archiverpb.ExchangeRequest{
		ClusterId: t.cfg.ClusterID, BallotCounter: t.ballot.Counter, BallotReplica: uint32(t.ballot.Replica), Archived: news.archived, View: encodeView(news.view),
	}
	own := t.archiver.report()
	replies := fanout.Ask(ctx, otherMembers(t.cfg), exchangeWithin, func(ctx context.Context, region string) (*archiverpb.ExchangeReply, error) {
		peer, err := peerOf(t.cfg, region)
		if err != nil {
			return nil, err
		}
		return peer.Exchange(ctx, request)
	}).ByRegion() // status shows a region that does not answer
	replies[t.cfg.Region.Region] = own
	regions := make(map[string]regionFacts, len(replies))
	for region, reply := range replies {
		regions[region] = regionFacts{major: reply.PostgresMajor, takesWrites: reply.TakesWrites, settings: reply.Settings}
	}
	t.learn(func(f *facts) { f.regions = regions })
	return replies
}

// recordHoles stores a note for each refused entry that has none. Regions report them again and again.
func (t *term) recordHoles(ctx context.Context, replies map[string]*archiverpb.ExchangeReply) {
	ctx, cancel := context.WithTimeout(ctx, exchangeEveryMax)
	defer cancel()
	for _, region := range slices.Sorted(maps.Keys(replies)) {
		for _, r := range replies[region].Refusals {
			s, err := t.cfg.Shards.Find(r.Shard)
			if err != nil || r.Slot == 0 {
				continue
			}
			slot := paxosgroup.Slot(r.Slot)
			hole := backup.Break{Kind: backup.Hole, Group: s.GroupID(), Shard: r.Shard, After: slot - 1, Last: slot, Reason: "region " + region + " could not replay it"}
			if r.CommittedUnixMicros != 0 {
				hole.Time = time.UnixMicro(r.CommittedUnixMicros - 1).UTC()
			}
			if f := t.known(); !f.isNews(hole) {
				continue
			}
			if t.archiver.archive.RecordBreak(ctx, t.archiver.writer(), hole) != nil {
				return // the log writer reports a store that fails
			}
			t.noteBreak(hole, false)
		}
	}
}

// sharedSettings describes what a region would do differently if it came to lead or to store an
// image. Its store may be the same under another name, and is compared by a landmark.
func sharedSettings(cfg *config.Config) string {
	switch b := cfg.Backup; {
	case !cfg.Own().HasDatabase():
		return ""
	case !b.Enabled():
		return "no section backup"
	default:
		return fmt.Sprintf("keep %v and recipients %v", b.Keep, slices.Sorted(slices.Values(b.Recipients)))
	}
}

// report returns what the leader needs to know about this region.
func (a *Archiver) report() *archiverpb.ExchangeReply {
	reply := &archiverpb.ExchangeReply{Settings: sharedSettings(a.cfg.Region)}
	_, _ = fmt.Sscanf(a.cfg.ServerVersion(), "%d", &reply.PostgresMajor) // stays 0 if it is not known
	add := func(stop *replaystop.Stop) {
		r := &archiverpb.Refusal{Shard: stop.Shard, Slot: uint64(stop.Slot)}
		if r.Shard == "" {
			r.Shard = admin.MainShard
		}
		if !stop.Committed.IsZero() {
			r.CommittedUnixMicros = stop.Committed.UnixMicro()
		}
		reply.Refusals = append(reply.Refusals, r)
	}
	for _, s := range a.cfg.Shards.All() {
		now := s.Snapshot()
		reply.TakesWrites = reply.TakesWrites || now.Writable
		if stop := now.Halt.Stop; stop != nil && now.Halt.Refused && time.Since(stop.Since) > refusedFor {
			add(stop)
		}
	}
	for _, stop := range a.cfg.Stoppages.All() {
		if stop.How == replaystop.EndedByImage || stop.How == replaystop.EndedByRows || stop.How == replaystop.EndedByLeaving {
			add(&stop)
		}
	}
	return reply
}

// peerService answers the region that archives.
type peerService struct {
	archiverpb.UnimplementedArchivingServer
	archiver *Archiver
}

func (s *peerService) admit(clusterID uint64) error {
	if clusterID != s.archiver.cfg.ClusterID {
		return status.Error(codes.PermissionDenied, "this sidecar belongs to another cluster: check the peers' addresses")
	}
	return nil
}

// Exchange implements archiverpb.ArchivingServer.
func (s *peerService) Exchange(_ context.Context, r *archiverpb.ExchangeRequest) (*archiverpb.ExchangeReply, error) {
	if err := s.admit(r.ClusterId); err != nil {
		return nil, err
	}
	news := heard{ballot: paxosgroup.Ballot{Counter: r.BallotCounter, Replica: paxosgroup.ReplicaID(r.BallotReplica)}, at: time.Now(), archived: r.Archived}
	if err := json.Unmarshal(r.View, &news.view); err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	s.archiver.hear(news)
	return s.archiver.report(), nil
}

// Read implements archiverpb.ArchivingServer.
func (s *peerService) Read(_ context.Context, r *archiverpb.ReadRequest) (*archiverpb.ReadReply, error) {
	if err := s.admit(r.ClusterId); err != nil {
		return nil, err
	}
	shard, err := s.archiver.cfg.Shards.Find(r.Shard)
	if err != nil {
		return nil, status.Error(codes.NotFound, err.Error())
	}
	chosen, _ := shard.Group().Chosen() // a region that is behind answers with where it is
	run, err := readOwn(shard, min(paxosgroup.Slot(r.After), chosen), min(paxosgroup.Slot(r.Last), chosen), int(min(r.MaxBytes, objectBytes)))
	if err != nil {
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	return &archiverpb.ReadReply{
		Base: paxosgroup.EncodeBase(run.Base), Last: uint64(run.Base.Slot) + uint64(len(run.Entries)), Entries: backup.AppendEntries(nil, run.Entries),
	}, nil
}

// TakeImage implements archiverpb.ArchivingServer.
func (s *peerService) TakeImage(ctx context.Context, r *archiverpb.TakeImageRequest) (*archiverpb.TakeImageReply, error) {
	if err := s.admit(r.ClusterId); err != nil {
		return nil, err
	}
	id, err := s.archiver.storeImage(ctx, r)
	if err != nil {
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	return &archiverpb.TakeImageReply{Image: id}, nil
}
