package store

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"quorate/replication/durable"
)

// callsMax bounds the calls in flight, and so the threads that a hung file system can keep.
const callsMax = 64

// silenceMax is how long a file system may give nothing to a reader.
const silenceMax = 2 * time.Minute

// Unfinished is part of the name of a file that Put is writing, or that a crash has left behind.
const Unfinished = ".unfinished-"

// directory is a store in a file system. Its root must exist: a missing one is more likely a
// volume that is not mounted than a new store.
type directory struct {
	root     string
	patience time.Duration // with one system call
	calls    chan struct{}
}

func newDirectory(root string) *directory {
	return &directory{root: root, patience: silenceMax, calls: make(chan struct{}, callsMax)}
}

func (d *directory) String() string { return d.root }

func (d *directory) path(name string) string { return filepath.Join(d.root, filepath.FromSlash(name)) }

// abandonable runs call, and stops waiting for it when ctx ends: a system call on a network file
// system cannot be interrupted. late, if set, disposes of a result that came too late.
func abandonable[T any](ctx context.Context, d *directory, call func() (T, error), late func(T)) (none T, _ error) {
	if ctx.Err() != nil {
		return none, context.Cause(ctx)
	}
	select {
	case d.calls <- struct{}{}:
	case <-ctx.Done():
		return none, context.Cause(ctx)
	}
	type result struct {
		value T
		err   error
	}
	done := make(chan result)
	go func() {
		defer func() { <-d.calls }()
		value, err := call()
		select {
		case done <- result{value, err}:
		case <-ctx.Done():
			if err == nil && late != nil {
				late(value)
			}
		}
	}()
	select {
	case r := <-done:
		return r.value, r.err
	case <-ctx.Done():
		return none, context.Cause(ctx)
	}
}

// prompt is abandonable for a call that is short unless the file system hangs.
func prompt[T any](ctx context.Context, d *directory, call func() (T, error), late func(T)) (T, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, d.patience, d.errSilent())
	defer cancel()
	return abandonable(ctx, d, call, late)
}

func (d *directory) errSilent() error {
	return fmt.Errorf("the file system of %s has not answered for %v: check its mount", d.root, d.patience)
}

func (d *directory) checkRoot() error {
	info, err := os.Stat(d.root)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("the directory %s does not exist: create or mount it", d.root)
	case err == nil && !info.IsDir():
		return fmt.Errorf("%s is not a directory", d.root)
	}
	return err
}

// makeParents creates the directories of an object durably, but never the root.
func (d *directory) makeParents(name string) error {
	if err := d.checkRoot(); err != nil {
		return err
	}
	at := d.root
	for step := range strings.SplitSeq(path.Dir(name), "/") {
		parent := at
		at = filepath.Join(at, step)
		err := os.Mkdir(at, 0o700)
		if err == nil {
			err = errors.Join(d.giveAway(at), durable.SyncDir(parent))
		}
		if err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	return nil
}

// giveAway gives a new file or directory to the owner of the directory that it is in, so that the
// sidecars can read what root has written. What lies directly in the store stays with its maker.
func (d *directory) giveAway(name string) error {
	parent := filepath.Dir(name)
	if os.Geteuid() != 0 || parent == d.root {
		return nil
	}
	above, err := os.Stat(parent)
	if err != nil {
		return err
	}
	made, err := os.Lstat(name)
	if err != nil {
		return err
	}
	owner := above.Sys().(*syscall.Stat_t)
	if made.Sys().(*syscall.Stat_t).Uid == owner.Uid {
		return nil
	}
	if err := os.Lchown(name, int(owner.Uid), int(owner.Gid)); err != nil {
		return errors.Join(fmt.Errorf("%w: run the command as the owner of %s", err, parent), os.Remove(name))
	}
	return nil
}

func (d *directory) Put(ctx context.Context, name string, content io.Reader) error {
	if err := checkName(name); err != nil {
		return err
	}
	_, err := abandonable(ctx, d, func() (struct{}, error) { return struct{}{}, d.put(ctx, name, content) }, nil)
	return err
}

func (d *directory) put(ctx context.Context, name string, content io.Reader) error {
	if err := d.makeParents(name); err != nil {
		return err
	}
	final := d.path(name)
	draft := final + Unfinished + rand.Text()
	f, err := os.OpenFile(draft, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer os.Remove(draft)
	if err = d.giveAway(draft); err == nil {
		_, err = io.Copy(f, content)
	}
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close(), ctx.Err()); err != nil {
		return err
	}
	// Unlike a rename, a link fails if the name is taken. Not every file system has links.
	if err := os.Link(draft, final); err != nil {
		if _, missing := os.Lstat(final); missing == nil {
			return fmt.Errorf("%s: %w", final, ErrExists)
		}
		if err := os.Rename(draft, final); err != nil {
			return err
		}
	}
	return durable.SyncDir(filepath.Dir(final))
}

func (d *directory) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	if err := checkName(name); err != nil {
		return nil, err
	}
	f, err := prompt(ctx, d, func() (*os.File, error) {
		f, err := os.Open(d.path(name))
		if errors.Is(err, fs.ErrNotExist) {
			if err = d.checkRoot(); err == nil {
				err = fmt.Errorf("%s: %w", d.path(name), ErrNotFound)
			}
		}
		if errors.Is(err, fs.ErrPermission) {
			err = fmt.Errorf("%w: %w", ErrUnreadable, err)
		}
		return f, err
	}, func(f *os.File) { f.Close() })
	if err != nil {
		return nil, err
	}
	r := &fileReader{Closer: f}
	r.read = func(p []byte) (int, error) {
		// An abandoned call must not write into the caller's buffer.
		r.buffer = slices.Grow(r.buffer[:0], len(p))[:len(p)]
		buffer := r.buffer
		n, err := prompt(ctx, d, func() (int, error) { return f.Read(buffer) }, nil)
		return copy(p, buffer[:n]), err
	}
	return r, nil
}

