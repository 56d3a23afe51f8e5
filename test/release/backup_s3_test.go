package release

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"quorate/backup"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/status/admin"
	"quorate/test/cluster"
	"quorate/test/seaweedfs"
)

// The moods of a flakyStore.
const (
	storeWorks int32 = iota
	storeHangs
	storeIsFull
	storeIsAway
)

// flakyStore is a proxy before an S3 server.
type flakyStore struct {
	mood  atomic.Int32
	proxy *httputil.ReverseProxy
}

func (s *flakyStore) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	for s.mood.Load() == storeHangs && r.Context().Err() == nil {
		time.Sleep(50 * time.Millisecond)
	}
	switch mood := s.mood.Load(); {
	case mood == storeIsAway:
		panic(http.ErrAbortHandler)
	case mood == storeIsFull && r.Method == http.MethodPut:
		w.WriteHeader(http.StatusInsufficientStorage)
		fmt.Fprint(w, "<Error><Code>StorageFull</Code><Message>the bucket is full</Message></Error>")
	default:
		s.proxy.ServeHTTP(w, r)
	}
}

// TestBackupStoreFails has clients commit while the store, a real S3 server, does not take their commits.
func TestBackupStoreFails(t *testing.T) {
	postgrestest.SkipIfShort(t)
	t.Parallel() // it mostly waits
	server := seaweedfs.Start(t)
	store := &flakyStore{proxy: httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: server.Address})}
	store.proxy.ErrorLog = log.New(io.Discard, "", 0)
	front := httptest.NewServer(store)
	t.Cleanup(func() {
		store.mood.Store(storeIsAway)
		front.Close()
	})
	a := cluster.StartArchived(t, server.Location(front.Listener.Addr().String(), "shop"), map[string]string{
		"log.segment_bytes": "1MiB", "log.keep_bytes": "1MiB", "log.max_bytes": "12MiB",
	})
	first := a.Images()[0]
	a.Exec(a.Leader(), "CREATE TABLE filler (v text)")
	fill := func(a *cluster.Archived, mebibytes int) {
		for range mebibytes {
			a.Exec(a.Leader(), "INSERT INTO filler SELECT (SELECT string_agg(md5(random()::text || i || n), '') FROM generate_series(1, 33) n) FROM generate_series(1, 1000) i")
		}
	}
	metric := func(t *testing.T, a *cluster.Archived, region, name string) (value float64) {
		found := regexp.MustCompile(`(?m)^` + name + ` (\S+)$`).FindStringSubmatch(cluster.MetricsAt(t, a.Region(region).Addresses["probes"]))
		if found == nil {
			t.Fatalf("%s does not export %s", region, name)
		}
		fmt.Sscan(found[1], &value)
		return value
	}
	a.Step(t, "slow", func(t *testing.T, a *cluster.Archived) {
		store.mood.Store(storeHangs)
		a.AwaitProgress()
		a.HandOver(a.Others(a.Leader())[0])
		fill(a, 3) // beyond log.keep_bytes
		slow := regexp.MustCompile(`ok, but .*the archive is \w+ behind, because the store is slow`)
		a.Eventually(2*time.Minute, "status to say that the store is slow", func(context.Context) error {
			if out, _ := a.Paxosctl("status"); !slow.MatchString(out) {
				return errors.New(out)
			}
			return nil
		})
		refuses(t, a, "the archive is", "doctor")
		for _, region := range a.Names {
			if lag := metric(t, a, region, "quorate_backup_lag_seconds"); lag < 10 || metric(t, a, region, "quorate_healthy") != 1 {
				t.Errorf("%s is unhealthy, or exports a lag of %v s", region, lag)
			}
		}
	})
	a.Step(t, "full", func(t *testing.T, a *cluster.Archived) {
		store.mood.Store(storeIsFull)
		a.AwaitProblem("the bucket is full")
		refuses(t, a, "the bucket is full", "backup", "now")
	})
	a.Step(t, "the archive catches up", func(t *testing.T, a *cluster.Archived) {
		store.mood.Store(storeWorks)
		a.RequireRestorable(first)
		a.AwaitBackups("one period", func(v admin.BackupView) bool { return len(v.Problems) == 0 && len(v.Restorable) == 1 })
	})
	a.Step(t, "away for longer than the logs last", func(t *testing.T, a *cluster.Archived) {
		archive := a.OpenArchive()
		var head *backup.LogObject
		a.Quietly(func() {
			a.Backup(false)
			a.Do("read the end of the archive", func(ctx context.Context) (err error) {
				head, _, err = archive.Head(ctx)
				return err
			})
			store.mood.Store(storeIsAway)
		})
		fill(a, 13)
		a.AwaitProblem("the store cannot be read")
		a.Eventually(2*time.Minute, "logs that are truncated beyond the archive", func(context.Context) error {
			for _, region := range a.Names {
				if base := metric(t, a, region, "quorate_log_base_slot"); base < float64(head.End()[backup.MainGroup]+2) {
					time.Sleep(time.Second)
					return fmt.Errorf("that of %s begins after slot %v", region, base)
				}
			}
			return nil
		})
		store.mood.Store(storeWorks)
		v := a.AwaitBackups("an image after the gap", func(v admin.BackupView) bool { return len(v.Restorable) == 2 && len(v.Problems) == 0 })
		if len(v.Breaks) == 0 || !strings.Contains(v.Breaks[0], "the archive lacks") || metric(t, a, v.Archiver, "quorate_backup_gaps_total") == 0 {
			t.Errorf("the gap is not reported: %+v", v)
		}
		images := a.Images()
		a.RequireRestorable(images[len(images)-1])
		if out, err := a.Paxosctl("backup", "verify"); err != nil {
			t.Fatalf("paxosctl backup verify: %v\n%s", err, out)
		}
	})
}

// refuses fails the test unless paxosctl fails with a reason.
func refuses(t *testing.T, a *cluster.Archived, reason string, args ...string) {
	t.Helper()
	if out, err := a.Paxosctl(args...); err == nil || !strings.Contains(out, reason) {
		t.Fatalf("paxosctl %v: %v, want %q:\n%s", args, err, reason, out)
	}
}
