package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/minio/minio-go/v7"
)

func (b *bucket) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	if err := cmp.Or(b.unusable, checkName(name)); err != nil {
		return nil, err
	}
	d, err := b.open(ctx, name)
	if err != nil {
		return nil, b.wrap(name, refusal(err))
	}
	return d, nil
}

// refusal marks an answer that is about one object: it is in an archive class, or its owner or its
// key of server-side encryption is another.
func refusal(err error) error {
	answer := minio.ToErrorResponse(err)
	if answer.XMLName.Local != "" && (answer.Code == "InvalidObjectState" || answer.Code == minio.AccessDenied || strings.HasPrefix(answer.Code, "KMS.")) {
		return fmt.Errorf("%w: %w", ErrUnreadable, err)
	}
	return err
}

// open returns the content of an object. A download that breaks off goes on where it was. Objects are
// never replaced, so the pieces belong together. Close may be called during a Read.
func (b *bucket) open(ctx context.Context, name string) (io.ReadCloser, error) {
	ctx, cancel := context.WithCancel(ctx)
	d := &download{bucket: b, name: name}
	if err := b.requests.do(ctx, func(bool) error { return d.request(ctx) }); err != nil {
		cancel()
		return nil, err
	}
	return readCloser{
		read:  func(p []byte) (int, error) { return d.read(ctx, p) },
		close: func() error { cancel(); return nil },
	}, nil
}

type download struct {
	*bucket
	name   string
	offset int64
	body   io.Reader // nil: it has broken off
	drop   func()    // closes body
}

// request asks for the rest of the object.
func (d *download) request(ctx context.Context) error {
	var options minio.GetObjectOptions
	if d.offset > 0 {
		options.Set("Range", fmt.Sprintf("bytes=%d-", d.offset))
	}
	body, _, header, err := d.client.GetObject(ctx, d.bucketName, d.prefix+d.name, options)
	if err != nil {
		return err
	}
	if d.offset > 0 && !strings.HasPrefix(header.Get("Content-Range"), fmt.Sprintf("bytes %d-", d.offset)) {
		body.Close()
		return errors.New("the download broke off, and the server cannot continue it: it ignores the header Range")
	}
	stop := context.AfterFunc(ctx, func() { body.Close() })
	d.body, d.drop = body, func() { stop(); body.Close() }
	return nil
}

func (d *download) read(ctx context.Context, p []byte) (n int, _ error) {
	ended := false
	err := d.requests.do(ctx, func(bool) (err error) {
		if d.body == nil {
			if err := d.request(ctx); err != nil {
				return err
			}
		}
		n, err = d.body.Read(p)
		d.offset += int64(n)
		if ended = err == io.EOF; err == nil || ended {
			return nil
		}
		d.drop()
		if d.body = nil; n > 0 {
			return nil
		}
		return err
	})
	if ended {
		return n, io.EOF
	}
	return n, d.wrap(d.name, err)
}
