package archiver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/status"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/sidecar/consumers/archiver/archiverpb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
	"quorate/snapshot"
)

const (
	// surveyEvery is the interval between readings of the store's images and notes, and between expiries.
	surveyEvery = time.Hour
	// A failed image is retried after imageRetry, then after twice as long each time, up to imageRetryMax.
	imageRetry    = time.Second
	imageRetryMax = 10 * time.Minute
	// followersFor is how long images must have failed before the leader takes one of its own database.
	followersFor = time.Minute
	// appliedWithin bounds a region's wait for replay before an image.
	appliedWithin = 30 * time.Second
	// abandonWithin bounds the deletion of a failed image, which a sidecar that stops waits for.
	abandonWithin = 3 * time.Second
)

// keepImages has images taken when they are due, and expires old ones.
func (t *term) keepImages(ctx context.Context) {
	var notBefore, expired time.Time
	failures := 0
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-t.wake:
		}
		begun := time.Now()
		if begun.Before(notBefore) || t.known().head == nil { // an image is restored with the log that follows it
			continue
		}
		taken, err := t.imageIfDue(ctx)
		if ctx.Err() != nil {
			return
		}
		t.noteImageErr(err)
		if err != nil {
			notBefore = time.Now().Add(min(imageRetry<<min(failures, 20), imageRetryMax))
			failures++
		} else if failures = 0; taken {
			// A statement that replay refuses all day must not keep a region busy with images.
			notBefore = time.Now().Add(min(3*time.Since(begun), time.Hour))
		}
		// Also after a failure: the store may be full.
		if keep := t.cfg.Region.Backup.Keep; keep > 0 && (taken || time.Since(expired) >= surveyEvery) {
			expired = time.Now()
			t.expire(ctx, keep)
		}
	}
}

func (t *term) noteImageErr(err error) {
	news := false
	t.learn(func(f *facts) {
		if news = err != nil && f.imageErr == nil; news {
			f.imageFailing = time.Now()
		}
		f.imageErr = err
	})
	if news {
		t.cfg.Logger.Warn("cannot take an image for the backups, retrying", "err", err)
	}
}

func (t *term) imageIfDue(ctx context.Context) (taken bool, err error) {
	if err := t.imaging.take(ctx); err != nil {
		return false, err
	}
	defer t.imaging.release()
	every := t.cfg.Region.Backup.ImageEvery
	f := t.known()
	if f.imageDue(every, time.Now()) == "" && time.Since(f.surveyed) < surveyEvery {
		return false, nil
	}
	if err := t.survey(ctx); err != nil {
		return false, err
	}
	f = t.known()
	why := f.imageDue(every, time.Now())
	if why == "" {
		return false, nil
	}
	_, err = t.takeImage(ctx, why, f.imageErr != nil && time.Since(f.imageFailing) > followersFor)
	return err == nil, err
}

// takeImage has the best region that can store an image do so. The caller has the turn for images.
func (t *term) takeImage(ctx context.Context, why string, leaderToo bool) (id string, err error) {
	f := t.known()
	if f.head == nil {
		return "", errors.New("the store has lost the log")
	}
	needed := f.head.End()
	request := &archiverpb.TakeImageRequest{ClusterId: t.cfg.ClusterID, Applied: map[uint32]uint64{}, Landmark: f.head.Name}
	var open []backup.Break
	if newest := f.newest(); newest != nil {
		open = f.breaksAhead(newest)
	}
	for _, b := range open {
		needed[b.Group] = max(needed[b.Group], b.Last)
	}
	for group, slot := range needed {
		request.Applied[uint32(group)] = uint64(slot)
	}
	defer t.learn(func(f *facts) { f.imaging = "" })
	var failures []string
	for _, region := range t.cfg.Region.Record().DrainedLast(imageSources(t.cfg.Shards.Main().Status(ctx, true), f.regions, leaderToo)) {
		t.learn(func(f *facts) { f.imaging = region })
		begun := time.Now()
		if id, err = t.askImage(ctx, region, request); err == nil {
			t.cfg.Logger.Info("image stored", "image", id, "peer_region", region, "reason", why, "took", time.Since(begun))
			return id, t.adopt(ctx, adoption{id, begun}, open)
		}
		if ctx.Err() != nil {
			return "", context.Cause(ctx)
		}
		failures = append(failures, fmt.Sprintf("region %s: %s", region, status.Convert(err).Message()))
	}
	return "", errors.New(cmp.Or(strings.Join(failures, "; "), "no follower is healthy"))
}

