package store

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"
)

const (
	// uploadBytes is how much of an object is in memory. S3 allows 10 000 such parts of an object.
	uploadBytes = 16 << 20
	// instanceRole is the value of the parameter credentials that asks the machine's metadata service.
	instanceRole = "instance"
)

// bucket is a store on an S3 server. The client's optional checksums stay off, because not
// every server knows them.
type bucket struct {
	location string
	client   *minio.Client
	name     string
	prefix   string // empty, or ends with a slash
	unusable error  // why no request can be made
}

func openBucket(location string) (*bucket, error) {
	// Errors do not repeat the location: a wrong one may hold a secret.
	u, err := url.Parse(location)
	if err != nil || u.User != nil || u.Fragment != "" {
		return nil, errors.New("write the store as s3://BUCKET/PREFIX, and keep its keys in a file or in the environment")
	}
	if err := s3utils.CheckValidBucketName(u.Host); err != nil {
		return nil, fmt.Errorf("s3://BUCKET: %w; name a server with ?endpoint=URL", err)
	}
	query, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return nil, fmt.Errorf("parameters of the store: %w", err)
	}
	for key := range query {
		if !slices.Contains([]string{"endpoint", "region", "credentials"}, key) {
			return nil, fmt.Errorf("unknown parameter %q of the store: use endpoint, region and credentials", key)
		}
	}
	endpoint, err := url.Parse(cmp.Or(query.Get("endpoint"), "https://s3.amazonaws.com"))
	if err != nil || endpoint.Scheme != "http" && endpoint.Scheme != "https" || endpoint.Host == "" || endpoint.User != nil || strings.Trim(endpoint.Path, "/") != "" {
		return nil, errors.New("write the store's endpoint as https://HOST:PORT or http://HOST:PORT")
	}
	b := &bucket{location: location, name: u.Host}
	if prefix := strings.Trim(u.Path, "/"); prefix != "" {
		if err := checkName(prefix); err != nil {
			return nil, err
		}
		b.prefix = prefix + "/"
	}
	var keys credentials.Provider
	switch from := query.Get("credentials"); {
	case from == instanceRole:
		keys = &credentials.IAM{}
	case strings.HasPrefix(from, "/"):
		keys = &credentials.FileAWSCredentials{Filename: from}
	case from != "":
		return nil, errors.New("the store's credentials must be the absolute path of a file, or " + instanceRole)
	default:
		keys = &credentials.EnvAWS{}
		if os.Getenv("AWS_ACCESS_KEY_ID") == "" || os.Getenv("AWS_SECRET_ACCESS_KEY") == "" {
			b.unusable = fmt.Errorf("no credentials for %s: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or add the parameter credentials=FILE or credentials=%s", location, instanceRole)
		}
	}
	b.client, err = minio.New(endpoint.Host, &minio.Options{
		Creds: credentials.New(keys), Secure: endpoint.Scheme == "https", Region: query.Get("region"), MaxRetries: 4,
	})
	if err != nil {
		return nil, fmt.Errorf("the store's endpoint: %w", err)
	}
	return b, nil
}

func (b *bucket) String() string { return b.location }

func (b *bucket) wrap(name string, err error) error {
	switch response := minio.ToErrorResponse(err); {
	case err == nil:
		return nil
	case response.Code == minio.NoSuchKey:
		err = ErrNotFound
	case response.StatusCode == http.StatusPreconditionFailed:
		err = ErrExists
	}
	return fmt.Errorf("s3://%s/%s%s: %w", b.name, b.prefix, name, err)
}

