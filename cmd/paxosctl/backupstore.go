package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"quorate/backup"
	"quorate/deploy/sandbox"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
)

const storeHelp = `Which store: that of --from, or else that of the sandbox or of the sidecar that answers.
Signatures are checked against --ca, which defaults to the CA of paxosctl's certificate.`

// storeFlags select an archive.
type storeFlags struct {
	a      *addressing
	source backup.Source
}

func addStoreFlags(cmd *cobra.Command, a *addressing) *storeFlags {
	s := &storeFlags{a: a}
	f := cmd.Flags() // --ca belongs to a
	f.StringVar(&s.source.From, "from", "", "the `store`: a directory, or s3://BUCKET/PREFIX")
	f.StringVar(&s.source.ClusterID, "cluster-id", "", "`id` of the cluster, if the store has the archives of several")
	s.source.AddIdentityFlag(f)
	f.BoolVar(&s.source.Unsigned, "unsigned", false, "accept objects without a signature, as a cluster without TLS writes them")
	return s
}

// open returns the archive that the flags, the sandbox or the sidecar name.
func (s *storeFlags) open(cmd *cobra.Command) (*backup.Archive, error) {
	source := s.source
	source.CAFile = s.a.files.CA
	if source.From == "" {
		v, _, err := s.a.backups(cmd)
		source.From, source.ClusterID = v.Store, cmp.Or(source.ClusterID, v.ClusterID)
		dir := cmd.Flag("dir").Value.String()
		if in, _ := sandbox.Load(dir); in != nil && in.Backup && s.a.addr == "" && siteOf(cmd).Instance == "" { // it need not run
			own := in.BackupSource(dir)
			source.From, source.IdentityFile = cmp.Or(source.From, own.From), cmp.Or(source.IdentityFile, own.IdentityFile)
			source.CAFile, source.Unsigned = cmp.Or(source.CAFile, own.CAFile), source.Unsigned || own.Unsigned
		} else if err != nil {
			return nil, fmt.Errorf("%w; or name the store with --from", err)
		}
	}
	if source.CAFile == "" && !source.Unsigned {
		cert := cmp.Or(s.a.files.Cert, os.Getenv(environment+"CERT"), filepath.Join(siteOf(cmd).ConfigDir(), operatorName+".crt"))
		source.CAFile = cmp.Or(os.Getenv(environment+"CA"), filepath.Join(filepath.Dir(cert), "ca.crt"))
		if _, err := os.Stat(source.CAFile); errors.Is(err, os.ErrNotExist) {
			return nil, coded(exitUsage, "%w", backup.ErrNoRoots)
		}
	}
	return source.Open(cmd.Context())
}

// imageView is an image in the output of backup list.
type imageView struct {
	ID       string            `json:"id"`
	Time     time.Time         `json:"time"`
	Region   string            `json:"region"`
	Slots    map[string]uint64 `json:"slots"` // by shard
	Postgres uint32            `json:"postgres_major"`
	Bytes    int64             `json:"bytes"`
}

func periodsOf(ranges []backup.Range) []admin.PeriodView {
	periods := []admin.PeriodView{}
	for _, r := range ranges {
		periods = append(periods, admin.PeriodView(r))
	}
	return periods
}

func textsOf[T fmt.Stringer](lists ...[]T) []string {
	texts := []string{}
	for _, list := range lists {
		for _, one := range list {
			texts = append(texts, one.String())
		}
	}
	return texts
}

func backupListCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List the images in the store",
		Long: `List the images in the store, and the periods that the archive covers. It
needs no private key. paxosctl backup verify checks every object.

` + storeHelp,
		Example: "  paxosctl backup list\n  paxosctl backup list --from s3://backups/shop --ca ca.crt",
		Args:    usage(cobra.NoArgs),
	}
	flags, output := addStoreFlags(cmd, a), addOutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		archive, err := flags.open(cmd)
		if err != nil {
			return err
		}
		head, badLog, err := archive.Head(cmd.Context()) // before the notes, which precede what they are about
		if err != nil {
			return err
		}
		images, badImages, err := archive.Images(cmd.Context())
		if err != nil {
			return err
		}
		notes, badNotes, err := archive.Notes(cmd.Context())
		if err != nil {
			return err
		}
		var complete time.Time
		if head != nil && !backup.Later(head.Complete, time.Now()) {
			complete = head.Complete
		}
		v := struct {
			ClusterID  string             `json:"cluster_id"`
			Images     []imageView        `json:"images"`
			Restorable []admin.PeriodView `json:"restorable"`
			Unusable   []string           `json:"unusable"`
			Misdated   []string           `json:"misdated,omitempty"`
		}{archive.ClusterID(), []imageView{}, periodsOf(backup.Ranges(images, notes.Breaks, complete)), textsOf(badImages, badLog, badNotes), backup.MisdatedImages(images, time.Now())}
		rows := [][]string{{"IMAGE", "TIME", "REGION", "SLOT", "POSTGRES", "SIZE"}}
		for _, img := range images {
			one := imageView{ID: img.ID, Time: img.Time, Region: img.Region, Slots: map[string]uint64{}, Postgres: img.ServerVersion / 10000, Bytes: img.Bytes}
			for _, l := range img.Logs {
				one.Slots[l.Shard] = uint64(l.Slot)
			}
			v.Images = append(v.Images, one)
			rows = append(rows, []string{one.ID, backup.FormatTime(one.Time), one.Region, strconv.FormatUint(one.Slots[admin.MainShard], 10), strconv.Itoa(int(one.Postgres)), inUnits(one.Bytes)})
		}
		out := cmd.OutOrStdout()
		if *output == formatJSON {
			return printJSON(out, v)
		}
		if err := printTable(out, rows); err != nil {
			return err
		}
		for _, text := range v.Unusable {
			fmt.Fprintln(out, "UNUSABLE", text)
		}
		for _, text := range v.Misdated {
			fmt.Fprintln(out, "WRONG CLOCK", text)
		}
		_, err = fmt.Fprintln(out, describePeriods(v.Restorable, false))
		return err
	}
	return cmd
}

func backupExpireCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "expire --keep DURATION",
		Short: "Delete backups that are older than needed",
		Long: `Delete what is not needed to restore any moment of the last DURATION. The newest image that
is older than that stays, with all log after it, so the last image is never deleted.

The leader does this by itself, with backup.keep. With backup.keep: 0s the regions need no
right to delete: run this command from another machine. It needs no private key.

` + storeHelp,
		Example: "  paxosctl backup expire --keep 336h --dry-run\n  paxosctl backup expire --keep 336h --from s3://backups/shop --ca ca.crt",
		Args:    usage(cobra.NoArgs),
	}
	flags, output := addStoreFlags(cmd, a), addOutputFlag(cmd)
	keep := cmd.Flags().Duration("keep", 0, "how far back any moment must stay restorable, such as 336h")
	dryRun := cmd.Flags().Bool("dry-run", false, "only say what would be deleted")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if *keep <= 0 {
			return coded(exitUsage, "give --keep, how far back any moment must stay restorable, such as --keep 336h")
		}
		archive, err := flags.open(cmd)
		if err != nil {
			return err
		}
		plan, err := archive.PlanExpiry(cmd.Context(), *keep, backup.Uptime{})
		if err == nil && !*dryRun {
			err = archive.Expire(cmd.Context(), plan)
		}
		if err != nil {
			return err
		}
		if plan.Spared > 0 {
			fmt.Fprintf(cmd.ErrOrStderr(), "kept %s that only this machine's clock makes old enough: nothing was archived for a part of that time. If the clock is right, give a shorter --keep\n",
				diagnosis.Counted(plan.Spared, "image"))
		}
		if *output == formatJSON {
			return printJSON(cmd.OutOrStdout(), struct {
				DryRun     bool     `json:"dry_run"`
				Images     []string `json:"images"`
				LogObjects int      `json:"log_objects"`
				Bytes      int64    `json:"bytes"`
			}{*dryRun, append([]string{}, plan.Images...), plan.LogObjects, plan.Bytes})
		}
		verb := "deleted"
		if *dryRun {
			verb = "would delete"
		}
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "%s %s and %s of the log, %s\n", verb, diagnosis.Counted(len(plan.Images), "image"), diagnosis.Counted(plan.LogObjects, "object"), inUnits(plan.Bytes))
		return err
	}
	return cmd
}
