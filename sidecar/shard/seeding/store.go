package seeding

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/status"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/sidecar/consumers/archiver/archiverpb"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard/restore"
	"quorate/sidecar/status/admin"
)

const (
	// theStore stands for a region's name where the source is the archive. No region's name has spaces.
	theStore = "the backup store"
	// storeWithin bounds the questions to the store and to the archiver before a load.
	storeWithin = time.Minute
	// The log that was archived during one round of a load is replayed in the next, until one is
	// short enough for the regions' logs to have the rest.
	shortRound = 30 * time.Second
	roundsMax  = 6
)

// Join is Seed for a region without a log. It prefers the backup store, if it can read that.
func (s *Seeder) Join(ctx context.Context) (Bases, error) {
	if err := s.noteSeedRoles(ctx); err != nil { // of an earlier process
		return nil, err
	}
	if b := s.Region.Backup; b.Enabled() && (b.IdentityFile != "" || b.Plain) {
		image, err := s.loadStored(ctx)
		if err == nil {
			err = s.Place(ctx, image)
		}
		switch {
		case err == nil:
			return image.LogBases()
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case errors.Is(err, errNoImage): // as in every new cluster
		default:
			s.Logger.Warn("cannot seed from the backup store: asking a region instead", "err", err)
		}
	}
	return s.Seed(ctx, 0)
}

var errNoImage = errors.New("the store has no image")

// storedLoad is one attempt to seed from the store.
type storedLoad struct {
	*Seeder
	archive *backup.Archive
}

// loadStored does what Load does, from the archive. It goes on with what an earlier process has loaded.
func (s *Seeder) loadStored(ctx context.Context) (image Image, err error) {
	archive, err := s.Region.Backup.Open(s.Peers.Clients().Keeper(), s.ClusterID)
	if err != nil {
		return image, err
	}
	l := storedLoad{s, archive}
	if err := l.check(ctx); err != nil {
		return image, err
	}
	defer s.Server.WatchStranded(ctx)()
	roles, err := l.serverRoles(ctx)
	if err != nil {
		return image, err
	}
	defer s.CPUs.UseAll()()
	defer s.Progress.begin(theStore)()
	s.Say("loading an image from " + theStore)
	if image, err = l.load(ctx); err != nil && ctx.Err() == nil {
		err = errors.Join(err, l.giveUp(ctx, roles))
	}
	return image, err
}

// check returns why the store is not worth a try.
func (l storedLoad) check(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, storeWithin)
	defer cancel()
	images, problems, err := l.archive.Images(ctx)
	switch {
	case err != nil:
		return err
	case len(images) == 0 && len(problems) > 0:
		return errors.New(problems[0].String())
	case len(images) == 0:
		return errNoImage
	}
	if err := l.RequireOwn(ctx); err != nil {
		return err
	}
	// The log's renames and drops of roles fit the image's roles, not later ones.
	if l.Region.ReplicateRoles && len(l.earlierRoles(ctx)) > 0 {
		return errors.New("this server has the cluster's roles already, which an older image would set back")
	}
	return nil
}

func (l storedLoad) load(ctx context.Context) (Image, error) {
	begun := time.Now()
	bin, err := l.Server.BinDir(ctx)
	if err != nil {
		return Image{}, err
	}
	cfg := restore.Config{
		Archive: l.archive, Target: restore.Target{Kind: restore.Tail},
		Server: l.Server.SeedDSN(), Database: l.Server.SeedName(), Name: l.Server.DatabaseName(), BinDir: bin, Jobs: l.Region.Snapshot.Parallel,
		Roles: l.Region.ReplicateRoles, Region: l.Region.Region, Create: l.Server.CreateSeed, Brings: l.noteRoles, IndexMemory: l.Server.IndexMemory(), Logger: l.Logger,
		Progress: func(p restore.Progress) {
			if p.Phase == restore.PhaseLog {
				l.Progress.noteLog(p.Slots, p.SlotsTotal)
			} else {
				l.Progress.note(p.Image)
			}
		},
	}
	var loaded *restore.Loaded
	for round, short := 1, false; !short && round <= roundsMax; round++ {
		roundBegun := time.Now()
		if cfg.Accept, err = l.archiveNow(ctx); err != nil {
			return Image{}, err
		}
		if loaded, err = restore.Load(ctx, cfg); err != nil {
			return Image{}, err
		}
		short = loaded.Resumed && time.Since(roundBegun) < shortRound
	}
	image, err := imageAtCut(ctx, loaded)
	if err == nil {
		err = loaded.Settle(ctx)
	}
	if err == nil {
		err = l.found(ctx, &image, loaded.Manifest)
	}
	if err != nil {
		return Image{}, err
	}
	for _, note := range loaded.Notes {
		l.Logger.Warn("image loaded from the backup store, with a remark", "remark", note)
	}
	l.Logger.Info("image loaded from the backup store", "image", loaded.Plan.Image.ID, "slot", image.Base.Slot, "incarnation", image.incarnation.String(), "took", time.Since(begun))
	return image, nil
}

