package database

import (
	"context"
	"log/slog"
	"path/filepath"
	"strconv"

	"quorate/replication/catalog"
	"quorate/replication/pgsession"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// localFile, in data_dir, names the databases that stay in this region although their names do not say so.
const localFile = "local-databases.json"

// loadLocal treats a file that cannot be read as missing. Then all databases that the server has stay as they are.
func loadLocal(dataDir string, log *slog.Logger) *nameFile {
	l, err := loadNames(filepath.Join(dataDir, localFile))
	if err != nil {
		log.Warn("cannot read the list of local databases: all that are not replicated now count as local", "file", l.path, "err", err)
	}
	return l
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
