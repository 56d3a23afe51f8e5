package store

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"quorate/test/flakys3"
	"quorate/test/seaweedfs"
)

// testCredentials has a metadata service of its own, which hands out keys that work. The environment
// makes it the only one that the client knows, so a store that fell back to it would succeed.
func testCredentials(t *testing.T, server *seaweedfs.Server) {
	var asked atomic.Int32
	metadata := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		asked.Add(1)
		fmt.Fprintf(w, `{"AccessKeyId": %q, "SecretAccessKey": %q, "Expiration": "2999-01-01T00:00:00Z"}`, seaweedfs.AccessKey, seaweedfs.SecretKey)
	}))
	defer metadata.Close()
	useOnly(t, metadata)
	empty := filepath.Join(t.TempDir(), "empty")
	if err := os.WriteFile(empty, []byte("[default]\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for i, tc := range []struct {
		name, credentials, secret string
		works, asks               bool
	}{
		{name: "none"},
		{name: "environment", secret: seaweedfs.SecretKey, works: true},
		{name: "wrong secret", secret: "wrong"},
		{name: "file", credentials: server.CredentialsFile, works: true},
		{name: "missing file", credentials: empty + ".missing"},
		{name: "file without keys", credentials: empty},
		{name: "instance", credentials: instanceRole, works: true, asks: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if tc.secret != "" {
				t.Setenv("AWS_ACCESS_KEY_ID", seaweedfs.AccessKey)
				t.Setenv("AWS_SECRET_ACCESS_KEY", tc.secret)
			}
			s := open(t, fmt.Sprintf("s3://%s/keys?endpoint=http://%s&credentials=%s", seaweedfs.Bucket, server.Address, tc.credentials))
			err := s.Put(t.Context(), fmt.Sprint(i), strings.NewReader("x"))
			if (err == nil) != tc.works {
				t.Errorf("put: %v", err)
			}
			if n := asked.Swap(0); (n > 0) != tc.asks {
				t.Errorf("the metadata service was asked %d times", n)
			}
		})
	}
}

// useOnly makes a metadata service the only one that the client knows.
func useOnly(t *testing.T, metadata *httptest.Server) {
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	t.Setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", metadata.URL)
}

func TestBusyMetadataServiceIsAskedAgain(t *testing.T) {
	var asked atomic.Int32
	metadata := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if asked.Add(1) == 1 {
			w.WriteHeader(http.StatusTooManyRequests)
			return
		}
		fmt.Fprint(w, `{"AccessKeyId": "key", "SecretAccessKey": "secret", "Expiration": "2999-01-01T00:00:00Z"}`)
	}))
	defer metadata.Close()
	address := flakys3.Start(t).Address
	useOnly(t, metadata)
	put(t, open(t, "s3://"+flakys3.Bucket+"?region=here&credentials=instance&endpoint=http://"+address), "object", []byte("content"))
	if n := asked.Load(); n != 2 {
		t.Errorf("the service was asked %d times, want twice", n)
	}
}
