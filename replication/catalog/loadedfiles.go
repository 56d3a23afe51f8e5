package catalog

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
)

// PostgreSQL tells when it has loaded its files, but not what they held. A file that was touched since may be the same
// as before, for example after a chown, or after a tool has written it again. So the sidecar notes the digest of each file
// after each reload, and UnloadedFiles compares with that. Without a digest, the time of the file decides.

const (
	// loadedFilesName is the file in data_dir that keeps the digests across a restart of the sidecar.
	loadedFilesName = "loaded-files.json"
	// sameLoadWithin is how far apart two sessions may have seen one reload. Each reloads at its own next query.
	sameLoadWithin = 2 * time.Second
)

// loadedFiles is what a server has loaded.
type loadedFiles struct {
	At      time.Time         `json:"at"`      // of the newest reload that was noted
	Digests map[string]string `json:"digests"` // SHA-256, by the path; replaced, and never changed
}

// covers reports whether the server has loaded nothing later that went unnoted.
func (l loadedFiles) covers(load time.Time) bool { return !load.After(l.At.Add(sameLoadWithin)) }

// loaded belongs to the process, which has one server, because any of its sessions may ask.
var loaded struct {
	sync.Mutex
	files loadedFiles
	path  string // empty: nothing is kept
}

// KeepLoadedFilesIn reads the digests that an earlier process has left in a directory, and has later ones stored there.
// If they are missing or damaged, the times of the files decide until the next reload.
func KeepLoadedFilesIn(dataDir string) {
	loaded.Lock()
	defer loaded.Unlock()
	loaded.path = filepath.Join(dataDir, loadedFilesName)
	if content, err := os.ReadFile(loaded.path); err != nil || json.Unmarshal(content, &loaded.files) != nil {
		loaded.files = loadedFiles{}
	}
}

func knownLoaded() loadedFiles {
	loaded.Lock()
	defer loaded.Unlock()
	return loaded.files
}

// digestOfFile is an expression for the digest of the file at path, whose pg_stat_file is f. It is null if the file is gone.
const digestOfFile = `encode(sha256(pg_read_binary_file(path, 0, f.size + 1, true)), 'hex')`

// unchangedFiles selects the digests of the files that were not touched after the reload. It looks at the time after it has
// read the file, so that an edit in between cannot pass for loaded.
const unchangedFiles = `WITH files (path) AS (SELECT unnest(ARRAY[current_setting('config_file'), current_setting('hba_file'), current_setting('ident_file')])
		UNION SELECT sourcefile FROM pg_file_settings UNION SELECT concat(current_setting('data_directory'), '/postgresql.auto.conf')),
	contents AS MATERIALIZED (SELECT path, ` + digestOfFile + ` AS digest FROM files, pg_stat_file(path, true) f)
	SELECT pg_conf_load_time(), coalesce(jsonb_object_agg(path, digest), '{}') FROM contents, pg_stat_file(path, true) f
	WHERE digest IS NOT NULL AND f.change <= pg_conf_load_time()`

// NoteLoadedFiles notes what the server has loaded. Call it when a session that is never idle for long has begun, and with
// watched whenever that session has seen a reload. A file that was touched again in that short time then keeps its former digest.
func NoteLoadedFiles(ctx context.Context, conn *pgx.Conn, watched bool) error {
	var now loadedFiles
	if err := conn.QueryRow(ctx, unchangedFiles).Scan(&now.At, &now.Digests); err != nil {
		return fmt.Errorf("read the server's configuration files: %w", err)
	}
	loaded.Lock()
	before, path := loaded.files, loaded.path
	if len(before.Digests) > 0 && (watched || before.covers(now.At)) {
		all := maps.Clone(before.Digests)
		maps.Copy(all, now.Digests)
		now.Digests = all
	}
	loaded.files = now
	loaded.Unlock()
	if path == "" {
		return nil
	}
	// No flush is needed, because a file that is lost or torn only makes the next process more careful.
	content, err := json.Marshal(now)
	if err == nil {
		err = os.WriteFile(path, content, 0o600)
	}
	if err != nil {
		return fmt.Errorf("keep the digests of the server's configuration files: %w", err)
	}
	return nil
}
