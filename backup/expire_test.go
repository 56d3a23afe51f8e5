package backup

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"quorate/backup/store"
	"quorate/paxosgroup"
)

func (f *fixture) expire(keep time.Duration) error {
	plan, err := f.PlanExpiry(f.t.Context(), keep, Uptime{})
	if err != nil {
		return err
	}
	return f.Expire(f.t.Context(), plan)
}

func TestExpiryKeepsLastImage(t *testing.T) {
	f := newFixture(t)
	f.log(0, 3)
	f.image(3)
	f.log(3, 6)
	f.log(6, 9)
	last := f.image(8)
	f.log(9, 12)
	if _, err := f.WriteImage(t.Context(), r1, &source{completed: errors.New("void")}, nil); err == nil {
		t.Fatal("an image without confirmation was stored")
	}
	f.clock = f.clock.Add(30 * 24 * time.Hour) // of failed images
	if err := f.expire(time.Hour); err != nil {
		t.Fatal(err)
	}
	r := must(f.Check(t.Context()))
	if r.Images != 1 || !r.Current || len(r.Problems) > 0 || r.LogObjects != 3 || !r.Ranges[0].From.Equal(last.Time) {
		t.Errorf("left: %+v", r)
	}
	if left := must(f.list(t.Context(), "images")); len(left) != 4 {
		t.Errorf("left of the images: %v", left)
	}
}

func TestExpirySparesTheWayOut(t *testing.T) {
	f := newFixture(t)
	f.image(3)
	f.log(0, 9)
	rotten := f.image(8)
	f.rewrite(f.partName(rotten.ID, 1), flip(-1))
	f.clock = f.clock.Add(time.Hour)
	if err := f.expire(time.Minute); err == nil {
		t.Error("expiry relies on a damaged image")
	}
	os.Remove(f.path(f.partName(rotten.ID, 1)))
	if err := f.expire(time.Minute); err != nil {
		t.Fatal(err)
	}
	if r := must(f.Check(t.Context())); r.Images != 1 || !r.Current {
		t.Errorf("left: %+v", r)
	}
}

// interrupted is a store that refuses to delete after some objects.
type interrupted struct {
	store.Store
	mu   sync.Mutex
	left int
}

func (s *interrupted) Delete(ctx context.Context, name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.left--; s.left < 0 {
		return errors.New("the store has gone away")
	}
	return s.Store.Delete(context.WithoutCancel(ctx), name)
}

// Wherever an expiry is interrupted, each image that is listed reaches the end of the log, and
// every moment of the period to keep that could be restored still can.
func TestExpiryKeepsThePeriod(t *testing.T) {
	for seed := range uint64(8) {
		random := rand.New(rand.NewPCG(seed, 0))
		f := newFixture(t)
		f.Archive = f.with(Keys{Unsigned: true})
		first := f.image(0)
		var end paxosgroup.Slot
		for range 24 {
			if random.IntN(4) == 0 { // of a follower that is behind
				f.image(end - min(end, paxosgroup.Slot(random.IntN(10))))
			}
			next := end + paxosgroup.Slot(random.IntN(4))
			f.log(end, next)
			end = next
		}
		keep, whole := time.Duration(random.IntN(25))*time.Second, f.store
		for done := false; !done; {
			f.store = &interrupted{Store: whole, left: 1 + random.IntN(8)}
			done = f.expire(keep) == nil
			r := must(f.Check(t.Context()))
			if len(r.Problems)+len(r.Breaks) > 0 || len(r.Ranges) != 1 || !r.Ranges[0].To.Equal(f.clock) ||
				r.Ranges[0].From.After(f.clock.Add(-keep)) && r.Ranges[0].From.After(first.Time) {
				t.Fatalf("seed %d, keep %v before %v: %+v", seed, keep, f.clock, r)
			}
		}
		images, _, _ := f.Images(t.Context())
		if len(images) > 1 && !slices.ContainsFunc(images[:2], func(img Image) bool { return img.Time.After(f.clock.Add(-keep)) }) {
			t.Errorf("seed %d: the first two images are older than %v", seed, keep)
		}
	}
}

