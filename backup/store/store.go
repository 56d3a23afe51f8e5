// Package store keeps named objects in a directory or in a bucket of an S3 server.
//
// Invariants:
//
//   - Whole: an object is visible completely or not at all, and is durable when Put returns.
//   - Immutable: Put never replaces an object.
//   - Cancellable: every call returns when its context ends, even if the store hangs. All but a
//     directory's Put also give up on a store that is silent for minutes.
//   - Patient: a request to an S3 server that fails costs that request, which is repeated; see
//     requester. A network file system does that by itself.
//   - Only the store itself can say that an object does not exist, not a proxy before it.
//   - No store asks a metadata service for credentials unless its location says so.
package store

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"strings"
	"time"
)

// Store is a flat set of objects, whose names are paths with slashes. It is safe for concurrent use.
type Store interface {
	// Put stores what it reads from content. If the name is taken, it returns ErrExists.
	Put(ctx context.Context, name string, content io.Reader) error
	// Get returns the content of an object, or ErrNotFound or ErrUnreadable. Reading ends with ctx.
	Get(ctx context.Context, name string) (io.ReadCloser, error)
	// List returns the objects below a directory, in the order of their names. "" lists all.
	List(ctx context.Context, dir string) ([]Object, error)
	// Directories returns the names at the top level that have objects below them.
	Directories(ctx context.Context) ([]string, error)
	// Delete removes an object, if it exists.
	Delete(ctx context.Context, name string) error
	// String returns the location, which holds no secret.
	String() string
}

// Object describes a stored object.
type Object struct {
	Name     string
	Bytes    int64
	Modified time.Time
}

// Errors that callers compare with errors.Is.
var (
	ErrExists   = errors.New("the object exists already")
	ErrNotFound = errors.New("no such object")
	// ErrUnreadable: the store answers, but does not hand out this object.
	ErrUnreadable = errors.New("the store refuses to read it")
)

// Open returns the store at a location: a directory, or
// s3://BUCKET/PREFIX with parameters such as ?endpoint=URL. It touches neither disk nor network.
func Open(location string) (Store, error) {
	switch {
	case location == "":
		return nil, errors.New("no store is named: give a directory or s3://BUCKET/PREFIX")
	case strings.HasPrefix(location, "s3://"):
		return openBucket(location)
	case strings.Contains(location, "://"):
		scheme, _, _ := strings.Cut(location, "://")
		return nil, fmt.Errorf("unknown kind of store %q: give a directory or s3://BUCKET/PREFIX", scheme)
	}
	root, err := filepath.Abs(location)
	if err != nil {
		return nil, err
	}
	return newDirectory(root), nil
}

// checkName refuses names that would lead out of the store.
func checkName(name string) error {
	if !fs.ValidPath(name) || name == "." {
		return fmt.Errorf("%q is not the name of an object", name)
	}
	return nil
}
