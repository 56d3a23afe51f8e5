package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"quorate/backup"
	"quorate/sidecar/shard/restore"
)

// archiveFlags are those of the commands that make a database from the archive.
type archiveFlags struct {
	source backup.Source
	cfg    restore.Config
	shard  string
}

func addArchiveFlags(cmd *cobra.Command) *archiveFlags {
	a, f := &archiveFlags{}, cmd.Flags()
	a.source.AddFlags(f)
	f.StringVar(&a.shard, "shard", "", "the `shard` whose log has the slot (default main)")
	f.StringVar(&a.cfg.Databases.Named, "database", "", "the `name` of a further database of the cluster, as it was at the target (default: the first database)")
	f.IntVarP(&a.cfg.Jobs, "jobs", "j", 0, "`number` of parts loaded, and indexes built, at the same time (default 3 and 2)")
	f.StringVar(&a.cfg.BinDir, "bin-dir", "", "`directory` of pg_restore (default: that of the server's version)")
	a.cfg.AddIndexMemoryFlag(f)
	return a
}

// open returns the configuration of a restore that reports its progress on stderr.
func (a *archiveFlags) open(cmd *cobra.Command) (cfg restore.Config, err error) {
	switch {
	case a.source.From == "":
		return cfg, &usageError{errors.New("--from is missing: name the store as backup.store in region.yaml does")}
	case a.cfg.Jobs < 0:
		return cfg, &usageError{errors.New("--jobs must be 1 or more")}
	}
	cfg = a.cfg.Reporting(cmd.ErrOrStderr())
	if cfg.Archive, err = a.source.Open(cmd.Context()); errors.Is(err, backup.ErrNoRoots) {
		err = &usageError{err}
	}
	if err != nil {
		return cfg, err
	}
	if a.source.ClusterID == "" && cfg.Target != (restore.Target{}) && cfg.Target.Kind != restore.Latest {
		if cfg.Archive, err = reaching(cmd.Context(), cfg.Archive, cfg.Target); err != nil {
			return cfg, err
		}
	}
	later, err := cfg.Archive.ContinuedBy(cmd.Context())
	if len(later) > 0 {
		warn(cmd.ErrOrStderr(), []string{fmt.Sprintf("the archive of cluster id %s ends at an adoption, and the cluster went on: its later commits are in the archive of --cluster-id %s",
			cfg.Archive.ClusterID(), strings.Join(later, " or "))})
	}
	return cfg, err
}

// reaching returns the present archive, unless only one from before an adoption reaches the target.
func reaching(ctx context.Context, present *backup.Archive, target restore.Target) (*backup.Archive, error) {
	former, err := present.Former(ctx)
	if err != nil || len(former) == 0 {
		return present, err
	}
	for _, archive := range slices.Insert(former, 0, present) {
		if _, err := restore.Choose(ctx, archive, target); err == nil {
			return archive, nil
		}
	}
	return present, ctx.Err() // the restore says why it fails
}

// targetFlags name the state to restore.
type targetFlags struct {
	latest                    bool
	time, slot, before, image string
}

func (f targetFlags) target(shard string) (t restore.Target, err error) {
	given := 0
	for _, is := range []bool{f.latest, f.time != "", f.slot != "", f.before != ""} {
		if is {
			given++
		}
	}
	switch {
	case given > 1 || given == 0 && f.image == "":
		err = errors.New("give one target: --latest, --time, --slot, --before or --image")
	case f.slot != "":
		t, err = restore.ParseCommit(restore.AtSlot, f.slot, shard)
	case f.before != "":
		t, err = restore.ParseCommit(restore.Before, f.before, shard)
	case shard != "":
		err = errors.New("--shard says whose slot --slot or --before names. All shards are restored: to leave some out, use --table")
	case f.time != "":
		t.Kind = restore.AtTime
		t.Time, err = restore.ParseTime(f.time)
	case f.latest:
		t.Kind = restore.Latest
	default:
		t.Kind = restore.ImageOnly
	}
	if err != nil {
		return t, &usageError{err}
	}
	t.Image = f.image
	return t, nil
}

func restoreCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "restore --from STORE --into DSN TARGET",
		Short: "Make a database from the cluster's backups, as it was at any moment",
		Long: `Create the database that DSN names: load an image from the store, and replay the archived log
up to the target. No region has to run, and the store is only read.

DSN is a superuser's, on a PostgreSQL of the cluster's version or a newer one that is no region's.
The result is a plain database. With --roles it can be the first region of a new cluster.

Of a cluster with several databases it restores the first one, or the one that --database names.
With --all-databases, DSN names the first one, and the others get the names that they had.

The database gets its name when it is complete. After an interruption, also by kill -9, run the
same command again: it goes on. If the target cannot be reached, the error names one that can.

` + exitCodesHelp,
		Example: `  quorate restore --from /mnt/backups/shop --identity backup.key --ca ca.crt --into 'host=spare dbname=shop' --latest --roles
  quorate restore … --time '2026-12-25 20:14:00+01'
  quorate restore … --before 88412 --table public.orders --copy-to "$DSN"
  quorate restore … --before 88412 --database billing --into 'host=spare dbname=billing'`,
		Args: noArgs,
	}
	a, f := addArchiveFlags(cmd), cmd.Flags()
	var to targetFlags
	f.BoolVar(&to.latest, "latest", false, "target: all that the archive holds")
	f.StringVar(&to.time, "time", "", "target: the commits up to this `time`, which must name its zone")
	f.StringVar(&to.slot, "slot", "", "target: up to and with this `commit`: a slot, or an id from quorate.transaction_id()")
	f.StringVar(&to.before, "before", "", "target: just before this `commit`")
	f.StringVar(&to.image, "image", "", "start from the image with this `id`; without another target, replay no log")
	f.StringArrayVar(&a.cfg.Tables, "table", nil, "only the rows of this `SCHEMA.TABLE` are needed; may be repeated")
	f.BoolVar(&a.cfg.Roles, "roles", false, "give the server the cluster's roles, with their passwords and settings")
	f.BoolVar(&a.cfg.Databases.All, "all-databases", false, "restore all databases of the cluster, to the same moment")
	f.BoolVar(&a.cfg.AcceptLostValues, "accept-lost-values", false, "go on at a row of the log that lacks a column of its table or has another type in it, and name its slot")
	into := f.String("into", "", "connection string (`DSN`) of the database to create")
	copyTo := f.String("copy-to", "", "then create the tables of --table, with their partitions, in the database of this connection string (`DSN`)")
	dryRun := f.Bool("dry-run", false, "only check that the archive reaches the target; needs no --into")
	cmd.RunE = func(cmd *cobra.Command, _ []string) (err error) {
		if a.cfg.Target, err = to.target(a.shard); err != nil {
			return err
		}
		switch {
		case *copyTo != "" && len(a.cfg.Tables) == 0:
			err = errors.New("--copy-to needs --table")
		case a.cfg.Databases.All && (a.cfg.Databases.Named != "" || len(a.cfg.Tables) > 0):
			err = errors.New("--all-databases excludes --database and --table")
		case *into != "":
			a.cfg, err = a.cfg.Into(*into)
		case !*dryRun:
			err = errors.New("--into is missing: give the connection string of a superuser, with the database to create")
		}
		if err != nil {
			return &usageError{err}
		}
		cfg, err := a.open(cmd)
		if err != nil {
			return err
		}
		if *dryRun {
			plan, err := restore.Choose(cmd.Context(), cfg.Archive, cfg.Target)
			if err == nil {
				_, err = plan.Select(cfg.Databases)
			}
			if err != nil {
				return err
			}
			warn(cmd.ErrOrStderr(), append(plan.Notes, leftOut(plan, cfg.Databases)...))
			_, err = fmt.Fprintf(cmd.OutOrStdout(), "would restore image %s and the log up to %s\n", plan.Image.ID, plan.Reaches())
			return err
		}
		l, err := restore.Run(cmd.Context(), cfg)
		if err != nil {
			return err
		}
		warn(cmd.ErrOrStderr(), append(l.Remarks(), leftOut(l.Plan, cfg.Databases)...))
		restored := cfg.Name
		if len(l.Further) > 0 {
			restored += ", and with it " + restore.Names(l.Plan.Further()) + ","
		}
		if _, err := fmt.Fprintf(cmd.OutOrStdout(), "restored database %s up to %s\n", restored, l.Plan.Reaches()); err != nil || *copyTo == "" {
			return err
		}
		copied, err := l.CopyTables(cmd.Context(), cfg.Tables, *copyTo)
		if err != nil {
			return err
		}
		return printCopied(cmd.OutOrStdout(), copied, cfg.Name)
	}
	return cmd
}

// leftOut returns a note if a restore that selects nothing leaves out further databases.
func leftOut(plan *restore.Plan, selected restore.Selection) []string {
	further := plan.Further()
	if selected != (restore.Selection{}) || len(further) == 0 {
		return nil
	}
	return []string{"this is the cluster's first database alone, without " + restore.Names(further) + ": see --database and --all-databases"}
}

func printCopied(w io.Writer, c restore.Copied, database string) error {
	lines := []string{"copied " + strings.Join(c.Tables, ", ")}
	if len(c.LeftOut) > 0 {
		lines = append(lines, "Not copied, and gone if the tables were dropped; database "+database+" has their definitions:")
	}
	for _, object := range c.LeftOut {
		lines = append(lines, "  "+object)
	}
	_, err := fmt.Fprintln(w, strings.Join(lines, "\n"))
	return err
}

func warn(w io.Writer, notes []string) {
	for _, note := range notes {
		fmt.Fprintln(w, "note:", note)
	}
}
