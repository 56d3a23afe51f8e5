// Package flakys3 is an S3 server in memory, on loopback, that fails in the ways in which real ones
// and the proxies before them do. It checks no signature. Package seaweedfs runs a real one.
package flakys3

import (
	"bytes"
	"encoding/xml"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// Fault is what happens to one request.
type Fault int

// The faults. Those up to Stall pass.
const (
	None         Fault = iota
	Busy               // 503 SlowDown
	Conflict           // 409, as for conditional writes that meet
	BareNotFound       // the 404 of a proxy without a route
	LostAnswer         // the request has its effect, and the connection breaks
	CutAnswer          // the same, after half of the answer's body
	Stall              // the same, but the connection stays open for Server.StallFor first
	Cold               // the object is in an archive class
	Unsupported        // 400, as for a header that the server does not know
	Denied             // 403, as for a missing object if the keys may list only a prefix
)

// Bucket is the only one that a server has. It may be named in the path or in the host.
const Bucket = "backups"

// keysPerPage is small, so that listings have several pages.
const keysPerPage = 20

// Server runs until the test ends.
type Server struct {
	Address  string
	StallFor time.Duration

	credentials string

	mu      sync.Mutex
	fault   func(*http.Request) Fault
	objects map[string]object
	uploads map[string]map[int][]byte
	begun   int // uploads
}

type object struct {
	content []byte
	written time.Time
}

// Start returns a server without faults.
func Start(t testing.TB) *Server {
	t.Helper()
	s := &Server{StallFor: time.Minute, credentials: filepath.Join(t.TempDir(), "credentials"), objects: map[string]object{}, uploads: map[string]map[int][]byte{}}
	if err := os.WriteFile(s.credentials, []byte("[default]\naws_access_key_id = any\naws_secret_access_key = any\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	front := httptest.NewServer(s)
	t.Cleanup(func() {
		front.CloseClientConnections()
		front.Close()
	})
	s.Address = front.Listener.Addr().String()
	return s
}

// Location returns the store, as backup.store takes it.
func (s *Server) Location() string {
	return fmt.Sprintf("s3://%s/shop?endpoint=http://%s&region=here&credentials=%s", Bucket, s.Address, s.credentials)
}

// Fail has a function decide about each request, one at a time; nil: none fails.
func (s *Server) Fail(fault func(*http.Request) Fault) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fault = fault
}

func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return
	}
	answer := httptest.NewRecorder()
	fault := s.answer(answer, r, body)
	if fault == LostAnswer || (fault == CutAnswer || fault == Stall) && answer.Body.Len() == 0 {
		s.hangUp(r, fault)
	}
	maps.Copy(w.Header(), answer.Header())
	w.Header().Set("Content-Length", strconv.Itoa(answer.Body.Len()))
	w.WriteHeader(answer.Code)
	if fault == CutAnswer || fault == Stall {
		_, _ = w.Write(answer.Body.Bytes()[:answer.Body.Len()/2]) // the client may have left
		w.(http.Flusher).Flush()
		s.hangUp(r, fault)
	}
	_, _ = answer.Body.WriteTo(w)
}

// hangUp does not return.
func (s *Server) hangUp(r *http.Request, fault Fault) {
	if fault == Stall {
		select {
		case <-time.After(s.StallFor):
		case <-r.Context().Done():
		}
	}
	panic(http.ErrAbortHandler)
}

func refuse(w http.ResponseWriter, status int, code string) {
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code><Message>%[1]s</Message></Error>", code)
}

func (s *Server) answer(w http.ResponseWriter, r *http.Request, body []byte) (fault Fault) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.fault != nil {
		fault = s.fault(r)
	}
	switch fault {
	case Busy:
		refuse(w, http.StatusServiceUnavailable, "SlowDown")
	case Conflict:
		refuse(w, http.StatusConflict, "ConditionalRequestConflict")
	case BareNotFound:
		w.WriteHeader(http.StatusNotFound)
	case Cold:
		refuse(w, http.StatusForbidden, "InvalidObjectState")
	case Denied:
		refuse(w, http.StatusForbidden, "AccessDenied")
	case Unsupported:
		refuse(w, http.StatusBadRequest, "InvalidArgument")
	default:
		s.serve(w, r, body)
	}
	return fault
}

