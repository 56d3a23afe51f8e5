package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/spf13/cobra"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/feed"
	"quorate/replication/internals"
	"quorate/replication/pgsession"
	"quorate/replication/preflight"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/fixes"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/probing"
	"quorate/sidecar/status/outage"
	"quorate/sidecar/status/site"
)

// operatorSession is the application_name of the commands' sessions.
const operatorSession = catalog.ApplicationName + " operator"

// connect opens a session that does not wait for the sidecar, which may not be running,
// is not taken for a client's, and can write even where transactions are read-only by
// default.
func connect(ctx context.Context, cfg config.Config) (*pgx.Conn, error) {
	if !cfg.Own().HasDatabase() {
		return nil, errNoDatabase(cfg)
	}
	parsed, err := pgsession.ParseForCommand(cfg.Postgres.DSN)
	if err != nil {
		return nil, fmt.Errorf("postgres.dsn: %w", err)
	}
	conn, err := pgsession.Connect(ctx, parsed, pgsession.Options{Name: operatorSession, Role: cfg.Postgres.Superuser})
	if errors.Is(err, context.DeadlineExceeded) {
		return nil, fmt.Errorf("%s\nSee whether it hangs or is overloaded: %s\nconnect_timeout in postgres.dsn gives it more than %s",
			outage.Server(cfg.Region, err), fixes.ShowServerLoad.Text(), parsed.ConnectTimeout)
	}
	if err != nil {
		if lacking := lackingToTakeOn(ctx, parsed, cfg.Postgres.Superuser); lacking != nil {
			return nil, lacking
		}
		err = fmt.Errorf("connect to this region's PostgreSQL (postgres.dsn): %w", err)
		if _, answered := errors.AsType[*pgconn.PgError](err); !answered {
			err = fmt.Errorf("%w\nIf the server does not run, start it: %s", err, fixes.StartServer.Text())
		} else if pgserver.IsCode(err, "55000") {
			err = fmt.Errorf("%w\nThe sidecar has closed it until it is repaired or replaced: paxosctl status --watch", err)
		}
		return nil, err
	}
	return conn, nil
}

func errNoDatabase(cfg config.Config) error {
	return fmt.Errorf("region %s is a %s: it has no database", cfg.Region, cfg.Own().Kind)
}

// lackingToTakeOn returns what the role that logs in lacks, if it cannot take on the
// superuser's; nil if it cannot connect for another reason.
func lackingToTakeOn(ctx context.Context, plain *pgx.ConnConfig, superuser string) error {
	if superuser == "" {
		return nil
	}
	conn, err := pgsession.Connect(ctx, plain, pgsession.Options{Name: operatorSession})
	if err != nil {
		return nil // the first error says why
	}
	defer func() { _ = conn.Close(context.WithoutCancel(ctx)) }() // only asked
	problems, err := preflight.CheckLogin(ctx, conn, superuser)
	if err != nil || len(problems) == 0 {
		return err
	}
	return &lackingError{problems}
}

// lackingError: the role that logs in lacks rights.
type lackingError struct{ problems []preflight.Problem }

func (e *lackingError) Error() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%v: the role in postgres.dsn lacks rights", errUnfit)
	for _, p := range e.problems {
		fmt.Fprintf(&b, "\n%s\n  fix: %s", p.Text, p.Mend)
	}
	return b.String()
}

func (e *lackingError) Unwrap() error { return errUnfit }

// withDatabase runs f with a session that it opens and closes.
func withDatabase(ctx context.Context, cfg config.Config, f func(*pgx.Conn) error) error {
	conn, err := connect(ctx, cfg)
	if err != nil {
		return err
	}
	err = f(conn)
	return errors.Join(err, conn.Close(context.WithoutCancel(ctx)))
}

