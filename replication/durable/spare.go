package durable

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"
)

// A small file that must be written even on a full disk has a spare: a second file, whose blocks are overwritten
// and which then changes places with it. No block is given back on the way, because the program that has filled
// the disk would take it. What a spare holds never counts.

const (
	spareSuffix = ".spare"
	// spareSlack is by how much a file may outgrow the size that it had when its spare was made.
	spareSlack = 32 << 10
)

// spares is held while a spare changes.
var spares sync.Mutex

// Reserve gives a file a spare, or enlarges that. The file need not exist yet.
func Reserve(path string) error {
	spares.Lock()
	defer spares.Unlock()
	has, needs := sizeOf(path+spareSuffix), sizeOf(path)
	if has >= needs+spareSlack/2 {
		return nil
	}
	return changeSpare(path, os.O_CREATE|os.O_APPEND, func(f *os.File) error {
		_, err := f.Write(make([]byte, needs+spareSlack-has))
		return err
	})
}

// WriteReserved is WriteBytes for a file that Reserve was called for.
func WriteReserved(path string, b []byte) error {
	err := WriteBytes(path, b)
	if !errors.Is(err, unix.ENOSPC) && !errors.Is(err, unix.EDQUOT) {
		return err
	}
	if spareErr := writeSpare(path, b); spareErr != nil {
		return fmt.Errorf("%w (its spare did not help: %v)", err, spareErr)
	}
	return nil
}

func writeSpare(path string, b []byte) error {
	spares.Lock()
	defer spares.Unlock()
	err := changeSpare(path, 0, func(f *os.File) error {
		if _, err := f.Write(b); err != nil {
			return err
		}
		return f.Truncate(int64(len(b)))
	})
	if err != nil {
		return err
	}
	spare := path + spareSuffix
	if unix.Renameat2(unix.AT_FDCWD, spare, unix.AT_FDCWD, path, unix.RENAME_EXCHANGE) != nil { // the file is new, or the file system cannot do that
		if err := os.Rename(spare, path); err != nil {
			return err
		}
	}
	return SyncDir(filepath.Dir(path))
}

// TrySpare shows whether WriteReserved could create a file of a few bytes on a full disk, by writing to its spare.
// That fails on a file system that copies on write. A file that exists need not be created.
func TrySpare(path string) error {
	spares.Lock()
	defer spares.Unlock()
	if _, err := os.Stat(path); err == nil {
		return nil
	}
	return changeSpare(path, 0, func(f *os.File) error {
		_, err := f.Write([]byte{0})
		return err
	})
}

// RemoveReserved removes a file if it exists. One that has used up its spare becomes the next.
func RemoveReserved(path string) (err error) {
	spares.Lock()
	defer spares.Unlock()
	if sizeOf(path+spareSuffix) > 0 {
		err = os.Remove(path)
	} else if err = os.Rename(path, path+spareSuffix); err != nil {
		err = os.Remove(path)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// changeSpare returns when the change is on disk. The caller holds spares.
func changeSpare(path string, flags int, change func(*os.File) error) error {
	// If an exchange was interrupted, the directory on disk may still have the spare under the file's name.
	if err := SyncDir(filepath.Dir(path)); err != nil {
		return err
	}
	f, err := os.OpenFile(path+spareSuffix, os.O_WRONLY|flags, 0o600)
	if err != nil {
		return err
	}
	if err = change(f); err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// sizeOf returns 0 for a file that is not there.
func sizeOf(path string) int64 {
	info, err := os.Stat(path)
	if err != nil {
		return 0
	}
	return info.Size()
}
