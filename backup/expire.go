package backup

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"quorate/backup/store"
)

// abandonedAfter is how long an upload or an image without a manifest must have been left
// alone before it counts as abandoned.
const abandonedAfter = 24 * time.Hour

// Expiry is what is no longer needed.
type Expiry struct {
	Images     []string // their ids
	LogObjects int
	Bytes      int64
	Spared     int // images that only the clock makes old enough: the archive was silent for a part of that time

	manifests []string // deleted first: an image must not be listed while it loses its parts or its log
	others    []string
}

// Objects returns how many objects the expiry deletes.
func (e *Expiry) Objects() int { return len(e.manifests) + len(e.others) }

func (e *Expiry) add(o store.Object) {
	e.Bytes += o.Bytes
	if path.Base(o.Name) == "manifest" {
		e.manifests, e.Images = append(e.manifests, o.Name), append(e.Images, path.Base(path.Dir(o.Name)))
	} else {
		e.others = append(e.others, o.Name)
	}
}

// PlanExpiry finds what is not needed to restore any moment of the last period keep. The newest
// image that is older than that stays, with everything after it. So the last image always stays.
// uptime may be zero: then a period in which nothing was archived counts for three hours at most.
func (a *Archive) PlanExpiry(ctx context.Context, keep time.Duration, uptime Uptime) (*Expiry, error) {
	now := a.now()
	images, problems, err := a.Images(ctx)
	if err != nil {
		return nil, err
	}
	if err := newerFormat(problems); err != nil {
		return nil, err
	}
	log, err := a.store.List(ctx, a.clusterID+"/log")
	if err != nil {
		return nil, err
	}
	older := countOlder(images, horizon(log, now, uptime, keep), now)
	var kept []Image // nil: no image is old enough, and only abandoned uploads go
	if older > 0 {
		kept = images[older-1:]
	}
	// The older ones are the way out if this one has rotted, also those that cannot be read at present.
	if older > 1 || older == 1 && slices.ContainsFunc(problems, func(p Problem) bool { return p.Name < a.manifestName(kept[0].ID) }) {
		if bad, err := a.checkParts(ctx, kept[0]); err != nil {
			return nil, err
		} else if len(bad) > 0 {
			return nil, fmt.Errorf("nothing expires, because the oldest image to keep cannot be restored: %v; make it readable, or give it up by deleting its manifest", bad[0])
		}
	}
	e := &Expiry{Spared: max(countOlder(images, now.Add(-keep), now), 1) - max(older, 1)}
	if err := a.expireImages(ctx, e, images, kept, now); err != nil {
		return nil, err
	}
	if err := a.expireLog(ctx, e, log, kept, now); err != nil {
		return nil, err
	}
	return e, a.expireNotes(ctx, e, kept, now)
}

// countOlder returns how many images there are up to the last one that is from before a moment.
// An image does not count as old while an earlier one is not, so a clock that was behind expires
// nothing. One that is dated after the present has no say.
func countOlder(images []Image, moment, now time.Time) (older int) {
	for i := range images {
		switch {
		case !images[i].Time.After(moment):
			older = i + 1
		case !Later(images[i].Time, now):
			return older
		}
	}
	return older
}

// newerFormat keeps this release from deleting what it does not understand.
func newerFormat(problems []Problem) error {
	for _, p := range problems {
		if errors.Is(p.Err, ErrFormat) {
			return fmt.Errorf("nothing expires: %s: %w", p.Name, p.Err)
		}
	}
	return nil
}

// timeIn returns the time at the beginning of a part of a name.
func timeIn(text string) (time.Time, bool) {
	text, _, _ = strings.Cut(text, "-")
	t, err := time.Parse(nameTime, text)
	return t, err == nil
}