// checkServer prints what is wrong with the server and how to fix it.
func checkServer(ctx context.Context, conn *pgx.Conn, cfg config.Config, out io.Writer) error {
	info, problems, err := preflight.Check(ctx, conn, preflight.CheckOptions{Standby: cfg.Postgres.ApplicationName, Scratch: cfg.Postgres.Scratch(), Adopts: cfg.ReplicateRoles})
	if err != nil {
		return err
	}
	var lost internals.Report
	var untried error
	if !slices.ContainsFunc(problems, func(p preflight.Problem) bool { return p.Fatal }) {
		if lost, untried, err = probeServer(ctx, cfg.Postgres); err != nil {
			return err
		}
	}
	// An operator wants these before the restart that wal_level needs.
	if !slices.ContainsFunc(problems, func(p preflight.Problem) bool { return p.Fatal && (p.Name == "version" || p.Name == "privileges") }) {
		changes, err := preflight.Adoption(ctx, conn, info.Further...)
		if err != nil {
			return err
		}
		logins, err := admissionProblems(ctx, conn, withRecord(cfg))
		if err != nil {
			return err
		}
		// Before the installation, both name the roles with an MD5 password.
		if isMD5 := func(p preflight.Problem) bool { return p.Name == preflight.MD5Passwords }; slices.ContainsFunc(changes, isMD5) {
			logins = slices.DeleteFunc(logins, isMD5)
		}
		problems = slices.Concat(problems, changes, logins)
		if err := printRisks(ctx, conn, info.Further, out); err != nil {
			return err
		}
	}
	for _, f := range lost {
		problems = append(problems, preflight.Problem{Name: f.Probe, Text: f.String(), Mend: f.Fix(), Fatal: f.Feature == internals.Replication && !f.Untried})
	}
	if len(info.Further) > 0 {
		fmt.Fprintf(out, "databases: %s\n", replicated(info))
		sidecar, needed := preflight.Connections(1 + len(info.Further))
		fmt.Fprintf(out, "connections: the sidecar keeps up to %d for these databases, so max_connections must be at least %d\n", sidecar, needed)
	}
	fatal := 0
	for _, p := range problems {
		kind := "warning"
		if p.Fatal {
			kind = "error"
			fatal++
		}
		fmt.Fprintf(out, "%s: %s: %s\n  fix: %s\n", kind, p.Name, p.Text, p.Mend)
	}
	if fatal > 0 {
		return fmt.Errorf("%w: errors: %d", errUnfit, fatal)
	}
	if untried != nil {
		fmt.Fprintf(out, "note: the probes of logical decoding could not be tried now, and the sidecar tries them after its start (%v)\n", untried)
	}
	verdict := "ok"
	if len(lost) > 0 {
		verdict = "not all probes have passed, so these features are lost or in doubt: " + strings.Join(lost.Features(), ", ")
	}
	fmt.Fprintf(out, "server: PostgreSQL %d.%d, database %s: %s\n", info.Version/10000, info.Version%10000, info.Database, verdict)
	return nil
}

// replicated names the databases of a server that has several to replicate.
func replicated(info preflight.ServerInfo) string {
	return fmt.Sprintf("the cluster replicates %q as its first database, and also %s", info.Database, strings.Trim(fmt.Sprintf("%q", info.Further), "[]"))
}

