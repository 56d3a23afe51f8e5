package main

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/diagnosis/diagnosispb"
)

// restart is a region that is about to be stopped, as its new configuration describes it.
type restart struct {
	region   string
	cluster  string // empty: any
	postgres []uint // major versions that its server may run; empty: any
}

func memberCheckCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "check REGION",
		Short: "Check that a region can be restarted",
		Long: `Check that a region can be restarted: the sidecar that answers is that region's, and the
other regions are a healthy quorum, of which one can lead. A region whose database is out
of service passes unless its restart would stop writes that go on now, because the restart
may be the repair. Nothing is changed, and the cluster needs no record. The Helm chart runs
this command before an upgrade.`,
		Example: "  paxosctl member check r2\n  paxosctl member check r2 --addr 10.2.0.5:7461 --cluster shop --postgres 18",
		Args:    usage(cobra.ExactArgs(1)),
	}
	var r restart
	cmd.Flags().StringVar(&r.cluster, "cluster", "", "fail unless the cluster has this `name`")
	cmd.Flags().UintSliceVar(&r.postgres, "postgres", nil, "fail unless the region's server runs one of these major `versions`")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		r.region = args[0]
		asked, err := a.endpointOf(cmd, r.region)
		if err != nil {
			return err
		}
		endpoints := []endpoint{asked}
		answers := ask(cmd.Context(), endpoints, all, func(ctx context.Context, c adminpb.AdminClient) (admin.ClusterStatus, error) {
			s, err := c.Status(ctx, &adminpb.StatusRequest{All: true})
			return admin.StatusFromProto(s), err
		})
		if !first(answers) {
			return unreachable(answers)
		}
		reports, err := reportsOf(cmd.Context(), endpoints, diagnosis.GlanceWithin)
		if err != nil {
			return err
		}
		if err := r.check(answers[0].value, reports); err != nil {
			return err
		}
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "region %s can be restarted: writes do not depend on it\n", r.region)
		return err
	}
	return cmd
}

// check judges by the view of the region's own sidecar, and by the reports of all regions.
func (r restart) check(v admin.ClusterStatus, reports []*diagnosispb.Report) error {
	switch {
	case r.cluster != "" && v.Cluster != r.cluster:
		return fmt.Errorf("the sidecar that answers belongs to cluster %s, not %s", v.Cluster, r.cluster)
	case v.Region != r.region:
		return fmt.Errorf("the sidecar that answers belongs to region %s, not %s", v.Region, r.region)
	}
	outOfService := slices.Contains([]string{admin.StateStarting, admin.StateStopped, admin.StateSeeding}, v.Own().State)
	if err := r.checkServer(reports, outOfService); err != nil {
		return err
	}
	switch {
	case v.Leader == "" && outOfService: // it serves nobody, and its vote completes no quorum
		return nil
	case v.Leader == "":
		return coded(exitNoLeader, "region %s knows of no leader: see paxosctl status", r.region)
	}
	return r.checkOthers(v, reports, outOfService)
}

func (r restart) checkServer(reports []*diagnosispb.Report, outOfService bool) error {
	if len(r.postgres) == 0 {
		return nil
	}
	var major uint
	for _, report := range reports {
		if report.GetRegion() == r.region {
			_, _ = fmt.Sscanf(report.GetPostgres(), "%d", &major) // stays 0 if it is not known
		}
	}
	switch {
	case major == 0 && outOfService: // a server of the wrong version does not start, which is no worse
	case major == 0:
		return fmt.Errorf("region %s has not reached its PostgreSQL server, whose version is therefore not known: see paxosctl doctor", r.region)
	case !slices.Contains(r.postgres, major):
		return fmt.Errorf("region %s runs PostgreSQL %d, not %d: a new major version needs a new data directory", r.region, major, r.postgres[0])
	}
	return nil
}

// checkOthers counts the regions that stay. The cluster loses only the vote of a region that is out of service, so then the
// votes of other regions with a fault count too.
func (r restart) checkOthers(v admin.ClusterStatus, reports []*diagnosispb.Report, outOfService bool) error {
	v.Regions = slices.Clone(v.Regions)
	var faults []error
	for i := range v.Regions {
		other := &v.Regions[i]
		if other.Name != r.region && !other.Healthy && other.Kind != config.KindLearner {
			faults = append(faults, fmt.Errorf("%s: %s", other.Name, printable(plain(other.Health))))
		}
		other.Reachable = other.Reachable && (other.Healthy || outOfService) && other.Name != r.region
	}
	q := diagnosis.QuorumOf(v, reports)
	if q.Voters > 0 && q.Spare() >= 0 {
		return nil
	}
	return errors.Join(append([]error{fmt.Errorf("without region %s writes could stop: they need %s, one of which can lead, and the others have %d, of which %d can lead",
		r.region, diagnosis.Counted(max(q.Phase1, q.Phase2), "healthy voter"), q.Voting, q.Leaders)}, faults...)...)
}
