package backup

import (
	"context"
	"slices"
)

// Successors returns the ids of the other clusters in the store that have this one's name and CA,
// and an image from after the last object of this log. A recovery or a restore may have made them.
func (l *Log) Successors(ctx context.Context) (ids []string, _ error) {
	if len(l.Objects) == 0 {
		return nil, nil
	}
	a, last := l.archive, l.Objects[len(l.Objects)-1]
	all, err := Clusters(ctx, a.store)
	if err != nil {
		return nil, err
	}
	for _, id := range slices.DeleteFunc(all, func(id string) bool { return id == a.clusterID }) {
		images, _, err := New(a.store, id, a.keys).Images(ctx)
		if err != nil {
			return ids, err
		}
		if slices.ContainsFunc(images, func(img Image) bool { return img.Cluster == last.Cluster && img.Time.After(last.Written) }) {
			ids = append(ids, id)
		}
	}
	return ids, nil
}