// archiveNow has the leader store its logs and all that it knows of holes. It returns
// the test of a plan. Without this the archive might end before a hole that has no note yet,
// and the regions' logs would lead past it.
func (l storedLoad) archiveNow(ctx context.Context) (accept func(*restore.Plan) error, _ error) {
	ctx, cancel := context.WithTimeout(ctx, storeWithin)
	defer cancel()
	for {
		view, err := l.askArchiver(ctx)
		if err == nil {
			notes, _, err := l.archive.Notes(ctx) // no plan passes an unusable note that may be of a hole
			return func(p *restore.Plan) error { return leadsToPresent(p, view, notes.Breaks) }, err
		}
		select { // leadership may be changing
		case <-ctx.Done():
			return nil, fmt.Errorf("have the leader archive its log: %w", err)
		case <-time.After(time.Second):
		}
	}
}

func (l storedLoad) askArchiver(ctx context.Context) (view admin.BackupView, _ error) {
	regions := l.Sources(ctx, 0)
	if len(regions) == 0 {
		return view, errors.New("no region answers")
	}
	conn, err := l.Peers.Conn(regions[len(regions)-1]) // the leader, or one that passes it on
	if err != nil {
		return view, err
	}
	reply, err := archiverpb.NewBackupsClient(conn).Now(ctx, &archiverpb.NowRequest{LogOnly: true})
	if err != nil {
		return view, errors.New(status.Convert(err).Message())
	}
	err = json.Unmarshal(reply.View, &view)
	return view, err
}

// leadsToPresent returns an error unless a plan gives the database that the regions had when the
// leader described its archive.
func leadsToPresent(p *restore.Plan, view admin.BackupView, breaks []backup.Break) error {
	for _, b := range breaks {
		if p.Image.Meets(b) {
			return fmt.Errorf("after image %s, %v", p.Image.ID, b)
		}
	}
	if further := p.Further(); len(further) > 0 {
		return fmt.Errorf("the cluster has further databases (%s), which only a region supplies", restore.Names(further))
	}
	if n := len(view.Restorable); n == 0 || view.OpenBreaks > 0 || p.Complete.Before(view.Restorable[n-1].To) {
		return fmt.Errorf("the log after image %s cannot be read up to the present: run paxosctl backup verify", p.Image.ID)
	}
	return nil
}

// imageAtCut describes a restored database as a region would that exported it.
func imageAtCut(ctx context.Context, l *restore.Loaded) (image Image, err error) {
	image.From = theStore
	if image.Base, err = l.Base(ctx, backup.MainGroup); err != nil {
		return image, err
	}
	image.earlier = Earlier{}
	for group, slot := range l.Plan.Needs {
		base, err := l.Plan.BaseAt(ctx, group, slot)
		if err != nil {
			return image, fmt.Errorf("the log before the pieces of a running transaction: %w", err)
		}
		image.earlier[group] = paxosgroup.EncodeBase(base)
	}
	if len(l.Manifest.Shards) > 0 {
		if err := json.Unmarshal(l.Manifest.Shards, &image.shards); err != nil {
			return image, fmt.Errorf("shards of image %s: %w", l.Plan.Image.ID, err)
		}
	}
	for _, inMain := range []bool{true, false} { // main's log makes the shards
		for _, p := range l.Plan.Placements {
			if inMain == (p.Log == backup.MainGroup) {
				image.learn(p.Slot, &p.Placement)
			}
		}
	}
	for i := range image.shards {
		shard := &image.shards[i]
		group := paxosgroup.GroupID(shard.Record.Number)
		var base paxosgroup.Base
		if l.Plan.Cut[group] == 0 {
			base.Membership, err = paxosgroup.DecodeMembership(shard.Record.Members)
		} else {
			base, err = l.Base(ctx, group)
		}
		if err != nil {
			return image, fmt.Errorf("shard %s: %w", shard.Record.Name, err)
		}
		shard.Base, shard.Record.Members = paxosgroup.EncodeBase(base), paxosgroup.EncodeMembership(base.Membership)
	}
	return image, nil
}

func (l storedLoad) serverRoles(ctx context.Context) (roles []string, _ error) {
	conn, err := l.Server.Connect(ctx, purpose.Seeding)
	if err != nil {
		return nil, err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	err = conn.QueryRow(ctx, "SELECT ARRAY(SELECT rolname::text FROM pg_catalog.pg_roles)").Scan(&roles)
	return roles, err
}

// giveUp drops the seed database, and the roles that came with it: the cluster may have dropped
// them since the image, and their passwords would work here for ever.
func (l storedLoad) giveUp(ctx context.Context, before []string) error {
	if err := l.noteSeedRoles(ctx); err != nil {
		return err
	}
	if err := restore.Discard(ctx, restore.Config{Server: l.Server.SeedDSN(), Database: l.Server.SeedName()}); err != nil {
		return err
	}
	roles, err := l.serverRoles(ctx)
	if err != nil {
		return err
	}
	roles = slices.DeleteFunc(roles, func(role string) bool { return slices.Contains(before, role) })
	return errors.Join(l.noteRoles(roles), l.Server.DropRoles(ctx, roles))
}
