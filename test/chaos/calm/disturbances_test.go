package calm

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/sidecar/host/credentials"
	"quorate/test/packets"
)

// kind is one thing that happens to sound clusters.
type kind struct {
	name string
	do   func(r *run, d disturbance) error
}

// disturbance is a kind with all that the seed has drawn for it.
type disturbance struct {
	kind
	at       time.Duration // from the start of the round
	regions  []string      // one, or all
	lasts    time.Duration // if the kind passes
	strength float64       // from 0 to 1
}

const (
	lastsMin, lastsMax = 500 * time.Millisecond, 2 * time.Second

	dipMbitMin, dipMbitMax = 1, 3
	lossMax                = 0.3
	detourMax              = 150 * time.Millisecond // of the round trip
	flushDelayMax          = 500 * time.Millisecond
)

// Each round has every entry of both lists once, in a drawn order. The lists run side by side.
var (
	spellOfLoss = kind{"spell of loss", losePackets}
	dip         = kind{"dip", dipLinks}

	ofLinks    = []kind{dip, dip, dip, spellOfLoss, spellOfLoss, {"other route", changeRoute}}
	ofMachines = []kind{
		{"slow flushes", slowFlushes}, {"slow flushes", slowFlushes},
		{"CHECKPOINT", statement("CHECKPOINT")}, {"VACUUM", statement("VACUUM")}, {"ANALYZE", betweenMigrations("ANALYZE")},
		{"REINDEX CONCURRENTLY", betweenMigrations("REINDEX TABLE CONCURRENTLY orders")}, {"reload", statement("SELECT pg_reload_conf()")},
		{"chown", toFiles(chownAsBefore)}, {"touch", toFiles(touch)}, {"rewritten files", toFiles(rewrite)},
		{"renewed certificates", renewCertificates},
	}
)

// drawRound returns the disturbances of the links, and those of the machines.
func drawRound(random *rand.Rand, regions []string) (lanes [][]disturbance) {
	for _, kinds := range [][]kind{ofLinks, ofMachines} {
		var lane []disturbance
		share := disturbedFor / time.Duration(len(kinds))
		for i, k := range random.Perm(len(kinds)) {
			d := disturbance{kind: kinds[k], regions: regions, strength: random.Float64(), lasts: between(lastsMin, lastsMax, random.Float64())}
			d.at = time.Duration(i)*share + between(0, share/3, random.Float64())
			if one := random.IntN(len(regions)); random.IntN(2) == 0 {
				d.regions = regions[one : one+1]
			}
			lane = append(lane, d)
		}
		lanes = append(lanes, lane)
	}
	return lanes
}

func between[T time.Duration | float64](least, most T, share float64) T {
	return least + T(float64(most-least)*share)
}

// disturb returns when the last disturbance has ended.
func (r *run) disturb(lanes [][]disturbance) {
	began := time.Now()
	var running sync.WaitGroup
	for _, lane := range lanes {
		running.Go(func() {
			for _, d := range lane {
				time.Sleep(d.at - time.Since(began))
				r.note("%s in %v", d.name, d.regions)
				r.record(d.name, fmt.Sprint(d.regions), d.do(r, d))
			}
		})
	}
	running.Wait()
	time.Sleep(disturbedFor - time.Since(began))
}

// impair changes the links of a disturbance's regions for as long as it lasts.
func (r *run) impair(d disturbance, l packets.Link) error {
	var of []string // none stands for all
	if len(d.regions) == 1 {
		of = d.regions
	}
	r.note("  %.1f Mbit/s and %.0f %% loss for %v", l.Mbit, 100*l.Loss, d.lasts.Round(time.Millisecond))
	r.network.Shape(l, of...)
	time.Sleep(d.lasts)
	r.network.Shape(packets.Link{Mbit: soundMbit})
	return nil
}

func dipLinks(r *run, d disturbance) error {
	return r.impair(d, packets.Link{Mbit: between[float64](dipMbitMin, dipMbitMax, d.strength*d.strength)}) // deep ones more often
}

func losePackets(r *run, d disturbance) error {
	return r.impair(d, packets.Link{Mbit: soundMbit, Loss: lossMax * d.strength})
}

// changeRoute makes routes longer than they were at the start. They stay so until the next change.
func changeRoute(r *run, d disturbance) error {
	var of []string
	if len(d.regions) == 1 {
		of = d.regions
	}
	detour := between(0, detourMax, d.strength)
	r.note("  %v longer", detour.Round(time.Millisecond))
	r.network.SpreadThree()
	r.network.Change(func(l *packets.Link) { l.Delay += detour / 2 }, of...)
	return nil
}

