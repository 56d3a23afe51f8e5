package database

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"

	"quorate/replication/catalog"
	"quorate/replication/durable"
	"quorate/replication/pgsession"
	"quorate/sidecar/pgserver"
	"quorate/sidecar/pgserver/purpose"
)

// localFile, in data_dir, names the databases that stay in this region although their names do not say so.
const localFile = "local-databases.json"

// localList is the content of that file. Its lock is a leaf.
type localList struct {
	path  string
	mu    sync.Mutex
	names []string // nil: there is no list yet, and every database is local
}

// loadLocal treats a file that cannot be read as missing. Then all databases that the server has stay as they are.
func loadLocal(dataDir string, log *slog.Logger) *localList {
	l := &localList{path: filepath.Join(dataDir, localFile)}
	content, err := os.ReadFile(l.path)
	if err == nil {
		err = json.Unmarshal(content, &l.names)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		l.names = nil
		log.Warn("cannot read the list of local databases: all that are not replicated now count as local", "file", l.path, "err", err)
	}
	return l
}

func (l *localList) known() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.names != nil
}

func (l *localList) has(name string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Contains(l.names, name)
}

// keep replaces the list.
func (l *localList) keep(names []string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.write(append([]string{}, names...))
}

func (l *localList) remove(name string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.write(slices.DeleteFunc(slices.Clone(l.names), func(other string) bool { return other == name }))
}

func (l *localList) write(names []string) error {
	if l.names != nil && slices.Equal(names, l.names) || names == nil {
		return nil
	}
	content, err := json.Marshal(names)
	if err == nil {
		err = durable.WriteBytes(l.path, content)
	}
	if err != nil {
		return fmt.Errorf("save the list of local databases: %w", err)
	}
	l.names = names
	return nil
}

// SpareLocal precedes the replacement of a region's databases. It keeps, under another name, each local database that
// was being made a further one: no other region may have its rows.
func SpareLocal(ctx context.Context, server *pgserver.Server, dataDir string, log *slog.Logger) error {
	local := loadLocal(dataDir, log)
	if len(local.names) == 0 {
		return nil
	}
	further, err := server.Further(ctx)
	if err != nil {
		return err
	}
	for _, d := range further {
		if !local.has(d.Name) {
			continue
		}
		kept := catalog.StrayPrefix + strconv.FormatUint(uint64(d.OID), 10)
		if err := server.KeepAs(ctx, d.Name, kept); err != nil {
			return err
		}
		log.Warn("the replication of a local database was interrupted: it is kept under another name", "database", d.Name, "kept_as", kept)
		if err := makeLocal(ctx, server.In(kept)); err != nil { // HEALTH reports it, and the region need not wait
			log.Warn("cannot remove Quorate from a database that was kept", "database", kept, "err", pgsession.RedactError(err))
		}
	}
	return nil
}

// makeLocal removes Quorate from a database, so that it can get the guard of a local one.
func makeLocal(ctx context.Context, in *pgserver.Server) error {
	ctx, cancel := context.WithTimeout(ctx, createWithin)
	defer cancel()
	conn, err := in.Connect(ctx, purpose.Databases)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	return makePlain(ctx, conn)
}
