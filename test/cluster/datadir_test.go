package cluster

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"quorate/sidecar/status/health"
)

// takeAllRoom writes to a file in dir until the disk is full.
func takeAllRoom(t testing.TB, dir string) {
	t.Helper()
	f, err := os.OpenFile(filepath.Join(dir, "of-another-program"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	for err == nil {
		_, err = f.Write(make([]byte, 4096))
	}
	if f.Close(); !errors.Is(err, unix.ENOSPC) {
		t.Fatal(err)
	}
}

// awaitProblem waits until the metric shows a problem of the region, or does not.
func (s *site) awaitProblem(kind health.Kind, present bool) {
	s.t.Helper()
	line := `quorate_health_problem{code="` + string(kind) + `",severity="` + string(kind.Severity()) + `"} 1`
	s.await("the metric of "+string(kind)+" has changed", func(standing) bool { return strings.Contains(s.metrics(), line) == present })
}

// Another program has filled the data_dir of both followers. One has its reserve: it restarts, meets a restarted
// region, and takes over. The other one has lost its reserve, and says that it could not.
func TestFullDataDir(t *testing.T) {
	needMounts(t)
	t.Parallel() // it mostly waits
	r1, r2, r3 := newSite(t, "demo", "r1", newServer(t, nil)), newSite(t, "demo", "r2", newServer(t, nil)), newSite(t, "demo", "r3", newServer(t, nil))
	together(r1, r2, r3)
	firstLeads(r1, r2, r3)
	r3.config["stall_timeout"] = "6s"
	for _, s := range []*site{r2, r3} {
		if err := os.Mkdir(s.dataDir(), 0o700); err != nil {
			t.Fatal(err)
		}
		mount(t, "tmpfs", s.dataDir(), "tmpfs", 0, "size=1m")
		t.Cleanup(func() {
			s.kill()
			unmount(t, s.dataDir())
		})
	}
	for _, s := range []*site{r1, r2, r3} {
		s.start()
	}
	lead(t, r1, r1, r2, r3)
	r1.run("CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
	for _, s := range []*site{r2, r3} {
		s.await("follows, and has its reserve", func(st standing) bool {
			files, _ := filepath.Glob(filepath.Join(s.dataDir(), "*"))
			has := func(name string) bool { return slices.Contains(files, filepath.Join(s.dataDir(), name)) }
			return st.State == "following" && has("has-led.spare") && !has("has-led")
		})
	}

	r2.kill()
	takeAllRoom(t, r2.dataDir())
	r2.start()
	r2.await("follows again", func(st standing) bool { return st.State == "following" && st.Healthy })
	r3.kill()
	// A directory takes the spare's name. Otherwise any block that the sidecar gives back would make a new spare.
	spare := filepath.Join(r3.dataDir(), "has-led.spare")
	if err := errors.Join(os.Remove(spare), os.Mkdir(spare, 0o700)); err != nil {
		t.Fatal(err)
	}
	takeAllRoom(t, r3.dataDir())
	r3.start()
	r3.await("has no room", func(st standing) bool {
		takeAllRoom(t, r3.dataDir())
		return !st.Healthy && strings.Contains(st.Health, "cannot take over") && strings.Contains(st.Health, "its data_dir has taken no file")
	})
	r2.await("has no room", func(st standing) bool {
		takeAllRoom(t, r2.dataDir())
		return st.Healthy && strings.Contains(st.Health, "data_dir takes no new file")
	})
	r2.awaitProblem(health.DataDirFull, true)
	r1.await("shows the codes of the others in SQL", func(standing) bool {
		_, err := tryOn(t, r1.server.DSN("app"), `DO $$ BEGIN ASSERT (SELECT array_agg(region || ' ' || code) FROM quorate.problems)
			@> '{r2 data_dir_full, r3 data_dir_unwritable, r3 stalled}'; END $$`)
		return err == nil
	})
	out, _ := exec.Command(filepath.Join(Binaries(t), "paxosctl"), "doctor", "-o", "json", "--addr", r1.admin).Output() // it fails, because it has findings
	mustHold(t, "doctor", string(out), `"code": "data_dir_unwritable"`, `"runbook": "docs/troubleshooting.md#data_dir-is-full"`, "stall_timeout set to 6s")

	r1.kill()
	r2.await("takes writes", func(st standing) bool { return st.Writable })
	r2.run("INSERT INTO t VALUES (2)")
	r2.rows(1, 2)

	if err := errors.Join(os.Remove(spare), os.Remove(filepath.Join(r3.dataDir(), "of-another-program"))); err != nil {
		t.Fatal(err)
	}
	r3.awaitProblem(health.DataDirUnwritable, false)
	r3.await("is well again", func(st standing) bool { return st.Healthy })
}