func (a *Archive) expireImages(ctx context.Context, e *Expiry, images, kept []Image, now time.Time) error {
	listed, err := a.store.List(ctx, a.clusterID+"/images")
	if err != nil {
		return err
	}
	touched, finished := map[string]time.Time{}, map[string]bool{}
	for _, o := range listed {
		dir := path.Dir(o.Name)
		finished[dir] = finished[dir] || path.Base(o.Name) == "manifest"
		if o.Modified.After(touched[dir]) {
			touched[dir] = o.Modified
		}
	}
	precedes := make(map[string]bool, len(images))
	for i := range images {
		precedes[images[i].ID] = kept != nil && i < len(images)-len(kept)
	}
	for _, o := range listed {
		dir := path.Dir(o.Name)
		taken, ours := timeIn(path.Base(dir))
		superseded, usable := precedes[path.Base(dir)]
		if !usable { // it has no position
			superseded = kept != nil && taken.Before(kept[0].Time.Truncate(time.Microsecond))
		}
		abandoned := !finished[dir] && now.Sub(touched[dir]) > abandonedAfter
		if ours && (superseded || abandoned) {
			e.add(o)
		}
	}
	return nil
}

// coveredByAll reports whether no image needs the slots up to a cut. A later image may be of a
// region that was further behind.
func coveredByAll(images []Image, cut Cut) bool {
	return len(images) > 0 && !slices.ContainsFunc(images, func(img Image) bool { return !img.Needs().Covers(cut) })
}

func (a *Archive) expireLog(ctx context.Context, e *Expiry, listed []store.Object, kept []Image, now time.Time) error {
	var candidates []store.Object
	for _, o := range listed {
		digits, rest, _ := strings.Cut(path.Base(o.Name), "-")
		position, err := strconv.ParseUint(digits, 10, 64)
		written, ours := timeIn(rest)
		switch {
		case err != nil || !ours:
		case strings.Contains(o.Name, store.Unfinished):
			if now.Sub(o.Modified) > abandonedAfter {
				e.add(o)
			}
		case kept != nil && position <= kept[0].Needs().position() && (written.Before(kept[0].Time) || Later(written, now)):
			candidates = append(candidates, o)
		}
	}
	objects, problems, err := readAll(ctx, a, candidates, a.readLogHeader)
	if err != nil {
		return err
	}
	if err := newerFormat(problems); err != nil {
		return err
	}
	// The last of them stays, because it may be the last of all, after which the archiver continues.
	for _, o := range objects[:max(len(objects), 1)-1] {
		if coveredByAll(kept, o.End()) {
			e.add(store.Object{Name: o.Name, Bytes: o.Bytes})
			e.LogObjects++
		}
	}
	for _, p := range problems {
		e.add(store.Object{Name: p.Name})
		e.LogObjects++
	}
	return nil
}

func (a *Archive) expireNotes(ctx context.Context, e *Expiry, kept []Image, now time.Time) error {
	notes, _, err := a.readNotes(ctx)
	if err != nil || kept == nil {
		return err
	}
	for _, n := range notes {
		if n.Break != nil && coveredByAll(kept, Cut{n.Break.Group: n.Break.Last}) || n.Parted != nil && n.Written.Before(kept[0].Time) ||
			n.Verified != nil && slices.ContainsFunc(notes, func(m note) bool {
				return m.Verified != nil && m.Verified.Time.After(n.Verified.Time) && !Later(m.Verified.Time, now)
			}) {
			e.add(n.Object)
		}
	}
	return nil
}

// Abandon deletes the parts of an image that will never have a manifest.
func (a *Archive) Abandon(ctx context.Context, id string) error {
	parts, err := a.store.List(ctx, a.clusterID+"/images/"+id)
	if err != nil {
		return err
	}
	e := &Expiry{}
	for _, o := range parts {
		e.add(o)
	}
	return a.Expire(ctx, e)
}

// Expire deletes what a plan names. If it is interrupted, the next plan names the rest.
func (a *Archive) Expire(ctx context.Context, e *Expiry) error {
	for _, names := range [][]string{e.manifests, e.others} {
		g, ctx := errgroup.WithContext(ctx)
		g.SetLimit(readersMax)
		for _, name := range names {
			g.Go(func() error { return a.store.Delete(ctx, name) })
		}
		if err := g.Wait(); err != nil {
			return err
		}
	}
	return nil
}
