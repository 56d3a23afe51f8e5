package recovery

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"quorate/paxosgroup/slotlog"
	"quorate/replication/durable"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
)

// newLogDir is within each directory of the log, so that its files can be renamed into place.
const newLogDir = "recovered"

func logDirs(l config.Log) []string {
	if len(l.Dirs) == 0 {
		return []string{l.Dir}
	}
	return l.Dirs
}

func removeNewLog(l config.Log) error {
	for _, dir := range logDirs(l) {
		if err := os.RemoveAll(filepath.Join(dir, newLogDir)); err != nil {
			return err
		}
	}
	return nil
}

// CompleteSwitch puts the new logs and the new identity in place, if the region has switched. Call
// it before either is read.
func CompleteSwitch(cfg *config.Config) error {
	s, err := loadState(cfg.DataDir)
	if err != nil {
		return err
	}
	for _, step := range switchSteps(cfg, s) {
		if err := step(); err != nil {
			return fmt.Errorf("switch to the recovered log: %w", err)
		}
	}
	return nil
}

// switchSteps lists what is left to do. A crash may come in any step, which is then repeated.
func switchSteps(cfg *config.Config, s state) (steps []func() error) {
	beginAnew := []func() error{
		func() error {
			// After an adoption that has called nobody lost, the embedded NATS servers are the same, and all that they have published holds.
			if s.Phase == rejoining || len(s.Next.Recovered.ContinuedIDs()) > 0 {
				return nil
			}
			return os.RemoveAll(filepath.Join(cfg.DataDir, "nats"))
		},
		func() error { return cluster.BeginAnew(cfg.DataDir, s.Next) },
		func() error { return state{}.save(cfg.DataDir) },
	}
	if s.Phase == rejoining { // its log goes when it has joined
		return append([]func() error{func() error { return removeNewLog(cfg.Log) }}, beginAnew...)
	}
	if s.Phase != switching && s.Phase != moving {
		return nil
	}
	if s.Phase == switching {
		for _, dir := range logDirs(cfg.Log) {
			steps = append(steps, func() error { _, err := os.Stat(filepath.Join(dir, newLogDir)); return err })
		}
		for _, dir := range logDirs(cfg.Log) {
			steps = append(steps, func() error { return slotlog.Remove(dir) })
		}
		steps = append(steps, func() error { s.Phase = moving; return s.save(cfg.DataDir) })
	}
	for _, dir := range logDirs(cfg.Log) {
		steps = append(steps, func() error { return moveUp(dir) })
	}
	return append(steps, beginAnew...)
}

func moveUp(dir string) error {
	from := filepath.Join(dir, newLogDir)
	files, err := os.ReadDir(from)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	for _, f := range files {
		if err := os.Rename(filepath.Join(from, f.Name()), filepath.Join(dir, f.Name())); err != nil {
			return err
		}
	}
	if err := durable.SyncDir(dir); err != nil {
		return err
	}
	return os.Remove(from)
}
