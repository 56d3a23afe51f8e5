// Package neighbours keeps the sidecars of one machine apart: each has ports, directories and a PostgreSQL server of its own.
//
// It compares configuration files, so that a sidecar which is stopped keeps what it has. It changes nothing. Whatever the
// files say, a sidecar also refuses a server that holds the database of another cluster.
package neighbours

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/catalog"
	"quorate/replication/pgsession"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/status/site"
)

// Neighbour is another sidecar of this machine.
type Neighbour struct {
	Site   site.Site
	Config config.Config
}

// Of returns the neighbours of a site. The error names those that are left out, because their files cannot be used.
func Of(own site.Site) ([]Neighbour, error) {
	sites, err := site.Configured()
	unread := []error{err}
	var found []Neighbour
	for _, s := range sites {
		if s.Instance == own.Instance {
			continue
		}
		// These errors name no file, because Site.Rewrite would take it for that of own.
		switch cfg, err := config.Load(s.ConfigFile()); {
		case errors.Is(err, fs.ErrPermission):
			unread = append(unread, fmt.Errorf("cannot compare ports and servers with %s, because this user cannot read its configuration", s))
		case err != nil:
			unread = append(unread, fmt.Errorf("cannot compare ports and servers with %s, because its configuration has errors: correct them", s))
		default:
			found = append(found, Neighbour{s, cfg})
		}
	}
	return found, errors.Join(unread...)
}

// Established reports whether a sidecar has been part of a cluster, or may have been.
func Established(cfg config.Config) bool {
	id, err := cluster.LoadIdentity(cfg.DataDir)
	return id != nil || err != nil
}

// Conflicts returns an error that names what cfg shares with its neighbours. An established sidecar need not give way to a new one.
func Conflicts(ctx context.Context, cfg config.Config, all []Neighbour) error {
	var errs []error
	for _, n := range all {
		if Established(cfg) && !Established(n.Config) {
			continue
		}
		errs = append(errs, sharedPort(cfg, n, all), sharedDirectory(cfg, n), sharedServer(ctx, cfg, n))
	}
	return errors.Join(errs...)
}

func sharedDirectory(cfg config.Config, n Neighbour) error {
	within := func(inner, outer string) bool {
		return strings.HasPrefix(filepath.Clean(inner)+"/", filepath.Clean(outer)+"/")
	}
	theirs := append([]string{n.Config.DataDir}, n.Config.Log.Directories()...)
	for _, own := range append([]string{cfg.DataDir}, cfg.Log.Directories()...) {
		if slices.ContainsFunc(theirs, func(dir string) bool { return within(own, dir) || within(dir, own) }) {
			return fmt.Errorf("the directory %s overlaps one of %s: each sidecar needs its own data_dir and log", own, n.Site)
		}
	}
	return nil
}

func sharedServer(ctx context.Context, cfg config.Config, n Neighbour) error {
	if !cfg.Own().HasDatabase() || !n.Config.Own().HasDatabase() {
		return nil
	}
	own, err := pgx.ParseConfig(cfg.Postgres.DSN)
	theirs, theirErr := pgx.ParseConfig(n.Config.Postgres.DSN)
	if err := errors.Join(err, theirErr); err != nil {
		return fmt.Errorf("postgres.dsn: %w", pgsession.RedactDSNError(err))
	}
	if own.Host != theirs.Host || own.Port != theirs.Port { // a server has several addresses
		if start := startOf(ctx, own); start == "" || start != startOf(ctx, theirs) {
			return nil
		}
	}
	_, address := pgconn.NetworkAddress(own.Host, own.Port)
	return fmt.Errorf("the PostgreSQL server at %s belongs to %s, and each cluster needs a server of its own: "+
		"create one, and name its port in --dsn or postgres.dsn (docs/guides/installation.md). If that sidecar is gone for good, remove its configuration", address, n.Site)
}

// askWithin bounds the question to one server.
const askWithin = 10 * time.Second

// startOf returns what tells a running server from the others of its machine; empty if it does not answer.
// The system identifier would not do, because copies of a data directory share it.
func startOf(ctx context.Context, server *pgx.ConnConfig) (start string) {
	ctx, cancel := context.WithTimeout(ctx, askWithin)
	defer cancel()
	server = server.Copy()
	server.Database = "postgres" // the replicated one may be closed
	conn, err := pgsession.Connect(ctx, server, pgsession.Options{Name: catalog.ApplicationName + " operator"})
	if err != nil {
		return ""
	}
	defer conn.Close(ctx)
	if conn.QueryRow(ctx, "SELECT current_setting('port') || ' ' || extract(epoch FROM pg_postmaster_start_time())").Scan(&start) != nil {
		return ""
	}
	return start
}
