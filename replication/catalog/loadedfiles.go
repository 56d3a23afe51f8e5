package catalog

import (
	"sync/atomic"
	"time"

	"quorate/replication/loadedfiles"
)

// A file that was touched after a reload may be the same as before, for example after a chown. So UnloadedFiles compares
// with the digests of package loadedfiles. Without a digest, the time of the file decides.

// sameLoadWithin is how far apart two sessions may have seen one reload. Each reloads at its own next query.
const sameLoadWithin = 2 * time.Second

// loadedFilesDir belongs to the process, which has one server, because any of its sessions may ask.
var loadedFilesDir atomic.Pointer[string]

// KeepLoadedFilesIn names the directory in which the sidecar records what the server has loaded.
func KeepLoadedFilesIn(dataDir string) { loadedFilesDir.Store(&dataDir) }

func knownLoaded() loadedfiles.Record {
	if dir := loadedFilesDir.Load(); dir != nil {
		return loadedfiles.Read(*dir)
	}
	return loadedfiles.Record{}
}

// digestOfFile is an expression for the digest of the file at path, whose pg_stat_file is f. It is null if the file is gone.
const digestOfFile = `encode(sha256(CASE WHEN f.size > 0 THEN pg_read_binary_file(path) WHEN f.size = 0 THEN '' END), 'hex')`
