package backup

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"quorate/backup/store"
	"quorate/paxosgroup"
)

// MainGroup is the group of the shard main. Logs are identified by their groups.
const MainGroup paxosgroup.GroupID = 1

// Errors that callers compare with errors.Is.
var (
	ErrDamaged    = errors.New("damaged")
	ErrForeign    = errors.New("not written by this cluster")
	ErrFormat     = errors.New("written in a newer format: use a newer release")
	ErrNoIdentity = errors.New("encrypted: give --identity, the private key of one of backup.recipients")
)

// Problem is an object that cannot be used.
type Problem struct {
	Name string
	Err  error
}

func (p Problem) String() string { return p.Name + ": " + p.Err.Error() }

// unusable reports whether an error is about one object, and not about reaching the store.
func unusable(err error) bool {
	return errors.Is(err, ErrDamaged) || errors.Is(err, ErrForeign) || errors.Is(err, ErrFormat) || errors.Is(err, store.ErrUnreadable)
}

func damaged(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrDamaged, fmt.Sprintf(format, args...))
}

// Archive is one cluster's part of a store. It is safe for concurrent use.
type Archive struct {
	store     store.Store
	clusterID string
	former    []string // see Continuing
	keys      Keys
	now       func() time.Time
}

// New returns the archive of a cluster. It does not touch the store.
func New(st store.Store, clusterID string, keys Keys) *Archive {
	return &Archive{store: st, clusterID: clusterID, keys: keys, now: time.Now}
}

// ClusterID returns the id of the cluster, as package snapshot takes it.
func (a *Archive) ClusterID() string { return a.clusterID }

// Location returns where the store is.
func (a *Archive) Location() string { return a.store.String() }

var clusterIDPattern = regexp.MustCompile(`^[0-9a-f]{16}$`)

// Clusters returns the ids of the clusters that have an archive in a store.
func Clusters(ctx context.Context, st store.Store) ([]string, error) {
	names, err := st.Directories(ctx)
	return slices.DeleteFunc(names, func(name string) bool { return !clusterIDPattern.MatchString(name) }), err
}

// Writer is the region that writes an object.
type Writer struct {
	Cluster string // its name
	Region  string
}

// Cut is one slot in each log. A log that it does not name is at slot 0.
type Cut map[paxosgroup.GroupID]paxosgroup.Slot

// Covers reports whether c is at or past d in every log.
func (c Cut) Covers(d Cut) bool {
	for group, slot := range d {
		if c[group] < slot {
			return false
		}
	}
	return true
}

func (c Cut) position() (sum uint64) {
	for _, slot := range c {
		sum += uint64(slot)
	}
	return sum
}

// nameTime is how names hold a time, in UTC: they sort by it.
const nameTime = "20060102T150405.000000Z"

// readersMax bounds the small objects that are read at the same time.
const readersMax = 16

// readAll calls read for each object of one directory, and returns the results in order. Objects
// that were deleted since they were listed are left out.
func readAll[T any](ctx context.Context, a *Archive, objects []store.Object, read func(context.Context, store.Object) (T, error)) ([]T, []Problem, error) {
	values, errs := make([]T, len(objects)), make([]error, len(objects))
	g, reading := errgroup.WithContext(ctx)
	g.SetLimit(readersMax)
	for i, o := range objects {
		if reading.Err() != nil {
			break
		}
		g.Go(func() error {
			if values[i], errs[i] = read(reading, o); unusable(errs[i]) || errors.Is(errs[i], store.ErrNotFound) {
				return nil
			}
			return errs[i]
		})
	}
	if err := g.Wait(); err != nil {
		return nil, nil, err
	}
	if ctx.Err() != nil {
		return nil, nil, context.Cause(ctx)
	}
	if err := a.confirmDeleted(ctx, objects, errs); err != nil {
		return nil, nil, err
	}
	var good []T
	var problems []Problem
	for i, err := range errs {
		if err == nil {
			good = append(good, values[i])
		} else if unusable(err) {
			problems = append(problems, Problem{objects[i].Name, err})
		}
	}
	return good, problems, nil
}

// confirmDeleted replaces the errors of objects that were not found, although the store still lists them.
func (a *Archive) confirmDeleted(ctx context.Context, objects []store.Object, errs []error) error {
	missing := func(err error) bool { return errors.Is(err, store.ErrNotFound) }
	first := slices.IndexFunc(errs, missing)
	if first < 0 {
		return nil
	}
	listed, err := a.list(ctx, strings.Split(objects[first].Name, "/")[1])
	for i, o := range objects {
		if missing(errs[i]) && isListed(listed, o.Name) {
			errs[i] = fmt.Errorf("%w: it is listed, but not found", store.ErrUnreadable)
		}
	}
	return err
}

// isListed reports whether a listing of the store has an object.
func isListed(listed []store.Object, name string) bool {
	_, found := slices.BinarySearchFunc(listed, name, func(o store.Object, name string) int { return strings.Compare(o.Name, name) })
	return found
}
