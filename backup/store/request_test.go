package store

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/test/flakys3"
)

func flakyBucket(t *testing.T, parameters string) (*bucket, *flakys3.Server) {
	server := flakys3.Start(t)
	return open(t, server.Location()+parameters).(*bucket), server
}

// Every request of every call fails once. No other request is repeated because of that.
func TestFailedRequestCostsOneRequest(t *testing.T) {
	for name, fault := range map[string]flakys3.Fault{
		"busy": flakys3.Busy, "conflict": flakys3.Conflict, "bare 404": flakys3.BareNotFound,
		"lost answer": flakys3.LostAnswer, "cut answer": flakys3.CutAnswer, "stall": flakys3.Stall,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel() // it mostly waits
			b, server := flakyBucket(t, "")
			var listed []string
			for i := range 30 {
				listed = append(listed, fmt.Sprintf("many/%02d", i))
				put(t, b, listed[i], nil)
			}
			if fault == flakys3.Stall {
				b.requests.silence = 300 * time.Millisecond
			}
			seen := map[string]int{}
			server.Fail(func(r *http.Request) flakys3.Fault {
				q := r.URL.Query()
				request := fmt.Sprint(r.Method, r.URL.Path, q.Has("uploads"), q["partNumber"], q.Get("delimiter"), max(q.Get("start-after"), q.Get("continuation-token")))
				if seen[request]++; seen[request] == 1 {
					return fault
				}
				return flakys3.None
			})
			for name, content := range map[string][]byte{"small": random(1000), "large": random(uploadBytes + 1000)} {
				put(t, b, name, content)
				if got, err := get(t.Context(), b, name); err != nil || !bytes.Equal(got, content) {
					t.Errorf("%s comes back as %d other bytes: %v", name, len(got), err)
				}
			}
			if got := names(t, b, "many"); !slices.Equal(got, listed) {
				t.Errorf("listed %v", got)
			}
			if got, err := b.Directories(t.Context()); err != nil || !slices.Equal(got, []string{"many"}) {
				t.Errorf("directories %v: %v", got, err)
			}
			if err := b.Delete(t.Context(), "small"); err != nil {
				t.Error(err)
			}
			server.Fail(nil)
			for request, n := range seen {
				// With a short bound on silence, a slow machine causes further attempts.
				if !strings.HasPrefix(request, http.MethodGet) && n != 2 && fault != flakys3.Stall {
					t.Errorf("%s was sent %d times", request, n)
				}
			}
		})
	}
}

func TestDownloadGoesOnWhereItBrokeOff(t *testing.T) {
	b, server := flakyBucket(t, "")
	content := random(1000)
	put(t, b, "object", content)
	var ranges []string
	server.Fail(func(r *http.Request) flakys3.Fault {
		if ranges = append(ranges, r.Header.Get("Range")); len(ranges) < 3 {
			return flakys3.CutAnswer
		}
		return flakys3.None
	})
	got, err := get(t.Context(), b, "object")
	server.Fail(nil)
	if want := []string{"", "bytes=500-", "bytes=750-"}; err != nil || !bytes.Equal(got, content) || !slices.Equal(ranges, want) {
		t.Errorf("%d bytes, by the ranges %q: %v", len(got), ranges, err)
	}
}

func TestObjectOfAnotherIsNotTakenForOnesOwn(t *testing.T) {
	b, server := flakyBucket(t, "")
	put(t, b, "object", []byte("theirs"))
	faults := []flakys3.Fault{flakys3.LostAnswer}
	server.Fail(func(*http.Request) (fault flakys3.Fault) {
		fault, faults = faults[0], append(faults[1:], flakys3.None)
		return fault
	})
	if err := b.Put(t.Context(), "object", strings.NewReader("ours")); !errors.Is(err, ErrExists) {
		t.Errorf("got %v", err)
	}
}

func TestLastingFailures(t *testing.T) {
	b, server := flakyBucket(t, "")
	b.requests.patience = time.Millisecond
	put(t, b, "object", nil)
	server.Fail(func(*http.Request) flakys3.Fault { return flakys3.BareNotFound })
	_, getErr := b.Get(t.Context(), "object")
	_, listErr := b.List(t.Context(), "")
	for _, err := range []error{getErr, listErr, b.Delete(t.Context(), "object")} {
		if err == nil || errors.Is(err, ErrNotFound) || !strings.Contains(err.Error(), "any proxy") {
			t.Errorf("after a bare 404: %v", err)
		}
	}
	server.Fail(func(*http.Request) flakys3.Fault { return flakys3.Cold })
	if _, err := b.Get(t.Context(), "object"); !errors.Is(err, ErrUnreadable) {
		t.Errorf("in an archive class: %v", err)
	}
}

func TestServerWithoutConditions(t *testing.T) {
	b, server := flakyBucket(t, "")
	refused := 0
	server.Fail(func(r *http.Request) flakys3.Fault {
		if r.Header.Get("If-None-Match") == "" {
			return flakys3.None
		}
		refused++
		return flakys3.Unsupported
	})
	put(t, b, "first", nil)
	put(t, b, "second", nil)
	if server.Fail(nil); refused != 1 {
		t.Errorf("the condition was sent %d times", refused)
	}
}

// Amazon takes the headers of encryption where an object is begun, and refuses them in the later steps.
func TestEncryptionAndAddressing(t *testing.T) {
	server := flakys3.Start(t)
	b := open(t, strings.Replace(server.Location(), "127.0.0.1", "localhost", 1)+"&addressing=host&encryption=aws:kms&kms_key=alias/shop").(*bucket)
	b.requests.transport.Proxy = nil
	b.requests.transport.DialContext = func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, server.Address)
	}
	var got []string
	server.Fail(func(r *http.Request) flakys3.Fault {
		if !strings.HasPrefix(r.Host, "backups.localhost:") || !strings.HasPrefix(r.URL.Path, "/shop/") {
			t.Errorf("a request for %s%s", r.Host, r.URL.Path)
		}
		got = append(got, strings.Join(slices.Concat([]string{r.Method}, r.Header["X-Amz-Server-Side-Encryption"], r.Header["X-Amz-Server-Side-Encryption-Aws-Kms-Key-Id"], r.Header["If-None-Match"]), " "))
		return flakys3.None
	})
	put(t, b, "small", nil)
	put(t, b, "large", make([]byte, uploadBytes))
	server.Fail(nil)
	if want := []string{"PUT aws:kms alias/shop *", "GET", "POST aws:kms alias/shop", "PUT", "POST *"}; !slices.Equal(got, want) {
		t.Errorf("requests %q, want %q", got, want)
	}
}

func TestServerThatDeniesMissingObjects(t *testing.T) {
	b, server := flakyBucket(t, "")
	server.Fail(func(r *http.Request) flakys3.Fault {
		if r.Method == http.MethodGet {
			return flakys3.Denied
		}
		return flakys3.None
	})
	want := random(uploadBytes + 1)
	put(t, b, "large", want)
	server.Fail(nil)
	if got, err := get(t.Context(), b, "large"); err != nil || !bytes.Equal(got, want) {
		t.Errorf("got %d bytes of %d: %v", len(got), len(want), err)
	}
}