func (s *Server) serve(w http.ResponseWriter, r *http.Request, body []byte) {
	key, query := strings.TrimPrefix(strings.TrimPrefix(r.URL.Path, "/"+Bucket), "/"), r.URL.Query()
	stored, exists := s.objects[key]
	id := query.Get("uploadId")
	w.Header().Set("ETag", `"1"`)
	switch {
	case query.Has("list-type"):
		s.list(w, query.Get("prefix"), max(query.Get("start-after"), query.Get("continuation-token")), query.Get("delimiter") != "")
	case query.Has("uploads"):
		s.begun++
		s.uploads[strconv.Itoa(s.begun)] = map[int][]byte{}
		fmt.Fprintf(w, "<InitiateMultipartUploadResult><UploadId>%d</UploadId></InitiateMultipartUploadResult>", s.begun)
	case id != "" && s.uploads[id] == nil:
		refuse(w, http.StatusNotFound, "NoSuchUpload")
	case exists && r.Header.Get("If-None-Match") == "*":
		refuse(w, http.StatusPreconditionFailed, "PreconditionFailed")
	case id != "":
		s.serveUpload(w, r, key, id, body)
	case r.Method == http.MethodPut:
		s.objects[key] = object{body, time.Now()}
	case r.Method == http.MethodDelete:
		delete(s.objects, key)
		w.WriteHeader(http.StatusNoContent)
	case !exists:
		refuse(w, http.StatusNotFound, "NoSuchKey")
	default:
		http.ServeContent(w, r, "", stored.written, bytes.NewReader(stored.content))
	}
}

func (s *Server) serveUpload(w http.ResponseWriter, r *http.Request, key, id string, body []byte) {
	parts := s.uploads[id]
	switch r.Method {
	case http.MethodPut:
		number, _ := strconv.Atoi(r.URL.Query().Get("partNumber"))
		parts[number] = body
	case http.MethodPost:
		var content []byte
		for number := range len(parts) {
			content = append(content, parts[number+1]...)
		}
		s.objects[key] = object{content, time.Now()}
		delete(s.uploads, id)
		fmt.Fprintf(w, "<CompleteMultipartUploadResult><Bucket>%s</Bucket></CompleteMultipartUploadResult>", Bucket)
	default:
		delete(s.uploads, id)
		w.WriteHeader(http.StatusNoContent)
	}
}

func (s *Server) list(w io.Writer, prefix, after string, delimited bool) {
	type content struct {
		Key          string
		Size         int
		LastModified time.Time
	}
	type directory struct{ Prefix string }
	var page struct {
		XMLName               xml.Name `xml:"ListBucketResult"`
		IsTruncated           bool
		NextContinuationToken string
		Contents              []content
		CommonPrefixes        []directory
	}
	var names []string
	for key := range s.objects {
		rest, below := strings.CutPrefix(key, prefix)
		if top, _, nested := strings.Cut(rest, "/"); delimited && nested {
			key = prefix + top + "/"
		}
		if below && key > after {
			names = append(names, key)
		}
	}
	slices.Sort(names)
	if names = slices.Compact(names); len(names) > keysPerPage {
		names, page.IsTruncated, page.NextContinuationToken = names[:keysPerPage], true, names[keysPerPage-1]
	}
	for _, name := range names {
		if o, is := s.objects[name]; is {
			page.Contents = append(page.Contents, content{name, len(o.content), o.written})
		} else {
			page.CommonPrefixes = append(page.CommonPrefixes, directory{name})
		}
	}
	_ = xml.NewEncoder(w).Encode(page) // into memory
}
