package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"quorate/backup"
	"quorate/deploy/sandbox"
	"quorate/sidecar/operator/recovery"
	"quorate/sidecar/status/admin/adminpb"
)

func recoverCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "recover",
		Short: "Go on after a majority of the regions is lost, or no database is sound",
		Long: `Go on with the surviving regions after a majority is lost for good. Commits that only the
lost regions had are given up. If any of them can come back, bring it back instead.
Or go on with the database of one region, if no database matches the log.`,
		Example: "  paxosctl recover plan --lost r1,r2,r3 > plan\n  paxosctl recover apply plan --accept-data-loss",
		Args:    usage(cobra.NoArgs),
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	a.addFlags(cmd)
	cmd.AddCommand(recoverPlanCommand(a), recoverApplyCommand(a), recoverCancelCommand(a))
	return cmd
}

// recoverFlags are those that the subcommands share.
type recoverFlags struct {
	a       *addressing
	store   backup.Source
	timeout *time.Duration
}

func addRecoverFlags(cmd *cobra.Command, a *addressing) *recoverFlags {
	return &recoverFlags{a: a, timeout: cmd.Flags().Duration("timeout", 10*time.Minute, "give up after this `duration`")}
}

func (f *recoverFlags) addStoreFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.store.From, "from", "", "the backup `store`, if this machine reaches it under another name than the regions")
	f.store.AddIdentityFlag(cmd.Flags())
	cmd.Flag("identity").Usage += "; needed if the store has entries that no survivor has"
	cmd.Flags().BoolVar(&f.store.Unsigned, "unsigned", false, "accept objects without a signature, as a cluster without TLS writes them")
}

// run calls do with a coordinator that is connected to a survivor.
func (f *recoverFlags) run(cmd *cobra.Command, lost []string, do func(context.Context, *recovery.Coordinator) error) error {
	endpoints, err := f.a.endpoints(cmd)
	if err != nil {
		return err
	}
	endpoints = slices.DeleteFunc(endpoints, func(e endpoint) bool { return slices.Contains(lost, e.Name) })
	if len(endpoints) == 0 {
		return coded(exitUsage, "--lost names every region: restore from the backup store instead")
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), *f.timeout)
	defer cancel()
	answers := askOver(ctx, endpoints, first, func(ctx context.Context, conn *grpc.ClientConn) (*adminpb.StatusResponse, error) {
		return adminpb.NewAdminClient(conn).Status(ctx, &adminpb.StatusRequest{})
	})
	i := slices.IndexFunc(answers, func(a answered[*adminpb.StatusResponse]) bool { return a.err == nil })
	if i < 0 {
		return unreachable(answers)
	}
	survivor := answers[i].endpoint
	conn, err := dial(survivor)
	if err != nil {
		return err
	}
	defer conn.Close()
	return do(ctx, &recovery.Coordinator{
		Conn: conn,
		Say:  func(step string) { fmt.Fprintln(cmd.OutOrStdout(), step) },
		OpenStore: func(store, clusterID string) (*backup.Archive, error) {
			return f.openStore(cmd, survivor.in, store, clusterID)
		},
	})
}

func (f *recoverFlags) openStore(cmd *cobra.Command, in *sandbox.Description, store, clusterID string) (*backup.Archive, error) {
	source := f.store
	source.ClusterID = clusterID
	if source.From == "" {
		source.From = store
	}
	if in != nil && in.Backup {
		own := in.BackupSource(cmd.Flag("dir").Value.String())
		source.IdentityFile, source.Unsigned = cmp.Or(source.IdentityFile, own.IdentityFile), source.Unsigned || own.Unsigned
		if source.CAFile = cmp.Or(f.a.files.CA, own.CAFile); source.CAFile != "" {
			return source.Open(cmd.Context())
		}
	}
	return (&storeFlags{a: f.a, source: source}).open(cmd)
}

func recoverPlanCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "plan [--lost REGION,...] [--from-database REGION]",
		Short: "Show what a recovery would keep",
		Long: `Show up to which commit each shard is kept if the cluster goes on without the lost regions.
It merges the logs of all other regions, witnesses too, and the backup store, and changes
nothing. It is refused while a lost region answers, while another region does not, and if
the survivors are a quorum. Save the output for paxosctl recover apply.

With --from-database, the database of that region becomes the cluster's as it is, and all
others are seeded from it. A quorum must answer, or --lost must name the other regions. It is
refused while a region takes writes. The plan says whether an acknowledged commit may be lost.`,
		Example: "  paxosctl recover plan --lost r1,r2,r3 > plan\n  paxosctl recover plan --from-database r2 > plan",
		Args:    usage(cobra.NoArgs),
	}
	var o recovery.Options
	cmd.Flags().StringSliceVar(&o.Lost, "lost", nil, "the `regions` that never come back")
	cmd.Flags().StringVar(&o.FromDatabase, "from-database", "", "go on with the database of this `region` as it is")
	cmd.Flags().BoolVar(&o.WithoutStore, "without-store", false, "do not read the backup store")
	cmd.Flags().Int64Var(&o.SequenceMargin, "sequence-margin", 1_000_000, "`number` of values that each sequence skips, because lost commits may have used them")
	flags, output := addRecoverFlags(cmd, a), addOutputFlag(cmd)
	flags.addStoreFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if len(o.Lost) == 0 && o.FromDatabase == "" || o.SequenceMargin < 0 {
			return coded(exitUsage, "--lost or --from-database is needed, and --sequence-margin must not be negative\nUsage: %s", cmd.UseLine())
		}
		return flags.run(cmd, o.Lost, func(ctx context.Context, c *recovery.Coordinator) error {
			plan, err := c.Plan(ctx, o)
			if err != nil {
				return err
			}
			if *output == formatJSON {
				return printJSON(cmd.OutOrStdout(), plan)
			}
			_, err = io.WriteString(cmd.OutOrStdout(), plan.Text())
			return err
		})
	}
	return cmd
}

func recoverApplyCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "apply PLAN [--accept-data-loss]",
		Short: "Have the survivors go on as a cluster",
		Long: `Freeze the survivors, give each the merged logs, and have them go on as a cluster with a
new id. PLAN is a file with the output of paxosctl recover plan, or - for standard input.
It is refused if less would be kept than the plan says. If it is interrupted, repeat it.
Each survivor needs room for a second copy of its log.`,
		Example: "  paxosctl recover apply plan --accept-data-loss --reason 'fire in the data centre'",
		Args:    usage(cobra.ExactArgs(1)),
	}
	accept := cmd.Flags().Bool("accept-data-loss", false, "give up the commits that only the lost regions have, and accept the plan's warnings")
	flags := addRecoverFlags(cmd, a)
	flags.addStoreFlags(cmd)
	addReasonFlag(cmd)
	hasSteps(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		plan, err := readPlan(cmd, args[0])
		if err != nil {
			return coded(exitUsage, "plan %s: %w", args[0], err)
		}
		if loss := plan.Loss(); loss != "" && !*accept {
			return coded(exitUsage, "%s: give --accept-data-loss", loss)
		}
		return flags.run(cmd, plan.Lost, func(ctx context.Context, c *recovery.Coordinator) error { return applyPlan(ctx, c, plan) })
	}
	return cmd
}

// planBytesMax is far more than the plan of a cluster with the most shards takes.
const planBytesMax = 4 << 20

func readPlan(cmd *cobra.Command, path string) (*recovery.Summary, error) {
	in := cmd.InOrStdin()
	if path != "-" {
		file, err := os.Open(path)
		if err != nil {
			return nil, err
		}
		defer file.Close()
		in = file
	}
	text, err := io.ReadAll(io.LimitReader(in, planBytesMax))
	if err != nil {
		return nil, err
	}
	return recovery.ParseSummary(text)
}

func applyPlan(ctx context.Context, c *recovery.Coordinator, plan *recovery.Summary) error {
	kept, err := c.Apply(ctx, plan)
	if changed, ok := errors.AsType[*recovery.ChangedError](err); ok {
		return fmt.Errorf("%w\nTo accept what it would keep now, save this as the plan:\n%s", err, strings.TrimSpace(changed.Now.Text()))
	}
	if err != nil {
		return err
	}
	if kept != nil {
		for _, line := range kept.Kept() {
			c.Say(line)
		}
	}
	leader, err := awaitWrites(ctx, c.Conn)
	if err != nil {
		return err
	}
	c.Say(fmt.Sprintf("recovered: %s takes writes", leader))
	if len(plan.Lost) == 0 {
		c.Say("the other regions are being seeded, and until then only one database has the data. Next: watch paxosctl status, and take a backup")
		return nil
	}
	next := "add regions with paxosctl member add"
	if !plan.Record {
		next = fmt.Sprintf("remove %s from each region.yaml, also from preferred_leader, restart the sidecars, and add regions", strings.Join(plan.Lost, ", "))
	}
	c.Say(fmt.Sprintf("the cluster now survives the loss of %d regions. Next: run paxosctl verify, %s", plan.Durability, next))
	return nil
}

// writesWithin is how long apply waits for a leader, which may have much of the log to apply.
const writesWithin = 2 * time.Minute

// awaitWrites returns the region that takes main's writes.
func awaitWrites(ctx context.Context, conn *grpc.ClientConn) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, writesWithin)
	defer cancel()
	for {
		s, _ := adminpb.NewAdminClient(conn).Status(ctx, &adminpb.StatusRequest{All: true}) // the sidecar may still be starting
		for _, r := range s.GetRegions() {
			if r.GetWritable() {
				return r.GetName(), nil
			}
		}
		select {
		case <-ctx.Done():
			return "", coded(exitNoLeader, "the cluster is recovered, but no region takes writes yet: see paxosctl status")
		case <-time.After(50 * time.Millisecond):
		}
	}
}

func recoverCancelCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "cancel",
		Short: "Take back a recovery that was interrupted",
		Long: `Let the survivors take part in the old cluster again, after an apply that was interrupted.
All of them must answer. It is refused once one has switched to the new cluster.`,
		Example: "  paxosctl recover cancel --reason 'r2 is back'",
		Args:    usage(cobra.NoArgs),
	}
	flags := addRecoverFlags(cmd, a)
	addReasonFlag(cmd)
	hasSteps(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return flags.run(cmd, nil, func(ctx context.Context, c *recovery.Coordinator) error { return c.Cancel(ctx) })
	}
	return cmd
}