func (b *bucket) Put(ctx context.Context, name string, content io.Reader) error {
	if err := cmp.Or(b.unusable, checkName(name)); err != nil {
		return err
	}
	// Most objects are small, and then take one request instead of three.
	var head bytes.Buffer
	if _, err := head.ReadFrom(io.LimitReader(content, uploadBytes)); err != nil {
		return err
	}
	options := minio.PutObjectOptions{ContentType: "application/octet-stream", PartSize: uploadBytes, SendContentMd5: true, DisableContentSha256: true}
	exclusive := options
	exclusive.SetMatchETagExcept("*")
	if head.Len() == uploadBytes {
		// Servers differ in whether they check the condition of a multipart upload.
		if _, err := b.client.StatObject(ctx, b.name, b.prefix+name, minio.StatObjectOptions{}); err == nil {
			return b.wrap(name, ErrExists)
		}
		_, err := b.client.PutObject(ctx, b.name, b.prefix+name, wholeReader{io.MultiReader(&head, content)}, -1, options)
		return b.wrap(name, err)
	}
	_, err := b.client.PutObject(ctx, b.name, b.prefix+name, bytes.NewReader(head.Bytes()), int64(head.Len()), exclusive)
	if minio.ToErrorResponse(err).StatusCode == http.StatusNotImplemented {
		_, err = b.client.PutObject(ctx, b.name, b.prefix+name, bytes.NewReader(head.Bytes()), int64(head.Len()), options)
	}
	return b.wrap(name, err)
}

// wholeReader hides io.ErrUnexpectedEOF, which the client would take for the end of the object.
type wholeReader struct{ io.Reader }

func (r wholeReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if err != nil && err != io.EOF {
		err = errors.New(err.Error())
	}
	return n, err
}

func (b *bucket) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	if err := cmp.Or(b.unusable, checkName(name)); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	body, _, _, err := minio.Core{Client: b.client}.GetObject(ctx, b.name, b.prefix+name, minio.GetObjectOptions{})
	if err != nil {
		cancel()
		return nil, b.wrap(name, err)
	}
	return &download{body: body, cancel: cancel}, nil
}

// download gives up on a server that falls silent.
type download struct {
	body   io.ReadCloser
	cancel context.CancelFunc
}

func (d *download) Read(p []byte) (int, error) {
	silence := time.AfterFunc(silenceMax, d.cancel)
	n, err := d.body.Read(p)
	switch {
	case !silence.Stop():
		err = fmt.Errorf("the S3 server has sent nothing for %v", silenceMax)
	case err != nil && err != io.EOF: // a broken connection must not look like a short object
		err = fmt.Errorf("download from the S3 server: %v", err)
	}
	return n, err
}

func (d *download) Close() error {
	defer d.cancel()
	return d.body.Close()
}

func (b *bucket) list(ctx context.Context, dir string, recursive bool) (objects []Object, err error) {
	if b.unusable != nil {
		return nil, b.unusable
	}
	if dir != "" {
		dir += "/"
	}
	for o := range b.client.ListObjectsIter(ctx, b.name, minio.ListObjectsOptions{Prefix: b.prefix + dir, Recursive: recursive}) {
		if o.Err != nil {
			return nil, b.wrap(dir, o.Err)
		}
		objects = append(objects, Object{Name: strings.TrimPrefix(o.Key, b.prefix), Bytes: o.Size, Modified: o.LastModified})
	}
	slices.SortFunc(objects, func(a, b Object) int { return strings.Compare(a.Name, b.Name) })
	return objects, context.Cause(ctx) // the iterator just ends with ctx
}

func (b *bucket) List(ctx context.Context, dir string) ([]Object, error) {
	objects, err := b.list(ctx, dir, true)
	return slices.DeleteFunc(objects, func(o Object) bool { return strings.HasSuffix(o.Name, "/") }), err
}

func (b *bucket) Directories(ctx context.Context) (names []string, err error) {
	objects, err := b.list(ctx, "", false)
	for _, o := range objects {
		if name, ok := strings.CutSuffix(o.Name, "/"); ok && name != "" {
			names = append(names, name)
		}
	}
	return names, err
}

func (b *bucket) Delete(ctx context.Context, name string) error {
	if err := cmp.Or(b.unusable, checkName(name)); err != nil {
		return err
	}
	err := b.wrap(name, b.client.RemoveObject(ctx, b.name, b.prefix+name, minio.RemoveObjectOptions{}))
	if errors.Is(err, ErrNotFound) {
		return nil
	}
	return err
}