// overtaken is a store in which something else happens before one of the requests that read.
type overtaken struct {
	store.Store
	mu     sync.Mutex
	left   int
	happen func()
}

func (s *overtaken) count() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.left--; s.left == 0 {
		s.happen()
	}
}

func (s *overtaken) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	s.count()
	return s.Store.Get(ctx, name)
}

func (s *overtaken) List(ctx context.Context, dir string) ([]store.Object, error) {
	s.count()
	return s.Store.List(ctx, dir)
}

// An expiry before any request of a check leaves the archive good. The loss of an object that is needed does not.
func TestCheckBesideExpiry(t *testing.T) {
	f := newFixture(t)
	f.Archive = f.with(Keys{Unsigned: true})
	f.image(0)
	f.log(0, 3)
	f.log(2, 6)
	f.image(5)
	needed := f.log(6, 9)
	f.log(9, 12)
	before := t.TempDir()
	if err := os.CopyFS(before, os.DirFS(f.dir)); err != nil {
		t.Fatal(err)
	}
	expire := func() error { return f.expire(0) }
	for name, c := range map[string]struct {
		happen func() error
		lost   bool
	}{
		"the first image expires": {happen: expire},
		"all images expire":       {happen: func() error { f.image(12); f.log(12, 13); return expire() }},
		"an object is lost too":   {happen: func() error { return errors.Join(expire(), os.Remove(f.path(needed.Name))) }, lost: true},
	} {
		noticed := 0
		for request := 1; ; request++ {
			if err := errors.Join(os.RemoveAll(f.dir), os.CopyFS(f.dir, os.DirFS(before))); err != nil {
				t.Fatal(err)
			}
			var failed error
			reader, s := f.with(f.keys), &overtaken{Store: f.store, left: request, happen: func() { failed = c.happen() }}
			now := f.clock.Add(time.Minute)
			reader.store, reader.now = s, func() time.Time { return now }
			r, err := reader.Check(t.Context())
			if err := errors.Join(err, failed); err != nil {
				t.Fatalf("%s before request %d: %v", name, request, err)
			}
			if s.left > 0 {
				break
			}
			switch {
			case c.lost && len(r.Lost) == 1 && r.Lost[0].After == 6 && !r.Current:
				noticed++
			case r.Images == 0 || !r.Current || len(r.Ranges) != 1 || len(r.Problems)+len(r.Breaks) > 0:
				t.Fatalf("%s before request %d: %+v", name, request, r)
			case c.lost && r.LogObjects < 3:
				t.Fatalf("%s before request %d, and is neither read nor missed: %+v", name, request, r)
			}
		}
		if c.lost && noticed == 0 {
			t.Errorf("%s: no check has noticed it", name)
		}
	}
}

// A staging cluster that was restored from production has its configuration, and another id.
func TestClustersShareAStore(t *testing.T) {
	f := newFixture(t)
	f.image(3)
	f.log(0, 9)
	before := must(f.store.List(t.Context(), clusterID))
	// Its images are the newer ones, so the other cluster's would be due to expire.
	staging := &fixture{Archive: New(f.store, "00000000000000bb", f.keys), t: t, clock: f.clock}
	staging.now = func() time.Time { return staging.clock }
	staging.log(0, 2)
	staging.image(1)
	staging.image(2)
	if err := staging.expire(0); err != nil {
		t.Fatal(err)
	}
	if after := must(f.store.List(t.Context(), clusterID)); !slices.Equal(before, after) {
		t.Errorf("the other cluster's archive was %v, and is %v", before, after)
	}
	source := Source{From: f.dir, CAFile: f.ca.CA()}
	if _, err := source.Open(t.Context()); err == nil {
		t.Error("one of two archives was chosen")
	}
	source.ClusterID = clusterID
	if r := must(must(source.Open(t.Context())).Check(t.Context())); r.Images != 1 || r.LogObjects != 1 || len(r.Problems) > 0 {
		t.Errorf("the check finds %+v", r)
	}
}
