package store

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/iotest"
	"time"

	"golang.org/x/sync/errgroup"

	"quorate/test/seaweedfs"
)

func open(t *testing.T, location string) Store {
	t.Helper()
	s, err := Open(location)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func put(t *testing.T, s Store, name string, content []byte) {
	t.Helper()
	if err := s.Put(t.Context(), name, bytes.NewReader(content)); err != nil {
		t.Fatal(err)
	}
}

func get(ctx context.Context, s Store, name string) ([]byte, error) {
	r, err := s.Get(ctx, name)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	return io.ReadAll(r)
}

func names(t *testing.T, s Store, dir string) (all []string) {
	t.Helper()
	objects, err := s.List(t.Context(), dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, o := range objects {
		all = append(all, o.Name)
	}
	return all
}

func random(size int) []byte {
	b := make([]byte, size)
	rand.NewChaCha8([32]byte{byte(size)}).Read(b)
	return b
}

func TestStores(t *testing.T) {
	t.Run("directory", func(t *testing.T) { testStore(t, open(t, t.TempDir())) })
	t.Run("s3", func(t *testing.T) {
		server := seaweedfs.Start(t)
		testStore(t, open(t, server.Location(server.Address, "a/prefix")))
		t.Run("a missing bucket is no missing object", func(t *testing.T) {
			s := open(t, strings.Replace(server.Location(server.Address, ""), seaweedfs.Bucket, "missing", 1))
			if _, err := s.Get(t.Context(), "x"); err == nil || errors.Is(err, ErrNotFound) {
				t.Errorf("get: %v", err)
			}
			if _, err := s.List(t.Context(), "x"); err == nil {
				t.Error("it is listed as empty")
			}
		})
		t.Run("credentials", func(t *testing.T) { testCredentials(t, server) })
	})
}

// testStore checks the package's invariants.
func testStore(t *testing.T, s Store) {
	ctx := t.Context()
	for _, size := range []int{0, 1, uploadBytes, uploadBytes + 1} {
		t.Run(fmt.Sprint(size, " bytes"), func(t *testing.T) {
			name, content := fmt.Sprint("sizes/", size), random(size)
			// An error of the source, whichever it is, must not end the object.
			if err := s.Put(ctx, name, io.MultiReader(bytes.NewReader(content), iotest.ErrReader(io.ErrUnexpectedEOF))); err == nil {
				t.Fatal("half an object was stored")
			}
			if _, err := s.Get(ctx, name); !errors.Is(err, ErrNotFound) || len(names(t, s, "sizes")) > 0 {
				t.Fatalf("after a failed put: %v, %v", err, names(t, s, "sizes"))
			}
			put(t, s, name, content)
			if err := s.Put(ctx, name, bytes.NewReader(make([]byte, size))); !errors.Is(err, ErrExists) {
				t.Errorf("a second put: %v", err)
			}
			if got, err := get(ctx, s, name); err != nil || !bytes.Equal(got, content) {
				t.Errorf("got %d other bytes: %v", len(got), err)
			}
			if listed, err := s.List(ctx, "sizes"); err != nil || len(listed) != 1 || listed[0].Bytes != int64(size) || listed[0].Modified.IsZero() {
				t.Errorf("listed as %v: %v", listed, err)
			}
			if err := errors.Join(s.Delete(ctx, name), s.Delete(ctx, name)); err != nil {
				t.Error(err)
			}
			if _, err := s.Get(ctx, name); !errors.Is(err, ErrNotFound) {
				t.Errorf("after its deletion: %v", err)
			}
		})
	}
	t.Run("more than a page is listed in order", func(t *testing.T) {
		want := []string{"c/log/0-dir/nested"}
		for i := range 1010 {
			want = append(want, fmt.Sprintf("c/log/%d", i))
		}
		var g errgroup.Group
		g.SetLimit(16)
		for _, name := range append([]string{"c/logs/beside", "d/other"}, want...) {
			g.Go(func() error { return s.Put(ctx, name, strings.NewReader("")) })
		}
		if err := g.Wait(); err != nil {
			t.Fatal(err)
		}
		if got := names(t, s, "c/log"); !slices.Equal(got, slices.Sorted(slices.Values(want))) {
			t.Errorf("%d names instead of %d, or in another order", len(got), len(want))
		}
		if got, err := s.Directories(ctx); err != nil || !slices.Contains(got, "c") || !slices.Contains(got, "d") {
			t.Errorf("directories %v: %v", got, err)
		}
	})
	t.Run("a cancelled listing is no empty one", func(t *testing.T) {
		ended, cancel := context.WithCancel(ctx)
		cancel()
		if _, err := s.List(ended, "c/log"); !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
	})
	t.Run("names stay within the store", func(t *testing.T) {
		for _, name := range []string{"", "../x", "/x", "a/../../x", "a//b"} {
			if s.Put(ctx, name, strings.NewReader("x")) == nil || s.Delete(ctx, name) == nil {
				t.Errorf("%q was accepted", name)
			}
		}
	})
}

func TestUnmountedDirectoryIsNotEmpty(t *testing.T) {
	root := filepath.Join(t.TempDir(), "unmounted")
	s := open(t, root)
	_, getErr := s.Get(t.Context(), "a/b")
	_, listErr := s.List(t.Context(), "a")
	for _, err := range []error{s.Put(t.Context(), "a/b", strings.NewReader("x")), getErr, listErr, s.Delete(t.Context(), "a/b")} {
		if err == nil || !strings.Contains(err.Error(), "create or mount it") {
			t.Errorf("got %v", err)
		}
	}
	if _, err := os.Stat(root); err == nil {
		t.Error("the directory was created")
	}
}

func TestRootWritesForTheOwner(t *testing.T) {
	root := t.TempDir()
	s, owner := open(t, root), os.Geteuid()
	put(t, s, "cluster/log/first", nil)
	if owner == 0 { // any other user can only keep what it writes
		owner = 12345
	}
	if err := os.Chown(filepath.Join(root, "cluster"), owner, -1); err != nil {
		t.Fatal(err)
	}
	put(t, s, "cluster/notes/verified", nil)
	for _, name := range []string{"cluster/notes", "cluster/notes/verified"} {
		if info, err := os.Stat(filepath.Join(root, name)); err != nil || int(info.Sys().(*syscall.Stat_t).Uid) != owner {
			t.Errorf("%s does not belong to user %d: %v", name, owner, err)
		}
	}
}

func TestBadLocations(t *testing.T) {
	for _, location := range []string{
		"", "ftp://127.0.0.1/x", "s3://", "s3://key:hush@backups/x", "s3://backups?secret=hush", "s3://backups/../x",
		"s3://backups?endpoint=127.0.0.1", "s3://backups?endpoint=http://key:hush@127.0.0.1", "s3://backups?credentials=hush",
		"s3://backups?addressing=hush", "s3://backups?encryption=hush", "s3://backups?kms_key=hush",
	} {
		if _, err := Open(location); err == nil || strings.Contains(err.Error(), "hush") {
			t.Errorf("%s: %v", location, err)
		}
	}
}

// A named pipe blocks in open and in read, as a network file system does whose server is gone.
func TestReadsGiveUpOnAFileSystemThatHangs(t *testing.T) {
	d := newDirectory(t.TempDir())
	d.patience = 50 * time.Millisecond
	if err := syscall.Mkfifo(d.path("object"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := d.Get(t.Context(), "object"); err == nil || !strings.Contains(err.Error(), "check its mount") {
		t.Errorf("open: %v", err)
	}
	writer, err := os.OpenFile(d.path("object"), os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer writer.Close()
	d.patience = time.Minute
	content, err := d.Get(t.Context(), "object")
	if err != nil {
		t.Fatal(err)
	}
	defer content.Close()
	d.patience = 50 * time.Millisecond
	if _, err := io.ReadAll(content); err == nil || !strings.Contains(err.Error(), "check its mount") {
		t.Errorf("read: %v", err)
	}
}
