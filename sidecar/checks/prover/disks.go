package prover

import (
	"os"

	"golang.org/x/sys/unix"

	"quorate/sidecar/status/liveness"
)

// disks proves that the sidecar's own disks answer.
type disks struct {
	prover  *Prover
	flushed uint64 // of the log, at the last attempt
	begun   bool
}

// prove makes one attempt. An error is an answer too: the log reports a disk that is full or has failed.
func (d *disks) prove() {
	p := d.prover
	if d.begun && !p.due(liveness.LogDisk) {
		return
	}
	d.begun = true
	logDirs, before := p.cfg.Region.Log.Directories(), d.flushed
	d.flushed = p.cfg.LogFlushed()
	answered := make(map[uint64]bool) // by device
	for i, dir := range append(logDirs[:len(logDirs):len(logDirs)], p.cfg.Region.DataDir) {
		var st unix.Stat_t
		if unix.Stat(dir, &st) != nil || answered[st.Dev] {
			continue
		}
		answered[st.Dev] = true
		if logFlushed := i == 0 && len(logDirs) == 1 && d.flushed > before; !logFlushed {
			touch(dir)
		}
	}
	p.proveDataDir()
	p.Note(liveness.LogDisk, liveness.Passed)
}

// touch changes the times of a directory, and flushes that. It needs no space, and leaves no file.
func touch(dir string) {
	f, err := os.Open(dir)
	if err != nil {
		return
	}
	defer f.Close()
	if unix.UtimesNanoAt(unix.AT_FDCWD, dir, nil, 0) == nil {
		_ = f.Sync() // see prove
	}
}