type fileReader struct {
	io.Closer
	read   func([]byte) (int, error)
	buffer []byte
}

func (r *fileReader) Read(p []byte) (int, error) { return r.read(p) }

func (d *directory) List(ctx context.Context, dir string) ([]Object, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	silence := time.AfterFunc(d.patience, func() { cancel(d.errSilent()) })
	defer silence.Stop()
	return abandonable(ctx, d, func() (objects []Object, err error) {
		if err := d.checkRoot(); err != nil {
			return nil, err
		}
		err = fs.WalkDir(os.DirFS(d.root), path.Clean(dir), func(name string, e fs.DirEntry, err error) error {
			silence.Reset(d.patience)
			var info fs.FileInfo
			if err == nil && !e.IsDir() {
				if info, err = e.Info(); err == nil {
					objects = append(objects, Object{Name: name, Bytes: info.Size(), Modified: info.ModTime()})
				}
			}
			if err == nil || errors.Is(err, fs.ErrNotExist) { // never written, or deleted meanwhile
				return ctx.Err()
			}
			if errors.Is(err, fs.ErrPermission) {
				return fmt.Errorf("%s: %w: all of the archive must belong to the sidecars' user, and only that user and root can read it", d.root, err)
			}
			return fmt.Errorf("%s: %w", d.root, err)
		})
		slices.SortFunc(objects, func(a, b Object) int { return strings.Compare(a.Name, b.Name) })
		return objects, err
	}, nil)
}

func (d *directory) Directories(ctx context.Context) ([]string, error) {
	return prompt(ctx, d, func() (names []string, err error) {
		if err := d.checkRoot(); err != nil {
			return nil, err
		}
		entries, err := os.ReadDir(d.root)
		for _, e := range entries {
			if e.IsDir() {
				names = append(names, e.Name())
			}
		}
		return names, err
	}, nil)
}

func (d *directory) Delete(ctx context.Context, name string) error {
	if err := checkName(name); err != nil {
		return err
	}
	_, err := prompt(ctx, d, func() (none struct{}, err error) {
		if err := os.Remove(d.path(name)); errors.Is(err, fs.ErrNotExist) {
			return none, d.checkRoot()
		} else if err != nil {
			return none, err
		}
		// Callers rely on the order of deletions.
		parent := filepath.Dir(d.path(name))
		if err := durable.SyncDir(parent); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return none, err
		}
		if parent != d.root {
			_ = os.Remove(parent) // succeeds only if it is empty
		}
		return none, nil
	}, nil)
	return err
}
