package prover

import (
	"errors"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"

	"quorate/replication/durable"
	"quorate/sidecar/checks/doubt"
	"quorate/sidecar/cluster"
	"quorate/sidecar/status/health"
	"quorate/sidecar/status/liveness"
)

// proveDataDir keeps room in data_dir for what a restart and a promotion write, and proves that a promotion could write there.
func (p *Prover) proveDataDir() {
	dir, leads := p.cfg.Region.DataDir, p.cfg.Region.Own().HasDatabase()
	reserved := cluster.ReservedFiles(dir)
	if leads {
		reserved = append(reserved, doubt.Marker(dir))
	}
	refused := keepRoom(dir, reserved)
	var full, unwritable health.Problem
	switch show := "df -h " + dir + "; df -i " + dir; {
	case refused == nil:
	case leads && durable.TrySpare(doubt.Marker(dir)) != nil:
		unwritable = health.Of("this region cannot take over, because it cannot write in data_dir: "+cause(refused), show)
	default:
		full = health.Of("data_dir takes no new file, so that this region can be neither repaired nor seeded: "+cause(refused), show)
	}
	p.cfg.Health.Set(health.DataDirFull, full)
	p.cfg.Health.Set(health.DataDirUnwritable, unwritable)
	if unwritable.Text == "" {
		p.Note(liveness.Promotion, liveness.Passed)
	}
}

// keepRoom gives files their spares, and returns why the directory has no room beyond that.
func keepRoom(dir string, reserved []string) error {
	refused := tryNewFile(dir, 1)
	for _, path := range reserved {
		if refused == nil {
			refused = durable.Reserve(path)
		}
	}
	if refused == nil && nearlyFull(dir) {
		refused = tryNewFile(dir, scarceBytes)
	}
	return refused
}

// scarceBytes is more than all spares give back when they are used. On a full disk that room comes and goes.
const scarceBytes = 256 << 10

func nearlyFull(dir string) bool {
	var disk unix.Statfs_t
	return unix.Statfs(dir, &disk) == nil && disk.Blocks > 0 && disk.Bavail*uint64(disk.Bsize) < scarceBytes
}

// tryNewFile writes to a file that nobody sees, where the file system allows that.
func tryNewFile(dir string, bytes int) error {
	f, err := os.OpenFile(dir, os.O_WRONLY|unix.O_TMPFILE, 0o600)
	if errors.Is(err, unix.EOPNOTSUPP) {
		if f, err = os.CreateTemp(dir, "proof-"); err == nil {
			defer os.Remove(f.Name())
		}
	}
	if err != nil {
		return err
	}
	_, err = f.Write(make([]byte, bytes))
	return errors.Join(err, f.Close())
}

// cause leaves out the name of the file, so that HEALTH does not change with each attempt.
func cause(err error) string {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		return e.Err.Error()
	}
	return err.Error()
}
