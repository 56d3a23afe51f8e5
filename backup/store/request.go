package store

import (
	"context"
	"crypto/tls"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"
)

// requester is the layer through which every request to an S3 server goes. It ends a request when
// the server falls silent, and repeats one that has failed for a reason that may pass. The client
// library repeats nothing.
type requester struct {
	transport *http.Transport
	silence   time.Duration // that ends one request
	patience  time.Duration // for which a request is repeated
	answered  atomic.Bool   // some request has succeeded
}

const (
	requestSilence  = time.Minute
	requestPatience = 3 * time.Minute
	// firstPatience holds until the server has answered once: its address may be mistyped.
	firstPatience = 10 * time.Second
	pauseFirst    = 100 * time.Millisecond
	pauseMax      = 5 * time.Second
)

// do calls request until it succeeds or fails for good. again tells it that an earlier attempt may
// have had its effect.
func (r *requester) do(ctx context.Context, request func(again bool) error) error {
	begun := time.Now()
	var last error
	for pause := pauseFirst; ; pause = min(2*pause, pauseMax) {
		err := request(last != nil)
		patience := r.patience
		if !r.answered.Load() {
			patience = min(patience, firstPatience)
		}
		switch {
		case err == nil:
			r.answered.Store(true)
			return nil
		case ctx.Err() != nil:
			return interrupted(ctx, last)
		case !mayPass(err) && (last != nil || !redirected(err)):
			return err
		case last != nil && time.Since(begun) > patience:
			return fmt.Errorf("tried for %v: %w", time.Since(begun).Round(time.Second), explained(err))
		}
		last = err
		select {
		case <-time.After(pause/2 + rand.N(pause/2)):
		case <-ctx.Done():
			return interrupted(ctx, last)
		}
	}
}

// interrupted returns why ctx has ended, with the failure that was being waited out, if there was one.
func interrupted(ctx context.Context, last error) error {
	if last == nil {
		return context.Cause(ctx)
	}
	return fmt.Errorf("%w, after: %v", context.Cause(ctx), explained(last))
}

// bareNotFound reports whether an answer is a 404 without an error document of S3, as a proxy without
// a route gives it. The client library makes up the code NoSuchKey for it.
func bareNotFound(err error) bool {
	answer := minio.ToErrorResponse(err)
	return answer.StatusCode == http.StatusNotFound && answer.XMLName.Local == ""
}

func explained(err error) error {
	if bareNotFound(err) {
		return errors.New("the answer is 404, but not that of an S3 server: check the endpoint, and any proxy before it")
	}
	return err
}

// redirected reports whether the client library may have learned the bucket's region from an error.
func redirected(err error) bool { return minio.ToErrorResponse(err).Region != "" }

// mayPass reports whether the same request may succeed later.
func mayPass(err error) bool {
	if answer, ok := err.(minio.ErrorResponse); ok {
		// 409 is Amazon's answer to conditional writes that meet. 499 and 520 to 524 are those of proxies.
		return bareNotFound(err) || slices.Contains([]int{408, 409, 429, 499, 500, 502, 503, 504, 520, 521, 522, 523, 524}, answer.StatusCode) ||
			slices.Contains([]string{"InternalError", "SlowDown", "RequestTimeout", "IncompleteBody", "BadDigest", "ExpiredToken", "Throttling", "ThrottlingException"}, answer.Code)
	}
	if _, untrusted := errors.AsType[*tls.CertificateVerificationError](err); untrusted {
		return false
	}
	_, unanswered := errors.AsType[*url.Error](err)
	_, broken := errors.AsType[brokenAnswer](err)
	_, torn := errors.AsType[*xml.SyntaxError](err)
	return unanswered || broken || torn
}

// brokenAnswer is a failure within the body of an answer. It does not wrap its cause, because
// io.ErrUnexpectedEOF would make a broken connection look like a short object.
type brokenAnswer string

func (e brokenAnswer) Error() string { return string(e) }

// RoundTrip implements http.RoundTripper. The server's silence counts only while it is waited for.
func (r *requester) RoundTrip(request *http.Request) (*http.Response, error) {
	ctx, cancel := context.WithCancelCause(request.Context())
	silent := fmt.Errorf("the S3 server was silent for %v", r.silence)
	sending := time.AfterFunc(r.silence, func() { cancel(silent) })
	var answered atomic.Bool // the transport may go on reading the request's body
	request = request.WithContext(ctx)
	if body := request.Body; body != nil && body != http.NoBody {
		request.Body = readCloser{close: body.Close, read: func(p []byte) (int, error) {
			if !answered.Load() {
				sending.Reset(r.silence)
			}
			return body.Read(p)
		}}
	}
	answer, err := r.transport.RoundTrip(request)
	answered.Store(true)
	sending.Stop()
	if err != nil {
		if context.Cause(ctx) == silent {
			err = silent
		}
		cancel(nil)
		return nil, err
	}
	body := answer.Body
	answer.Body = readCloser{
		read: func(p []byte) (int, error) {
			defer time.AfterFunc(r.silence, func() { cancel(silent) }).Stop()
			n, err := body.Read(p)
			switch {
			case err == nil || err == io.EOF:
			case context.Cause(ctx) == silent:
				err = brokenAnswer(silent.Error())
			default:
				err = brokenAnswer("the answer of the S3 server broke off: " + err.Error())
			}
			return n, err
		},
		close: func() error {
			defer cancel(nil)
			return body.Close()
		},
	}
	return answer, nil
}

type readCloser struct {
	read  func([]byte) (int, error)
	close func() error
}

func (r readCloser) Read(p []byte) (int, error) { return r.read(p) }
func (r readCloser) Close() error               { return r.close() }

// metadataTransport carries the requests for the keys of a machine's role. The client library would turn a refusal of that
// service into plain text. As a failure of the transport, a refusal that may pass is repeated like any other request.
type metadataTransport struct{ requests *requester }

// RoundTrip implements http.RoundTripper.
func (m metadataTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	answer, err := m.requests.RoundTrip(request)
	if err == nil && (answer.StatusCode == http.StatusTooManyRequests || answer.StatusCode >= http.StatusInternalServerError) {
		answer.Body.Close()
		return nil, errors.New("the service that has the role's keys answers " + answer.Status)
	}
	return answer, err
}
