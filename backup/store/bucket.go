package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/encrypt"
	"github.com/minio/minio-go/v7/pkg/s3utils"
)

// instanceRole is the value of the parameter credentials that asks the machine's metadata service.
const instanceRole = "instance"

var parameters = []string{"endpoint", "region", "credentials", "addressing", "encryption", "kms_key"}

// bucket is a store on an S3 server. The client's optional checksums stay off, because not
// every server knows them.
type bucket struct {
	location   string
	client     *minio.Core
	requests   *requester
	bucketName string
	prefix     string             // empty, or ends with a slash
	encryption encrypt.ServerSide // nil: the bucket's default
	unusable   error              // why no request can be made

	unconditional atomic.Bool // the server takes no condition on a write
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
		if !slices.Contains(parameters, key) {
			return nil, fmt.Errorf("unknown parameter %q of the store: use %s", key, strings.Join(parameters, ", "))
		}
	}
	endpoint, err := url.Parse(cmp.Or(query.Get("endpoint"), "https://s3.amazonaws.com"))
	if err != nil || endpoint.Scheme != "http" && endpoint.Scheme != "https" || endpoint.Host == "" || endpoint.User != nil || strings.Trim(endpoint.Path, "/") != "" {
		return nil, errors.New("write the store's endpoint as https://HOST:PORT or http://HOST:PORT")
	}
	b := &bucket{location: location, bucketName: u.Host, requests: &requester{silence: requestSilence, patience: requestPatience}}
	if prefix := strings.Trim(u.Path, "/"); prefix != "" {
		if err := checkName(prefix); err != nil {
			return nil, err
		}
		b.prefix = prefix + "/"
	}
	var keys credentials.Provider
	switch from := query.Get("credentials"); {
	case from == instanceRole:
		keys = &credentials.IAM{Client: &http.Client{Transport: metadataTransport{b.requests}}}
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
	lookup, known := map[string]minio.BucketLookupType{"": minio.BucketLookupAuto, "host": minio.BucketLookupDNS, "path": minio.BucketLookupPath}[query.Get("addressing")]
	if !known {
		return nil, errors.New("the store's addressing must be host or path")
	}
	if b.encryption, err = serverSide(query.Get("encryption"), query.Get("kms_key")); err != nil {
		return nil, err
	}
	// Google Cloud Storage has conditions on writes only in headers that cannot be mixed with those of S3.
	b.unconditional.Store(s3utils.IsGoogleEndpoint(*endpoint))
	secure := endpoint.Scheme == "https"
	if b.requests.transport, err = minio.DefaultTransport(secure); err != nil {
		return nil, err
	}
	b.client, err = minio.NewCore(endpoint.Host, &minio.Options{
		Creds: credentials.New(keys), Secure: secure, Region: query.Get("region"), BucketLookup: lookup, Transport: b.requests, MaxRetries: 1,
	})
	if err != nil {
		return nil, fmt.Errorf("the store's endpoint: %w", err)
	}
	return b, nil
}

// serverSide returns the encryption that the server is asked for; nil: none.
func serverSide(kind, key string) (encrypt.ServerSide, error) {
	switch {
	case kind == "aws:kms":
		return encrypt.NewSSEKMS(key, nil)
	case key != "":
		return nil, errors.New("the store's kms_key needs encryption=aws:kms")
	case kind == "AES256":
		return encrypt.NewSSE(), nil
	case kind != "":
		return nil, errors.New("the store's encryption must be AES256 or aws:kms")
	}
	return nil, nil
}

func (b *bucket) String() string { return b.location }

func (b *bucket) wrap(name string, err error) error {
	switch {
	case err == nil:
		return nil
	case minio.ToErrorResponse(err).Code == minio.NoSuchKey: // a bare 404 does not get here: see requester
		err = ErrNotFound
	case nameTaken(err):
		err = ErrExists
	}
	return fmt.Errorf("s3://%s/%s%s: %w", b.bucketName, b.prefix, name, err)
}

func (b *bucket) list(ctx context.Context, dir string, recursive bool) (objects []Object, err error) {
	if b.unusable != nil {
		return nil, b.unusable
	}
	if dir != "" {
		dir += "/"
	}
	options := minio.ListObjectsOptions{Prefix: b.prefix + dir, Recursive: recursive, FetchOwner: new(false)}
	for done := false; !done; { // each turn has got further
		err := b.requests.do(ctx, func(bool) error {
			if !recursive { // objects and directories do not come in one order, so there is no place to go on from
				objects, options.StartAfter = nil, ""
			}
			before := len(objects)
			for o := range b.client.ListObjectsIter(ctx, b.bucketName, options) {
				if o.Err != nil && recursive && len(objects) > before {
					return nil
				}
				if o.Err != nil {
					return o.Err
				}
				objects = append(objects, Object{Name: strings.TrimPrefix(o.Key, b.prefix), Bytes: o.Size, Modified: o.LastModified})
				options.StartAfter = o.Key
			}
			done = true
			return ctx.Err() // the iterator just ends with ctx
		})
		if err != nil {
			return nil, b.wrap(dir, err)
		}
	}
	slices.SortFunc(objects, func(a, b Object) int { return strings.Compare(a.Name, b.Name) })
	return objects, nil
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
	err := b.wrap(name, b.requests.do(ctx, func(bool) error {
		return b.client.RemoveObject(ctx, b.bucketName, b.prefix+name, minio.RemoveObjectOptions{})
	}))
	if errors.Is(err, ErrNotFound) {
		return nil
	}
	return err
}
