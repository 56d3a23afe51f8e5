package database

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"sync"

	"quorate/replication/durable"
)

// nameFile is a list of databases that a file keeps. Its lock is a leaf.
type nameFile struct {
	path  string
	mu    sync.Mutex
	names []string // nil: there is no file yet
}

// loadNames returns an empty list also with an error.
func loadNames(path string) (*nameFile, error) {
	l := &nameFile{path: path}
	content, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(content, &l.names)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		l.names = nil
		return l, err
	}
	return l, nil
}

func (l *nameFile) known() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.names != nil
}

func (l *nameFile) has(name string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Contains(l.names, name)
}

// keep replaces the list.
func (l *nameFile) keep(names []string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.write(append([]string{}, names...))
}

func (l *nameFile) add(name string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.write(append(slices.Clone(l.names), name))
}

func (l *nameFile) remove(name string) error {
	return l.removeFunc(func(other string) bool { return other == name })
}

func (l *nameFile) removeFunc(goes func(name string) bool) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.write(slices.DeleteFunc(slices.Clone(l.names), goes))
}

func (l *nameFile) write(names []string) error {
	if l.names != nil && slices.Equal(names, l.names) || names == nil {
		return nil
	}
	content, err := json.Marshal(names)
	if err == nil {
		err = durable.WriteBytes(l.path, content)
	}
	if err != nil {
		return fmt.Errorf("save a list of databases: %w", err)
	}
	l.names = names
	return nil
}