// preloadSlowFlushes has the programs that the test starts load testdata/flush.c, and returns the library.
func preloadSlowFlushes(t *testing.T) string {
	dir, err := os.MkdirTemp("/tmp", "quorate-flush-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	library := filepath.Join(dir, "flush.so")
	if out, err := exec.Command("cc", "-shared", "-fPIC", "-O2", "-o", library, "testdata/flush.c").CombinedOutput(); err != nil {
		t.Fatalf("cc: %v (Debian, Ubuntu: apt-get install gcc libc6-dev)\n%s", err, out)
	}
	if err := errors.Join(os.Chmod(dir, 0o755), os.Chmod(library, 0o755)); err != nil { // user postgres has to read it
		t.Fatal(err)
	}
	t.Setenv("LD_PRELOAD", library)
	return library
}

func requirePreloaded(t *testing.T, pid int, library string) {
	if mapped, err := os.ReadFile(fmt.Sprintf("/proc/%d/maps", pid)); !bytes.Contains(mapped, []byte(library)) {
		t.Fatalf("a server has not loaded %s, so its flushes cannot be slowed: %v", library, err)
	}
}

func slowFlushes(r *run, d disturbance) error {
	delay := between(flushDelayMax/10, flushDelayMax, d.strength)
	r.note("  %v each for %v", delay.Round(time.Millisecond), d.lasts.Round(time.Millisecond))
	file := func(region string) string {
		return filepath.Join(r.regions[region].DataDirs["postgres"], "../flush_delay")
	}
	err := inEach(d.regions, func(region string) error {
		return os.WriteFile(file(region), make([]byte, delay.Milliseconds()), 0o644)
	})
	time.Sleep(d.lasts)
	return errors.Join(err, inEach(d.regions, func(region string) error { return os.Remove(file(region)) }))
}

// inEach does something in some regions at once.
func inEach(regions []string, do func(region string) error) error {
	errs := make([]error, len(regions))
	var doing sync.WaitGroup
	for i, region := range regions {
		doing.Go(func() { errs[i] = do(region) })
	}
	doing.Wait()
	return errors.Join(errs...)
}

// statement runs a command on the servers themselves, as an administrator does.
func statement(sql string) func(*run, disturbance) error {
	return func(r *run, d disturbance) error {
		return inEach(d.regions, func(region string) error { return execute(r.DSN(region), sql) })
	}
}

// betweenMigrations is statement for a command that can deadlock with CREATE INDEX CONCURRENTLY, in plain PostgreSQL too:
// it holds a snapshot for which the build waits, while it waits for the build's lock or snapshot.
func betweenMigrations(sql string) func(*run, disturbance) error {
	return func(r *run, d disturbance) error {
		r.migrating.Lock()
		defer r.migrating.Unlock()
		return statement(sql)(r, d)
	}
}

// toFiles does something to the configuration files and certificates of regions, as a tool for configuration management does.
func toFiles(do func(path string, info fs.FileInfo) error) func(*run, disturbance) error {
	return func(r *run, d disturbance) error {
		return inEach(d.regions, func(region string) error {
			ofServer, err := filepath.Glob(filepath.Join(r.regions[region].DataDirs["postgres"], "*.conf"))
			certificate := filepath.Join(sandbox.CertificateDir(r.Dir), region)
			errs := []error{err}
			for _, path := range slices.Concat(ofServer, []string{r.regions[region].ConfigFile, certificate + ".crt", certificate + ".key"}) {
				info, err := os.Stat(path)
				if err == nil {
					err = do(path, info)
				}
				errs = append(errs, err)
			}
			return errors.Join(errs...)
		})
	}
}

func chownAsBefore(path string, info fs.FileInfo) error {
	owner := info.Sys().(*syscall.Stat_t)
	return os.Chown(path, int(owner.Uid), int(owner.Gid))
}

func touch(path string, _ fs.FileInfo) error { return os.Chtimes(path, time.Now(), time.Now()) }

// rewrite replaces a file by a new one with equal contents.
func rewrite(path string, info fs.FileInfo) error {
	contents, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	draft := path + ".draft"
	if err := errors.Join(os.WriteFile(draft, contents, info.Mode()), chownAsBefore(draft, info)); err != nil {
		return err
	}
	return os.Rename(draft, path)
}

func renewCertificates(r *run, d disturbance) error {
	dir := sandbox.CertificateDir(r.Dir)
	ca, err := credentials.OpenAuthority(dir)
	if err != nil {
		return err
	}
	return inEach(d.regions, func(region string) error {
		_, err := ca.Renew(filepath.Join(dir, region+".crt"), 365*24*time.Hour)
		return err
	})
}
