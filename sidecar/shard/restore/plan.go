package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"quorate/backup"
	"quorate/paxosgroup"
)

// Choose returns the plan for a target, from the newest image that is not past it.
func Choose(ctx context.Context, a *backup.Archive, t Target) (*Plan, error) {
	return chooseAvoiding(ctx, a, t, nil)
}

// chooseAvoiding leaves out some images, by their ids.
func chooseAvoiding(ctx context.Context, a *backup.Archive, t Target, damaged []string) (*Plan, error) {
	images, badImages, err := a.Images(ctx)
	if err != nil {
		return nil, err
	}
	notes, badNotes, err := a.Notes(ctx)
	if err != nil {
		return nil, err
	}
	if t, err = locate(ctx, a, t); err != nil {
		return nil, err
	}
	images = slices.DeleteFunc(images, func(i backup.Image) bool { return slices.Contains(damaged, i.ID) || t.Image != "" && i.ID != t.Image })
	if len(images) == 0 {
		why := errors.New("the archive has no usable image: see paxosctl backup list")
		if t.Image != "" {
			why = fmt.Errorf("the archive has no usable image %s: see paxosctl backup list", t.Image)
		}
		for _, p := range badImages {
			why = fmt.Errorf("%w\n%s: %w", why, p.Name, p.Err)
		}
		return nil, &UnreachableError{Why: why}
	}
	var unfit error
	for _, image := range slices.Backward(images) {
		if t.Kind == AtTime && image.Time.After(t.Time) || t.pinned() && image.Cut()[t.group] > t.last() {
			continue // without reading any header
		}
		log, err := a.Log(ctx, image.Needs())
		if err != nil {
			return nil, err
		}
		log.Continue(image)
		plan, err := choose(history{
			image: image, objects: log.Objects, problems: log.Problems, breaks: notes.Breaks, abandoned: notes.Abandoned(log),
			read: func(group paxosgroup.GroupID, from paxosgroup.Slot, maxBytes int) ([]paxosgroup.Delivered, error) {
				return log.Read(ctx, group, from, maxBytes)
			},
		}, t)
		if errors.Is(err, errImagePast) {
			continue
		}
		if err != nil {
			return nil, err
		}
		if i := slices.IndexFunc(badNotes, func(p backup.Problem) bool { return p.MayBeHoleAfter(image.Taken()) }); i >= 0 && t.Kind != ImageOnly {
			return nil, &UnreachableError{
				Why:     fmt.Errorf("%s: it may say that the log after image %s gives a wrong database. To replay all the same, move it out of the store", badNotes[i], image.ID),
				Nearest: Target{Kind: ImageOnly, Image: image.ID},
			}
		}
		// Without this a plan that needs no entry would not show whether the key fits.
		manifest, err := a.Manifest(ctx, image)
		if lasting(err) {
			badImages, unfit = append(badImages, backup.Problem{Name: "image " + image.ID, Err: err}), err
			continue
		} else if err != nil {
			return nil, err
		}
		if err := plan.readDatabases(manifest); err != nil {
			return nil, err
		}
		plan.log = log
		for _, p := range slices.Concat(badImages, badNotes, log.Problems) {
			plan.Notes = append(plan.Notes, fmt.Sprintf("%s is left out: %v", p.Name, p.Err))
		}
		return plan, nil
	}
	if unfit != nil {
		return nil, &UnreachableError{Why: unfit}
	}
	first := images[0]
	return nil, &UnreachableError{
		Why:     fmt.Errorf("the oldest usable image is later, of %s at slot %d of main", backup.FormatTime(first.Time), first.Cut()[backup.MainGroup]),
		Nearest: Target{Kind: ImageOnly, Image: first.ID},
	}
}

// locate finds the log and the slot that a target names.
func locate(ctx context.Context, a *backup.Archive, t Target) (Target, error) {
	switch {
	case !t.pinned() || t.group != 0:
		return t, nil
	case t.Transaction != "":
		return locateTransaction(ctx, a, t)
	case t.Slot == 0:
		return t, errors.New("slots begin with 1")
	case cmp.Or(t.Shard, mainShard) == mainShard:
		t.Shard, t.group = mainShard, backup.MainGroup
		return t, nil
	}
	head, _, err := a.Head(ctx)
	if err != nil {
		return t, err
	}
	if head != nil {
		for _, p := range head.Pieces {
			if p.Shard == t.Shard {
				t.group = max(t.group, p.Group) // a name may have been used before
			}
		}
	}
	if t.group == 0 {
		return t, fmt.Errorf("the archive has no shard %s", t.Shard)
	}
	return t, nil
}

func locateTransaction(ctx context.Context, a *backup.Archive, t Target) (Target, error) {
	parts := transactionID.FindStringSubmatch(t.Transaction)
	if parts == nil {
		return t, fmt.Errorf("%q is no id from quorate.transaction_id()", t.Transaction)
	}
	incarnation, _ := strconv.ParseUint(parts[1], 16, 64) // the expression admits only what fits
	xid, _ := strconv.ParseUint(parts[2], 10, 64)
	found, unread, err := Find(ctx, a, Filter{Limit: 1, incarnation: paxosgroup.Incarnation(incarnation), xid: xid})
	if err != nil {
		return t, err
	}
	if len(found) == 0 {
		return t, &UnreachableError{Why: errors.Join(append([]error{fmt.Errorf("the archive does not hold transaction %s", t.Transaction)}, unread...)...)}
	}
	t.Shard, t.Slot, t.group = found[0].Shard, found[0].Slot, found[0].group
	return t, nil
}

// Log returns the archived log that a plan's target names.
func (p *Plan) Log(ctx context.Context) backup.GroupLog { return p.log.Group(ctx, p.Target.group) }
