// Package seeding replaces this region's databases by an image of another region's, or by what the
// backup store holds. It chooses the source, loads the image beside the databases, and swaps all of them at once.
// Package snapshot reads and writes images.
package seeding

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/sequence"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
	"quorate/snapshot"
)

// Seeder replaces this region's database by a copy of another region's.
type Seeder struct {
	Region    *config.Config // of this region
	Server    *pgserver.Server
	Peers     *cluster.Regions
	Member    *cluster.Member
	ClusterID uint64
	Logger    *slog.Logger
	CPUs      interface{ UseAll() (release func()) }
	Say       func(note string) // reports progress
	Progress  *Progress         // kept up to date
	Spared    func() bool       // Seed loads nothing while this is true; nil: never
}

// Seed replaces the replicated database by an image of a healthy region, taken at the
// given slot or later, under a new incarnation. It returns where the logs must
// begin. It tries the regions in turn until ctx ends, and keeps the old database until
// the new one is complete.
func (s *Seeder) Seed(ctx context.Context, above paxosgroup.Slot) (Bases, error) {
	defer s.Progress.setProblem("")
	if !slices.ContainsFunc(s.Region.Current().Regions, func(r config.Region) bool { return r.Name != s.Region.Region && r.HasDatabase() }) {
		s.Progress.setProblem("no other region has a database: restore the one that this region had")
	}
	for {
		sources := s.ImageSources(ctx, above)
		if s.Spared != nil && s.Spared() {
			sources = nil
		}
		for _, region := range sources {
			image, err := Image{}, s.RequireOwn(ctx)
			if err == nil {
				stop := s.Server.WatchStranded(ctx)
				image, err = s.Load(ctx, region, above)
				stop()
			}
			if err == nil {
				err = s.Place(ctx, image)
			}
			if err == nil {
				return image.LogBases()
			}
			if ctx.Err() != nil {
				return nil, ctx.Err()
			}
			s.Progress.setProblem(fmt.Sprintf("seeding from region %s failed, retrying: %s", region, strings.ReplaceAll(err.Error(), "\n", "; ")))
			s.Logger.Warn("seeding failed, retrying", "peer_region", region, "err", err)
			s.Say(fmt.Sprintf("seeding from %s: %v", region, err))
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(500 * time.Millisecond):
		}
	}
}

// Sources lists the regions that could supply an image at the given slot or later, the best first.
func (s *Seeder) Sources(ctx context.Context, above paxosgroup.Slot) []string {
	others := s.Region.Names(func(r config.Region) bool { return r.Name != s.Region.Region && !r.IsGateway() })
	answers := slices.DeleteFunc(s.Peers.AskEach(ctx, others, s.ClusterID).NearestFirst(), func(there admin.RegionStatus) bool {
		return there.State != admin.StateFollowing && there.State != admin.StateLeading || there.Applied < above
	})
	return s.Region.Record().DrainedLast(rankSources(answers))
}

// rankSources takes the regions in the order of their answers, and so the nearest first. The leader comes last,
// because it is the busiest. While the regions are known to differ it comes first: replay makes all followers
// wrong in the same way, and they would copy the difference from each other. A region with stale indexes will
// refuse, so it is asked only when its reason is all that is left to show. A follower below the last release's
// log level is never asked: it may have other values than the leader, and its copy would not show that.
func rankSources(answers []admin.RegionStatus) []string {
	var leaders, followers, refusing []string
	for _, a := range answers {
		switch {
		case a.LogLevel != 0 && a.LogLevel < catalog.LevelMin && a.State != admin.StateLeading:
		case a.Problems.Has(health.StaleIndexes):
			refusing = append(refusing, a.Name)
		case a.State == admin.StateLeading:
			leaders = append(leaders, a.Name)
		default:
			followers = append(followers, a.Name)
		}
	}
	if slices.ContainsFunc(answers, func(a admin.RegionStatus) bool { return a.Comparison.Differ }) {
		return slices.Concat(leaders, followers, refusing)
	}
	return slices.Concat(followers, leaders, refusing)
}

// Load loads an image of a region beside the replicated database, which does not
// change, and sets it up as a new incarnation.
func (s *Seeder) Load(ctx context.Context, region string, above paxosgroup.Slot) (image Image, err error) {
	err = snapshot.Retry(func() (err error) {
		if image, err = s.loadOnce(ctx, region, above); status.Code(err) == codes.Aborted {
			s.Logger.Info("the source has voided its image", "peer_region", region, "err", err)
		}
		return err
	})
	s.Progress.noteOutcome(err)
	return image, err
}

