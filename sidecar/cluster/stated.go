package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"quorate/replication/durable"
	"quorate/sidecar/host/config"
)

// EnforcingFile in data_dir says that the region has had enforce_pg_hba as its default from its first start on, so that
// no client can have come to rely on anything else.
const EnforcingFile = "enforce-by-default"

// MarkIfNew writes EnforcingFile, unless the region has an identity already.
func MarkIfNew(dataDir string) error {
	if !isAbsent(dataDir, IdentityFile) || !isAbsent(dataDir, EnforcingFile) {
		return nil
	}
	err := os.MkdirAll(dataDir, 0o700)
	if err == nil {
		err = durable.WriteBytes(filepath.Join(dataDir, EnforcingFile), nil)
	}
	if err != nil {
		return fmt.Errorf("data_dir: %w", err)
	}
	return nil
}

// RequireStated returns config.Config.Unstated for the region in the file's data_dir. It changes nothing.
func RequireStated(file config.Config, record *config.Record) error {
	return file.Unstated(!isAbsent(file.DataDir, IdentityFile) && isAbsent(file.DataDir, EnforcingFile), record)
}

func isAbsent(dataDir, name string) bool {
	_, err := os.Stat(filepath.Join(dataDir, name))
	return errors.Is(err, fs.ErrNotExist)
}
