package backup

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"quorate/backup/store"
)

func TestImageComesBack(t *testing.T) {
	f := newFixture(t)
	written := f.image(7)
	images, problems, err := f.Images(t.Context())
	if err != nil || len(problems) > 0 || len(images) != 1 || images[0].ID != written.ID || images[0].Cut()[MainGroup] != 7 || images[0].Bytes != written.Bytes {
		t.Fatalf("images %+v, problems %v, %v", images, problems, err)
	}
	m, parts, err := fetchImage(t.Context(), f.Archive, images[0])
	if err != nil || m.Slot != 7 || len(parts) != 3 {
		t.Fatalf("manifest %v, %d parts, %v", m, len(parts), err)
	}
	for i, part := range parts {
		if !bytes.Equal(part, contentOf(uint32(i))) {
			t.Errorf("part %d is %.40q", i, part)
		}
	}
}

// A part of another image is intact by itself, and encrypted for the same key.
func TestPartOfAnotherImage(t *testing.T) {
	f := newFixture(t)
	first, second := f.image(7), f.image(9)
	f.rewrite(f.partName(second.ID, 1), func([]byte) []byte { return must(os.ReadFile(f.path(f.partName(first.ID, 1)))) })
	if _, _, err := fetchImage(t.Context(), f.Archive, second); !errors.Is(err, ErrDamaged) {
		t.Errorf("got %v, want ErrDamaged", err)
	}
}

// failing is a store whose Put of some names calls a function instead.
type failing struct {
	store.Store
	suffix string
	put    func(context.Context) error
}

func (s failing) Put(ctx context.Context, name string, content io.Reader) error {
	if strings.HasSuffix(name, s.suffix) {
		return s.put(ctx)
	}
	return s.Store.Put(ctx, name, content)
}

func TestNoManifestForHalfAnImage(t *testing.T) {
	lost, full := errors.New("leadership was lost"), func(context.Context) error { return syscall.ENOSPC }
	hang := func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
	for name, tc := range map[string]struct {
		source *source
		store  failing
		want   error
	}{
		"the source fails in a part":   {source: &source{fetchErr: lost}, want: lost},
		"the source does not confirm":  {source: &source{completed: lost}, want: lost},
		"the store is full":            {&source{}, failing{suffix: "part-2", put: full}, syscall.ENOSPC},
		"it is full for the manifest":  {&source{}, failing{suffix: "manifest", put: full}, syscall.ENOSPC},
		"the store hangs":              {&source{}, failing{suffix: "part-1", put: hang}, errStalled},
		"it hangs before the manifest": {&source{}, failing{suffix: "manifest", put: hang}, errStalled},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t)
				if tc.store.put != nil {
					tc.store.Store = f.store
					f.store = tc.store
				}
				img, err := f.WriteImage(t.Context(), r1, tc.source, nil)
				if !errors.Is(err, tc.want) {
					t.Errorf("got %v, want %v", err, tc.want)
				}
				if images, problems, err := f.Images(t.Context()); len(images)+len(problems) > 0 || err != nil {
					t.Errorf("the store has images %v and problems %v, %v", images, problems, err)
				}
				if err := f.Abandon(t.Context(), img.ID); err != nil || len(must(f.list(t.Context(), "images"))) > 0 {
					t.Errorf("parts of image %q are left: %v", img.ID, err)
				}
			})
		})
	}
}
