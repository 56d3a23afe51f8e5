package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
)

func versionCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "version",
		Short: "Print the versions of paxosctl and of the sidecars that answer",
		Long: `Print the versions of paxosctl and of the sidecars that answer. The exit code is 0 even
if none does.`,
		Example: `  paxosctl version
  paxosctl version --addr 10.1.0.5:7461 -o json`,
		Args: usage(cobra.NoArgs),
	}
	a.addFlags(cmd)
	output := addOutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		v, err := versions(cmd, a)
		if err != nil {
			return err
		}
		if *output == formatJSON {
			return printJSON(cmd.OutOrStdout(), v)
		}
		rows := [][]string{{"PROGRAM", "VERSION", "COMMIT", "GO", "PROTOCOL", "POSTGRESQL"},
			{"paxosctl", v.Paxosctl.Version, v.Paxosctl.Commit, v.Paxosctl.GoVersion, "-", "-"}}
		for _, s := range v.Sidecars {
			rows = append(rows, []string{"quorate " + s.Region, s.Version, s.Commit, s.GoVersion, fmt.Sprint(s.Protocol), s.Postgres})
		}
		return printTable(cmd.OutOrStdout(), rows)
	}
	return cmd
}

func versions(cmd *cobra.Command, a *addressing) (admin.VersionView, error) {
	build := admin.Build()
	v := admin.VersionView{
		Paxosctl: admin.BuildView{Version: build.Version, Commit: build.Commit, GoVersion: build.GoVersion},
		Sidecars: []admin.BuildView{},
	}
	endpoints, err := a.endpoints(cmd)
	if err != nil {
		return admin.VersionView{}, err
	}
	for _, answer := range ask(cmd.Context(), endpoints, all, func(ctx context.Context, c adminpb.AdminClient) (*adminpb.VersionResponse, error) {
		return c.Version(ctx, &adminpb.VersionRequest{})
	}) {
		if answer.err != nil {
			continue
		}
		s := answer.value
		region := answer.endpoint.Name
		if region == "" {
			region = answer.endpoint.Admin
		}
		v.Sidecars = append(v.Sidecars, admin.BuildView{
			Region:    region,
			Version:   s.GetVersion(),
			Commit:    s.GetCommit(),
			GoVersion: s.GetGoVersion(),
			Protocol:  s.GetProtocol(),
			Postgres:  s.GetPostgres(),
		})
	}
	return v, nil
}
