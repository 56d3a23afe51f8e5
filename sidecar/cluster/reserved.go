package cluster

import "path/filepath"

// ReservedFiles lists what a restart of this region or of another one writes in data_dir. See durable.Reserve.
func ReservedFiles(dataDir string) []string {
	return []string{filepath.Join(dataDir, IdentityFile), filepath.Join(dataDir, livesFile)}
}
