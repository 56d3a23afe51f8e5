// Package loadedfiles infers which version of each of its files a server has read at its last reload. PostgreSQL tells
// when that was, but not what the files held. The sidecar therefore looks at them soon after each reload, and keeps
// one Record. The gateway's copy of pg_hba.conf and the check for unloaded edits both rest on it.
//
// What is always true:
//
//   - A content counts as loaded only if it was in place at a reload.
//   - A file that has the same content as at the last look has not changed. So a touch or a chown is no edit.
//   - A file that has another content has changed after the last look, even if its own time is older, as with a link.
//
// A version that came and went between two looks is not noticed.
package loadedfiles

import (
	"encoding/json"
	"os"
	"path/filepath"
	"time"
)

// fileName is that of the Record in data_dir.
const fileName = "loaded-files.json"

// File is what one look has found at a path.
type File struct {
	Path    string
	Digest  string    // SHA-256 in hex; empty: the file is missing or unreadable
	Changed time.Time // zero: not known
}

// Record is what is known after a look. All times are the server's.
type Record struct {
	At      time.Time          `json:"at"`      // when the look began; the Record accounts for all earlier reloads
	Digests map[string]string  `json:"digests"` // of what the server has read, by the path; missing: not known
	Seen    map[string]Version `json:"seen"`    // by the path
}

// Version is a content of a file.
type Version struct {
	Digest string    `json:"digest"`
	Since  time.Time `json:"since"`
}

// Next returns the Record after a look that began at a time. loadedAt is that of the server's last reload, asked for
// no earlier than that. reloaded says whether the server may have read its files since the former look.
func (r Record) Next(begun, loadedAt time.Time, files []File) (next Record, reloaded bool) {
	if r.At.After(begun) { // the clock was set back, and the former times say nothing
		r = Record{}
	}
	next, reloaded = Record{At: begun, Digests: map[string]string{}, Seen: map[string]Version{}}, loadedAt.After(r.At)
	for _, f := range files {
		v, known := r.Seen[f.Path]
		if !known || v.Digest != f.Digest {
			if v = (Version{f.Digest, f.Changed}); v.Since.Before(r.At) {
				v.Since = r.At
			}
		}
		next.Seen[f.Path] = v
		if digest, known := r.Digests[f.Path]; known && !reloaded {
			next.Digests[f.Path] = digest
		} else if next.Has(loadedAt, f) {
			next.Digests[f.Path] = f.Digest
		}
	}
	return next, reloaded
}

// Has reports whether the versions that the last look has found of some files were all in place at a time.
func (r Record) Has(at time.Time, files ...File) bool {
	for _, f := range files {
		if r.Seen[f.Path].Since.After(at) {
			return false
		}
	}
	return true
}

// Read returns the Record of a directory. One that is missing or damaged is empty, and then the times of the files decide.
func Read(dataDir string) (r Record) {
	if content, err := os.ReadFile(filepath.Join(dataDir, fileName)); err != nil || json.Unmarshal(content, &r) != nil {
		return Record{}
	}
	return r
}

// Write replaces the Record of a directory. It needs no flush, because a lost or older Record only makes its reader more careful.
func (r Record) Write(dataDir string) error {
	path := filepath.Join(dataDir, fileName)
	content, err := json.Marshal(r)
	if err == nil {
		err = os.WriteFile(path+".new", content, 0o600)
	}
	if err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}
