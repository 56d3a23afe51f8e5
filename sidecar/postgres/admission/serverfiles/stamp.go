package serverfiles

import (
	"context"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/loadedfiles"
)

// linksMax bounds the links that are followed from one path.
const linksMax = 40

// stamp returns the digests and times of some files. Call it after they were parsed: it reads each file before its
// time, so that no edit can pass for older than it is. It takes the time of the inode, because rsync and package
// managers give a new file an old time of modification. A time in the future says nothing.
func stamp(ctx context.Context, conn *pgx.Conn, paths []string) ([]loadedfiles.File, error) {
	files := make([]loadedfiles.File, len(paths))
	for i, path := range paths {
		files[i].Path = path
		err := conn.QueryRow(ctx, `SELECT coalesce(encode(sha256(CASE WHEN f.isdir
				THEN (SELECT string_agg(textsend(name), '/' ORDER BY name COLLATE "C") FROM pg_ls_dir($1, true, false) name)
				WHEN f.size > 0 THEN pg_read_binary_file($1) WHEN f.size = 0 THEN '' END), 'hex'), '') FROM pg_stat_file($1, true) f`, path).Scan(&files[i].Digest)
		if err == nil || isFileError(err) { // The time still counts, because the server may have loaded the file before a chown.
			files[i].Changed, _, err = changeOf(ctx, conn, path)
		}
		if err != nil && !isFileError(err) {
			return nil, err
		}
	}
	return files, nil
}

// changeOf returns when a file was last changed, and what the sidecar sees at its path if that is the same file. The
// server tells only the second, and nothing about links. The sidecar learns the rest if it has the same file system.
func changeOf(ctx context.Context, conn *pgx.Conn, path string) (changed time.Time, local os.FileInfo, err error) {
	var second *time.Time
	var now time.Time
	err = conn.QueryRow(ctx, "SELECT (pg_stat_file($1, true)).change, clock_timestamp()", path).Scan(&second, &now)
	if err != nil || second == nil || second.After(now) {
		return time.Time{}, nil, err
	}
	local, err = os.Stat(path)
	if err != nil || inodeTime(local).Unix() != second.Unix() {
		return *second, nil, nil
	}
	changed = inodeTime(local)
	for _, at := range linkTimes(path) {
		if at.After(changed) && !at.After(now) {
			changed = at
		}
	}
	return changed, local, nil
}

// linkTimes returns when the links on the way to a file were made, also those that stand for directories.
func linkTimes(path string) (times []time.Time) {
	for open := []string{path}; len(open) > 0 && len(times) < linksMax; open = open[1:] {
		for step := open[0]; step != filepath.Dir(step); step = filepath.Dir(step) {
			target, err := os.Readlink(step)
			if err != nil {
				continue
			}
			if link, err := os.Lstat(step); err == nil {
				if dir, err := filepath.EvalSymlinks(filepath.Dir(step)); err == nil && !filepath.IsAbs(target) {
					target = filepath.Join(dir, target)
				}
				times, open = append(times, link.ModTime()), append(open, target)
			}
		}
	}
	return times
}

// inodeTime returns when a file, its mode or its owner was last changed.
func inodeTime(info os.FileInfo) time.Time {
	return time.Unix(info.Sys().(*syscall.Stat_t).Ctim.Unix())
}