// probeServer tries what Quorate relies on and PostgreSQL does not promise, as the sidecar does at its start.
func probeServer(ctx context.Context, cfg config.Postgres) (lost internals.Report, untried, err error) {
	db, err := pgserver.New(pgserver.Config{Postgres: cfg, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return nil, nil, err
	}
	defer db.Close()
	return probing.Check(ctx, db)
}

// withRecord returns the configuration with the regions of the cluster record, which the file of the first
// region does not list. If data_dir has no readable record, it returns that of the file.
func withRecord(cfg config.Config) *config.Config {
	file := cfg
	if followRecord(&cfg) != nil {
		return &file
	}
	return cfg.Current()
}

// followRecord makes cfg follow the copy of the cluster record in data_dir, if there is one.
func followRecord(cfg *config.Config) error {
	id, err := cluster.LoadIdentity(cfg.DataDir)
	if err == nil {
		_, err = cluster.OpenDirectory(cfg, id)
	}
	return err
}

func checkCommand() *cobra.Command {
	var settingsOnly bool
	cmd := command("check", "Check the configuration and the server",
		`Check the configuration with the files and directories that it names, then the server
and the databases, and try on the server what Quorate relies on and PostgreSQL does not
promise. Every problem comes with its fix. Nothing is changed. Run it as the user of
the sidecar, on its machine.

With --settings-only it checks only the settings in the file and those of the server, which
may be an empty one that was started for this check. The Helm chart tries new values so.`,
		`  quorate check --config /etc/quorate/region.yaml`,
		func(cmd *cobra.Command, at site.Site, cfg config.Config) error {
			if err := requireStated(cfg); err != nil {
				return err
			}
			if settingsOnly {
				return checkSettings(cmd.Context(), cfg, cmd.OutOrStdout())
			}
			if err := requireApart(cmd, at, cfg); err != nil {
				return err
			}
			out := cmd.OutOrStdout()
			recorded := withRecord(cfg)
			for _, w := range append(recorded.Warnings(), foreignAddresses(cfg.Listen)...) {
				fmt.Fprintf(out, "warning: %s\n", w)
			}
			if open := cfg.OpenPorts(); open != "" {
				fmt.Fprintf(out, "warning: %s\n", open)
			}
			_, err := cluster.NewAccess(&cfg, slog.New(slog.DiscardHandler))
			lost, wrong := checkDirectories(cfg)
			for _, w := range lost {
				fmt.Fprintf(out, "warning: %s\n", w)
			}
			if err := errors.Join(err, wrong); err != nil {
				return &usageError{err}
			}
			fmt.Fprintf(out, "configuration: region %s of cluster %s, %d regions: ok\n", cfg.Region, cfg.Cluster, len(recorded.Regions))
			checkFeedStore(cmd.Context(), cfg, out)
			if !cfg.Own().HasDatabase() {
				fmt.Fprintf(out, "a %s has no database: nothing else to check\n", cfg.Own().Kind)
				return nil
			}
			return withDatabase(cmd.Context(), cfg, func(conn *pgx.Conn) error {
				catalog.KeepLoadedFilesIn(cfg.DataDir)
				if err := checkServer(cmd.Context(), conn, cfg, out); err != nil {
					return err
				}
				if err := checkPrograms(cmd.Context(), cfg, out); err != nil {
					return err
				}
				id, err := catalog.ReadIdentity(cmd.Context(), conn)
				if errors.Is(err, catalog.ErrNotInstalled) {
					fmt.Fprintln(out, "schema quorate: not installed yet; the sidecar installs it when it creates or joins the cluster")
					fmt.Fprint(out, installationChanges)
					return nil
				}
				if err != nil {
					return err
				}
				known, err := cluster.LoadIdentity(cfg.DataDir)
				if err != nil {
					return err
				}
				restored, err := pgserver.Restored(cmd.Context(), conn)
				if err == nil && known != nil && known.Server != nil {
					var now pgserver.Mark
					now, err = pgserver.ReadMark(cmd.Context(), conn, paxosgroup.Incarnation(id.Incarnation))
					restored = restored || known.Server.Differs(now) != nil // pg_upgrade brings the replication slot along
				}
				restored = restored && id.Incarnation != 0
				switch {
				case err != nil:
					return err
				case restored && known == nil:
					fmt.Fprintf(out, "schema quorate: restored from a backup or dump of region %s: a new cluster can begin with this database; to join a running one, drop it and create it again, empty\n", id.Region)
				case restored:
					fmt.Fprintf(out, "schema quorate: from an earlier server of region %s, by a backup, a dump or pg_upgrade: if another region has a database, this one is seeded again, and loses what is written here until then\n", id.Region)
				case id.Region != cfg.Region:
					fmt.Fprintf(out, "error: region: the database belongs to region %s, this file is for region %s\n  fix: use the file of region %[1]s, or correct region or postgres.dsn\n", id.Region, cfg.Region)
					return fmt.Errorf("%w: errors: 1", errUnfit)
				default:
					fmt.Fprintf(out, "schema quorate: version %d, region %s, incarnation %016x\n", id.Version, id.Region, uint64(id.Incarnation))
					if known == nil {
						return tellNewDataDir(cmd.Context(), cfg, conn, out)
					}
				}
				return nil
			})
		})
	cmd.Flags().BoolVar(&settingsOnly, "settings-only", false, "leave out files, directories, and what the database holds of a cluster")
	return cmd
}

// checkSettings judges a configuration that has been loaded, and its server, away from the region's machine.
func checkSettings(ctx context.Context, cfg config.Config, out io.Writer) error {
	for _, w := range cfg.Warnings() {
		fmt.Fprintf(out, "warning: %s\n", w)
	}
	fmt.Fprintf(out, "configuration: region %s of cluster %s: its settings are ok\n", cfg.Region, cfg.Cluster)
	if !cfg.Own().HasDatabase() {
		return nil
	}
	return withDatabase(ctx, cfg, func(conn *pgx.Conn) error { return checkServer(ctx, conn, cfg, out) })
}

// checkFeedStore prints what is lost if the embedded NATS server fails its probe.
func checkFeedStore(ctx context.Context, cfg config.Config, out io.Writer) {
	if !cfg.Feed.Enabled || cfg.Feed.ExternalURL != "" {
		return
	}
	if err := feed.ProbeStore(ctx); err != nil {
		fmt.Fprintf(out, "warning: feed: %v\n  fix: make room in the directory for temporary files, or use a released build of Quorate; see docs/internals/postgresql.md\n", err)
	}
}

// checkPrograms prints what is lost if pg_dump and pg_restore are missing or fail their probe.
func checkPrograms(ctx context.Context, cfg config.Config, out io.Writer) error {
	db, err := pgserver.New(pgserver.Config{Postgres: cfg.Postgres, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	defer db.Close()
	err = db.TryPrograms(ctx)
	if lacking, ok := errors.AsType[*pgserver.ProgramsError](err); ok {
		fmt.Fprintf(out, "warning: programs: the region can neither be seeded nor seed others: %s\n  fix: %s\n", lacking.Problem, lacking.Fix())
	} else if err != nil {
		fmt.Fprintf(out, "warning: programs: pg_dump and pg_restore could not be tried: %v\n  fix: remove the cause, and check again\n", err)
	}
	return nil
}

// tellNewDataDir says what becomes of a region whose database has been in a cluster, and whose
// data_dir has not.
func tellNewDataDir(ctx context.Context, cfg config.Config, conn *pgx.Conn, out io.Writer) error {
	db, err := pgserver.New(pgserver.Config{Postgres: cfg.Postgres, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	defer db.Close()
	empty, err := db.Empty(ctx, conn)
	if err != nil {
		return err
	}
	follows, fix := "the region will join as a new replica", "name the directory that it had, unless that is lost"
	if !empty {
		follows, fix = "the region cannot join with it, because it is not empty", "name the directory that it had. If that is lost, run quorate uninstall, drop the database and create it again, empty"
	}
	_, err = fmt.Fprintf(out, "warning: data_dir: %s is new, but the database has been region %s's: %s\n  fix: %s\n", cfg.DataDir, cfg.Region, follows, fix)
	return err
}

func installCommand() *cobra.Command {
	return command("install", "Upgrade what Quorate has installed in the databases",
		`Check the server, then upgrade schema quorate, the publication and the fence on
every table to this version. It can be repeated. If a client's lock holds it up, it
names the session.

A database in which nothing is installed yet is left unchanged: the schema records
the identity of the cluster and of this database, so the sidecar itself installs it
when it creates or joins the cluster.`,
		`  quorate install --config /etc/quorate/region.yaml`,
		func(cmd *cobra.Command, at site.Site, cfg config.Config) error {
			if err := requireApart(cmd, at, cfg); err != nil {
				return err
			}
			ctx, out := cmd.Context(), cmd.OutOrStdout()
			return withDatabase(ctx, cfg, func(conn *pgx.Conn) error {
				if err := checkServer(ctx, conn, cfg, out); err != nil {
					return err
				}
				err := upgrade(ctx, conn, cfg, "schema quorate", out)
				if errors.Is(err, catalog.ErrNotInstalled) {
					fmt.Fprintln(out, "nothing is installed yet: `quorate run` does it when it creates or joins the cluster")
					return nil
				}
				if err != nil {
					return err
				}
				further, err := preflight.Further(ctx, conn)
				if err != nil {
					return err
				}
				for _, name := range further {
					in := cfg
					in.Postgres.DSN = pgserver.WithDatabase(cfg.Postgres.DSN, name)
					err := withDatabase(ctx, in, func(conn *pgx.Conn) error { return upgrade(ctx, conn, in, "schema quorate in database "+name, out) })
					if err != nil {
						return fmt.Errorf("database %s: %w", name, err)
					}
				}
				return nil
			})
		})
}

// upgrade upgrades what is installed in the database of conn and cfg, and prints its versions.
func upgrade(ctx context.Context, conn *pgx.Conn, cfg config.Config, what string, out io.Writer) error {
	before, err := catalog.ReadIdentity(ctx, conn)
	if err != nil {
		return err
	}
	known := ""
	another := func(ctx context.Context) (*pgx.Conn, error) { return connect(ctx, cfg) }
	err = pgserver.UpgradeSchema(ctx, conn, catalog.Options{ClusterID: before.ClusterID, Region: cfg.Region, Shard: before.Shard}, another,
		func(_ context.Context, _ *pgx.Conn, b *pgserver.UpgradeBlocker) {
			if text, fix := b.Problem(); text != "" && text != known {
				fmt.Fprintf(out, "%s\n  fix: %s\n", text, fix)
				known = text
			}
		})
	if err != nil {
		return err
	}
	after, err := catalog.ReadIdentity(ctx, conn)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(out, "%s: version %d, was %d\n", what, after.Version, before.Version)
	return err
}