// adopt checks a new image, and has the archive record a time after it, so that it can be restored.
func (t *term) adopt(ctx context.Context, image adoption, open []backup.Break) error {
	_ = t.storeLog(ctx, true) // which reports its own failure
	if err := t.survey(ctx); err != nil {
		return err
	}
	f := t.known()
	switch i := slices.IndexFunc(f.images, func(img backup.Image) bool { return img.ID == image.id }); {
	case i < 0:
		return fmt.Errorf("image %s was stored, but the leader cannot use it: all regions need the same sections backup and tls", image.id)
	case slices.ContainsFunc(open, f.images[i].Meets):
		return fmt.Errorf("image %s is from before a gap or hole", image.id)
	}
	t.learn(func(f *facts) { f.adopted = image })
	return nil
}

// imageSources lists the regions to ask for an image, the least busy first. The leader's database
// serves only if it is the only one, or as a last resort.
func imageSources(st admin.ClusterStatus, known map[string]regionFacts, leaderToo bool) (names []string) {
	others := slices.DeleteFunc(slices.Clone(st.Regions), func(r admin.RegionStatus) bool {
		return r.Name == st.Region || !r.Reachable || !r.Healthy || r.State != admin.StateFollowing ||
			known[r.Name].major < known[st.Region].major || differs(known, r.Name, st.Region)
	})
	rank := func(r admin.RegionStatus) int {
		switch {
		case r.Role == admin.RoleLearner:
			return 0
		case known[r.Name].takesWrites:
			return 2
		}
		return 1
	}
	slices.SortStableFunc(others, func(a, b admin.RegionStatus) int { return cmp.Or(rank(a)-rank(b), cmp.Compare(a.Lag, b.Lag)) })
	for _, r := range others {
		names = append(names, r.Name)
	}
	alone := !slices.ContainsFunc(st.Members, func(m admin.Member) bool {
		return m.Region != st.Region && config.Region{Kind: m.Kind}.HasDatabase()
	})
	if leaderToo || alone {
		names = append(names, st.Region)
	}
	return names
}

func (t *term) askImage(ctx context.Context, region string, request *archiverpb.TakeImageRequest) (string, error) {
	if region == t.cfg.Region.Region {
		return t.archiver.storeImage(ctx, request)
	}
	peer, err := peerOf(t.cfg, region)
	if err != nil {
		return "", err
	}
	reply, err := peer.TakeImage(ctx, request)
	return reply.GetImage(), err
}

// storeImage stores an image of this region's database.
func (a *Archiver) storeImage(ctx context.Context, request *archiverpb.TakeImageRequest) (string, error) {
	if a.archive == nil {
		return "", errNotConfigured
	}
	preparing, cancel := context.WithTimeout(ctx, appliedWithin)
	defer cancel()
	if has, err := a.archive.Has(preparing, request.Landmark); err != nil {
		return "", err
	} else if !has {
		return "", fmt.Errorf("%s is not the leader's store: all regions need the same", a.archive.Location())
	}
	logs := map[paxosgroup.GroupID]backup.GroupLog{}
	for _, s := range a.cfg.Shards.All() {
		logs[s.GroupID()] = s.Group().Read
		slot := paxosgroup.Slot(request.Applied[uint32(s.GroupID())])
		// Main's log leads past the end of a folded shard's.
		if poll(preparing, func() bool { return !s.IsMain() && !s.Snapshot().Apart || s.RegionStatus().Applied >= slot }) != nil {
			return "", fmt.Errorf("its database has not applied slot %d of shard %s", slot, s.Name())
		}
	}
	var img backup.Image
	err := snapshot.Retry(func() (err error) {
		img, err = a.archive.WriteImage(ctx, a.writer(), yielding{a.cfg.Images, a.cfg.Busy}, logs)
		if err != nil && img.ID != "" && a.cfg.Region.Backup.Keep > 0 { // its parts may be what fills the store
			cleaning, cancel := context.WithTimeout(context.WithoutCancel(ctx), abandonWithin)
			defer cancel()
			_ = a.archive.Abandon(cleaning, img.ID) // expiry removes what is left
		}
		return err
	})
	if err != nil {
		return "", errors.New(status.Convert(err).Message())
	}
	return img.ID, nil
}

func (t *term) expire(ctx context.Context, keep time.Duration) {
	archive := t.archiver.archive
	// This reads an image back, which takes as long as the link needs. The store gives up a request that falls silent.
	plan, err := archive.PlanExpiry(ctx, keep, backup.UptimeSince(t.archiver.started))
	if err == nil && plan.Objects() > 0 {
		if err = archive.Expire(ctx, plan); err == nil {
			t.cfg.Logger.Info("old backups expired", "images", len(plan.Images), "log_objects", plan.LogObjects, "bytes", plan.Bytes)
			err = t.survey(ctx)
		}
	}
	if errors.Is(ctx.Err(), context.Canceled) {
		return
	}
	if err != nil {
		t.cfg.Logger.Warn("cannot expire old backups", "err", err)
	}
	t.learn(func(f *facts) { f.expiryErr = err })
}
