package backup

import (
	"cmp"
	"context"
	"slices"

	"quorate/backup/store"
)

// An adoption gives a cluster a new id, and so a new archive, although it is the same cluster to its users. The objects
// of that archive name the former ids. A command without an id then finds the present archive, and one with a former id can
// tell that the cluster went on.

// Continuing returns the archive for a cluster that has had other ids before adoptions, the oldest first.
func (a *Archive) Continuing(former []string) *Archive {
	b := *a
	b.former = former
	return &b
}

// Former returns the archives that this one continues, the newest first, as far as the store has them.
func (a *Archive) Former(ctx context.Context) (archives []*Archive, _ error) {
	ids, err := Clusters(ctx, a.store)
	if err != nil || len(ids) < 2 {
		return nil, err
	}
	former, err := a.continues(ctx)
	for _, id := range slices.Backward(former) {
		if slices.Contains(ids, id) {
			archives = append(archives, New(a.store, id, a.keys))
		}
	}
	return archives, err
}

// ContinuedBy returns the ids of the archives that continue this one.
func (a *Archive) ContinuedBy(ctx context.Context) (later []string, _ error) {
	ids, err := Clusters(ctx, a.store)
	for _, id := range ids {
		if id == a.clusterID {
			continue
		}
		// An archive that these keys cannot read is another cluster's.
		if former, err := New(a.store, id, a.keys).continues(ctx); err == nil && slices.Contains(former, a.clusterID) {
			later = append(later, id)
		}
	}
	return later, cmp.Or(err, ctx.Err())
}

// continues returns the former ids that the archive names. A region that has joined after the adoption does not know
// them, so it asks the oldest object of the log as well as the newest.
func (a *Archive) continues(ctx context.Context) ([]string, error) {
	listed, err := a.list(ctx, "log")
	if err != nil || len(listed) == 0 {
		return nil, err
	}
	for _, object := range []store.Object{listed[0], listed[len(listed)-1]} {
		if o, err := a.readLogHeader(ctx, object); err == nil && len(o.continues) > 0 {
			return o.continues, nil
		}
	}
	return nil, ctx.Err()
}

// presentOf returns the one of several archives that continues all others; nil if there is none.
func presentOf(ctx context.Context, st store.Store, ids []string, keys Keys) *Archive {
	for _, id := range ids {
		a := New(st, id, keys)
		former, err := a.continues(ctx)
		if err == nil && !slices.ContainsFunc(ids, func(other string) bool { return other != id && !slices.Contains(former, other) }) {
			return a
		}
	}
	return nil
}
