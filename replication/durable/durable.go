// Package durable replaces files so that a crash, of the process or of the machine,
// leaves the old one or the new one.
package durable

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
)

// WriteFile puts what write writes in place of the file at path, which only its
// owner can read, and returns when it is on disk. Beside it there is a file whose
// name ends in .new meanwhile, so two writers of one path must not meet.
func WriteFile(path string, write func(w io.Writer) error) error {
	f, err := os.OpenFile(path+".new", os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	w := bufio.NewWriterSize(f, 1<<16)
	err = write(w)
	if err == nil {
		err = w.Flush()
	}
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := os.Rename(path+".new", path); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(path))
}

// WriteBytes replaces a file in data_dir, and returns when the new one is on disk.
func WriteBytes(path string, b []byte) error {
	err := WriteFile(path, func(w io.Writer) error {
		_, err := w.Write(b)
		return err
	})
	if err != nil {
		return fmt.Errorf("write %s: %w: data_dir must be writable by this user, and have room", path, err)
	}
	return nil
}

// SyncDir makes what was made, renamed and removed in a directory durable.
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
