package store

import (
	"bytes"
	"cmp"
	"context"
	"crypto/md5"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/minio/minio-go/v7"
)

const (
	// uploadBytes is how much of an object is in memory. S3 allows 10 000 such parts of an object,
	// and R2 wants all but the last to be of one size.
	uploadBytes = 16 << 20
	// abortWithin bounds the removal of an upload that has failed.
	abortWithin = 3 * time.Second
)

func (b *bucket) Put(ctx context.Context, name string, content io.Reader) error {
	if err := cmp.Or(b.unusable, checkName(name)); err != nil {
		return err
	}
	u := &upload{bucket: b, name: name, content: content}
	if err := u.fill(); err != nil {
		return err
	}
	if u.part.Len() == uploadBytes {
		return b.wrap(name, u.inParts(ctx))
	}
	// Most objects are small, and then take one request instead of three.
	sum := sha256.Sum256(u.part.Bytes())
	return b.wrap(name, u.commit(ctx, sum[:], func(options minio.PutObjectOptions) error {
		options.ServerSideEncryption = b.encryption
		_, err := b.client.PutObject(ctx, b.bucketName, b.prefix+name, bytes.NewReader(u.part.Bytes()), int64(u.part.Len()), u.md5(), "", options)
		return err
	}))
}

// upload is one call of Put.
type upload struct {
	*bucket
	name    string
	content io.Reader
	part    bytes.Buffer // is kept until the server has it
}

// fill reads the next part.
func (u *upload) fill() error {
	u.part = *bytes.NewBuffer(make([]byte, 0, u.part.Cap())) // a request that has failed may still read the old one
	_, err := u.part.ReadFrom(io.LimitReader(u.content, uploadBytes))
	return err
}

func (u *upload) md5() string {
	sum := md5.Sum(u.part.Bytes())
	return base64.StdEncoding.EncodeToString(sum[:])
}

// inParts makes a multipart upload. The client library's own cannot repeat a single step, and
// refuses content of unknown length for Google Cloud Storage.
func (u *upload) inParts(ctx context.Context) (err error) {
	// Servers differ in whether they check the condition of a multipart upload. Some deny access to an object that does
	// not exist, unless the keys may list the whole bucket.
	if taken, err := u.open(ctx, u.name); err == nil {
		taken.Close()
		return ErrExists
	} else if code := minio.ToErrorResponse(err).Code; code != minio.NoSuchKey && code != minio.AccessDenied {
		return err
	}
	key, id := u.prefix+u.name, ""
	err = u.requests.do(ctx, func(bool) (err error) {
		id, err = u.client.NewMultipartUpload(ctx, u.bucketName, key, minio.PutObjectOptions{ServerSideEncryption: u.encryption})
		return err
	})
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), abortWithin)
			defer cancel()
			_ = u.client.AbortMultipartUpload(ctx, u.bucketName, key, id) // the bucket's lifecycle rule removes what is left
		}
	}()
	var parts []minio.CompletePart
	whole := sha256.New()
	for u.part.Len() > 0 {
		whole.Write(u.part.Bytes())
		part := minio.CompletePart{PartNumber: len(parts) + 1}
		options := minio.PutObjectPartOptions{Md5Base64: u.md5(), DisableContentSha256: true}
		err := u.requests.do(ctx, func(bool) error {
			stored, err := u.client.PutObjectPart(ctx, u.bucketName, key, id, part.PartNumber, bytes.NewReader(u.part.Bytes()), int64(u.part.Len()), options)
			part.ETag = stored.ETag
			return err
		})
		if err == nil {
			err = u.fill()
		}
		if err != nil {
			return err
		}
		parts = append(parts, part)
	}
	return u.commit(ctx, whole.Sum(nil), func(options minio.PutObjectOptions) error {
		_, err := u.client.CompleteMultipartUpload(ctx, u.bucketName, key, id, parts, options)
		return err
	})
}

// commit sends the request that makes the object visible, on the condition that its name is free.
// If the answer to an attempt was lost, the next one is refused because of it: then the object
// counts as stored if it has the SHA-256 of the content.
func (u *upload) commit(ctx context.Context, sum []byte, send func(minio.PutObjectOptions) error) error {
	repeated := false
	err := u.requests.do(ctx, func(again bool) error {
		repeated = again
		plain := minio.PutObjectOptions{DisableContentSha256: true}
		if u.unconditional.Load() {
			return send(plain)
		}
		exclusive := plain
		exclusive.SetMatchETagExcept("*")
		err := send(exclusive)
		if status := minio.ToErrorResponse(err).StatusCode; !mayPass(err) && (status == http.StatusNotImplemented || status == http.StatusBadRequest) {
			if err = send(plain); err == nil {
				u.unconditional.Store(true)
			}
		}
		return err
	})
	if repeated && (nameTaken(err) || minio.ToErrorResponse(err).Code == minio.NoSuchUpload) {
		if own, failed := u.holds(ctx, sum); own || failed != nil {
			return failed
		}
	}
	return err
}

// nameTaken reports whether the condition of a write has failed. Older releases of MinIO answer 304.
func nameTaken(err error) bool {
	status := minio.ToErrorResponse(err).StatusCode
	return status == http.StatusPreconditionFailed || status == http.StatusNotModified
}

// holds reports whether the stored object has a SHA-256.
func (u *upload) holds(ctx context.Context, sum []byte) (bool, error) {
	stored, err := u.Get(ctx, u.name)
	if errors.Is(err, ErrNotFound) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	defer stored.Close()
	hash := sha256.New()
	_, err = io.Copy(hash, stored)
	return err == nil && bytes.Equal(hash.Sum(nil), sum), err
}