func (s *Seeder) loadOnce(ctx context.Context, region string, above paxosgroup.Slot) (Image, error) {
	defer s.CPUs.UseAll()()
	image := Image{From: region}
	conn, err := s.Peers.Conn(region)
	if err != nil {
		return image, err
	}
	if _, err := pgserver.RolesBeforeSeeding(s.Region); err != nil { // not only after the load
		return image, err
	}
	id, _ := s.Member.Current()
	if err := s.Server.Tidy(ctx, id.Incarnation()); err != nil {
		return image, err
	}
	bin, err := s.Server.BinDir(ctx)
	if err != nil {
		return image, err
	}
	begun := time.Now()
	s.Say("loading an image from region " + region)
	defer s.Progress.begin(region)()
	manifest, err := snapshot.Load(ctx, snapshot.LoadConfig{
		Client: conn, ConnString: s.Server.SeedDSN(), Name: s.Server.DatabaseName(), ClusterID: fmt.Sprintf("%016x", s.ClusterID),
		BinDir: bin, Dir: s.Server.SeedDir(), Streams: s.Region.Snapshot.Parallel, Logger: s.Logger, ResetIdentities: true,
		Receiver: s.Region.Region, IndexMemory: s.Server.IndexMemory(),
		Replaceable: func(ctx context.Context) bool {
			return slices.ContainsFunc(s.ImageSources(ctx, above), func(other string) bool { return other != region })
		},
		Create: func(ctx context.Context, m snapshot.Manifest) error {
			if image.Base, err = paxosgroup.DecodeBase(m.Base); err != nil {
				return fmt.Errorf("image of region %s: %w", region, err)
			}
			if image.Base.Slot < above {
				return fmt.Errorf("the image is at slot %d, but this region needs one at slot %d or later", image.Base.Slot, above)
			}
			if image.earlier, err = decodeEarlier(m.Earlier); err != nil {
				return fmt.Errorf("image of region %s: %w", region, err)
			}
			if len(m.Shards) > 0 {
				if err := json.Unmarshal(m.Shards, &image.shards); err != nil {
					return fmt.Errorf("image of region %s: %w", region, err)
				}
			}
			if err := s.Server.CheckSeed(ctx, m.Further); err != nil {
				return err
			}
			return s.Server.CreateSeed(ctx, m.Database)
		},
		Further: func(d snapshot.FurtherDatabase, cfg *snapshot.LoadConfig) bool {
			s.loadFurther(&image, d, cfg)
			return true
		},
		WithoutRoles: !s.Region.ReplicateRoles, Brings: s.noteRoles, Prepare: catalog.Prepare, Progress: s.Progress.note,
		Found: func(ctx context.Context, m snapshot.Manifest) error {
			return s.found(ctx, &image, m)
		},
	})
	if err != nil {
		return image, err
	}
	for _, note := range manifest.Notes {
		s.Logger.Warn("image loaded, but this server differs from the source", "peer_region", region, "difference", note)
	}
	s.Logger.Info("image loaded", "peer_region", region, "slot", image.Base.Slot, "incarnation", image.incarnation.String(), "took", time.Since(begun))
	return image, nil
}

// found sets up the seed database as a new incarnation.
func (s *Seeder) found(ctx context.Context, image *Image, m snapshot.Manifest) error {
	image.incarnation = pgserver.NewIncarnation()
	to, err := s.Server.ConnectToSeed(ctx)
	if err != nil {
		return err
	}
	defer to.Close(context.WithoutCancel(ctx))
	if err := s.Server.SetUp(ctx, to, s.ClusterID, s.Region.Region, image.incarnation, image.Base.Slot, m.LogLevel, pgserver.SetUpPatience); err != nil {
		return err
	}
	if err := sequence.Remember(ctx, to); err != nil {
		return err
	}
	if err := s.placeShards(ctx, to, image); err != nil {
		return err
	}
	return s.keepRoles(ctx, to, m.Globals, m.Further...)
}

// placeShards records the shards of an image, and where it is in their logs.
func (s *Seeder) placeShards(ctx context.Context, to *pgx.Conn, image *Image) error {
	var shards []catalog.Placed
	for i := range image.shards {
		r := &image.shards[i].Record
		base, err := image.shards[i].base()
		if err != nil {
			return err
		}
		if err := catalog.SetPosition(ctx, to, pgserver.PositionName(image.incarnation, paxosgroup.GroupID(r.Number)), uint64(base.Slot)); err != nil {
			return err
		}
		shards = append(shards, catalog.Placed{Name: r.Name, Number: r.Number, Schemas: r.Schemas, Leader: r.Leader, Apart: r.Apart, Decided: uint64(r.Decided)})
	}
	return catalog.PlaceShards(ctx, to, shards)
}

// earlierRoles returns the replicated roles that the old database has recorded. There are
// none if it is new, or lost.
func (s *Seeder) earlierRoles(ctx context.Context) []string {
	conn, err := s.Server.Connect(ctx, purpose.Seeding)
	if err != nil {
		s.Logger.Debug("the database to be replaced cannot be read", "err", err)
		return nil
	}
	defer conn.Close(context.WithoutCancel(ctx))
	roles, err := catalog.ReplicatedRoles(ctx, conn)
	if err != nil {
		s.Logger.Debug("the database to be replaced has no replicated roles", "err", err)
	}
	return roles
}

// Place replaces the replicated database by a loaded image. The sidecar's sessions with
// the old one have ended.
func (s *Seeder) Place(ctx context.Context, image Image) error {
	// Recorded before the database is replaced: nothing of this incarnation precedes
	// this slot.
	err := s.Member.Mark(func(id *cluster.Identity) {
		id.Checkpoints = cluster.AddCheckpoint(id.Checkpoints, cluster.Checkpoint{Incarnation: image.incarnation, Slot: image.Base.Slot, Seeded: true})
		for i := range image.shards {
			base, err := image.shards[i].base()
			if err != nil {
				continue // found when it was loaded
			}
			id.ChangeShard(image.shards[i].Record.Name, func(r *cluster.ShardRecord) {
				checkpoints, cut := r.Checkpoints, r.Cut
				if r.Decided <= image.shards[i].Record.Decided {
					*r = image.shards[i].Record
				}
				r.Cut, r.Checkpoints = cut, cluster.AddCheckpoint(checkpoints, cluster.Checkpoint{Incarnation: image.incarnation, Slot: base.Slot, Seeded: true})
			})
		}
	})
	if err != nil {
		return err
	}
	if err := s.Server.Swap(ctx); err != nil {
		return err
	}
	s.forgetRoles()
	s.Logger.Info("database seeded", "peer_region", image.From, "slot", image.Base.Slot, "incarnation", image.incarnation.String())
	return nil
}
