package restore

import (
	"context"
	"errors"
	"slices"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// names finds out what further databases were called in the past. That takes the log from the image before, so it keeps
// one plan for each image.
type names struct {
	archive *backup.Archive
	images  []backup.Image
	plans   map[string]*Plan // by image; nil if its log cannot be read
}

// at returns the name of a database in a slot of main's log; empty if the archive does not tell. Later calls ask for
// slots up to last.
func (n *names) at(ctx context.Context, id entry.Database, slot, last paxosgroup.Slot) (_ string, err error) {
	if n.plans == nil {
		if n.images, _, err = n.archive.Images(ctx); err != nil {
			return "", err
		}
		n.plans = make(map[string]*Plan)
	}
	before := slices.IndexFunc(n.images, func(i backup.Image) bool { return i.Cut()[backup.MainGroup] >= slot })
	if before < 0 {
		before = len(n.images)
	}
	if before == 0 {
		return "", nil
	}
	image := n.images[before-1].ID
	plan, tried := n.plans[image]
	if !tried || plan != nil && plan.Cut[backup.MainGroup] < slot {
		plan, err = Choose(ctx, n.archive, Target{Kind: AtSlot, Slot: last, Alone: true, Image: image})
		if err != nil && !errors.As(err, new(*UnreachableError)) && !errors.Is(err, backup.ErrNoIdentity) {
			return "", err
		}
		n.plans[image] = plan
	}
	if plan == nil {
		return "", nil
	}
	return plan.NameAt(id, slot), nil
}
