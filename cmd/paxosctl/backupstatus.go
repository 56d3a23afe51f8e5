package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"quorate/backup"
	"quorate/sidecar/consumers/archiver/archiverpb"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
)

// freshWait is how long the leader may take to read the store for a status.
const freshWait = 10 * time.Second

var errNoBackups = errors.New("backups are off: region.yaml has no backup.store; a sandbox needs paxosctl dev up --backup")

func decodeBackups(view []byte) (v admin.BackupView, err error) {
	if len(view) == 0 {
		return v, errNoBackups
	}
	return v, json.Unmarshal(view, &v)
}

// backups returns the state of the backups as the first sidecar that answers knows it, and that sidecar.
func (a *addressing) backups(cmd *cobra.Command) (admin.BackupView, endpoint, error) {
	endpoints, err := a.endpoints(cmd)
	if err != nil {
		return admin.BackupView{}, endpoint{}, err
	}
	answers := askOver(cmd.Context(), endpoints, first, func(ctx context.Context, conn *grpc.ClientConn) (*archiverpb.StatusReply, error) {
		return archiverpb.NewBackupsClient(conn).Status(ctx, &archiverpb.StatusRequest{})
	})
	for _, answer := range answers {
		if answer.err == nil {
			v, err := decodeBackups(answer.value.GetView())
			return v, answer.endpoint, err
		}
	}
	return admin.BackupView{}, endpoint{}, unreachable(answers)
}

// callBackups calls the sidecar that archives, if its address is known, or else one that passes the call on.
func (a *addressing) callBackups(cmd *cobra.Command, call func(archiverpb.BackupsClient) error) error {
	_, answering, err := a.backups(cmd)
	if err != nil {
		return err
	}
	if v, err := a.view(cmd, leaderKnown); err == nil && v.Leader != "" {
		if answering, err = a.endpointOf(cmd, v.Leader); err != nil {
			return err
		}
	}
	conn, err := dial(answering)
	if err != nil {
		return err
	}
	defer conn.Close()
	return call(archiverpb.NewBackupsClient(conn))
}

func backupStatusCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show which moments the archive covers, and what is wrong",
		Long: `Show which moments the archive covers, how far it is behind, and what is wrong. The
region that leads reads the store for this. In an idle cluster the period ends up to an
hour ago, although every commit is in the store.`,
		Example: "  paxosctl backup status\n  paxosctl backup status -o json | jq .lag_seconds",
		Args:    usage(cobra.NoArgs),
	}
	output := addOutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return a.callBackups(cmd, func(c archiverpb.BackupsClient) error {
			ctx, cancel := context.WithTimeout(cmd.Context(), freshWait)
			defer cancel()
			reply, err := c.Status(ctx, &archiverpb.StatusRequest{Fresh: true})
			if err != nil {
				return fromRPC("ask for the backups", err)
			}
			v, err := decodeBackups(reply.View)
			if err != nil {
				return err
			}
			if *output == formatJSON {
				return printJSON(cmd.OutOrStdout(), v)
			}
			return printBackups(cmd.OutOrStdout(), v, func(text string) string { return again(cmd, text) })
		})
	}
	return cmd
}

func backupNowCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "now",
		Short: "Store the log and an image now",
		Long: `Store every commit that was acknowledged so far, and a new image. The command returns when
both are in the store; interrupting it abandons the image.`,
		Example: "  paxosctl backup now\n  paxosctl backup now --log-only    # before a restore to a moment ago",
		Args:    usage(cobra.NoArgs),
	}
	logOnly := cmd.Flags().Bool("log-only", false, "take no image")
	output := addOutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return a.callBackups(cmd, func(c archiverpb.BackupsClient) error {
			reply, err := c.Now(cmd.Context(), &archiverpb.NowRequest{LogOnly: *logOnly})
			if err != nil {
				return fromRPC("back up", err)
			}
			v, err := decodeBackups(reply.View)
			if err != nil {
				return err
			}
			if *output == formatJSON {
				return printJSON(cmd.OutOrStdout(), struct {
					Image string `json:"image,omitempty"`
					admin.BackupView
				}{reply.Image, v})
			}
			if reply.Image != "" {
				fmt.Fprintf(cmd.OutOrStdout(), "stored image %s\n", reply.Image)
			}
			_, err = fmt.Fprintln(cmd.OutOrStdout(), summarizeBackups(v))
			return err
		})
	}
	return cmd
}

func summarizeBackups(v admin.BackupView) string {
	verified := "no restore was verified"
	if v.Verified != nil {
		verified = "a restore was verified on " + backup.FormatTime(*v.Verified)
	}
	return fmt.Sprintf("%s; %s, %s; the archive is %.0f s behind; %s", describePeriods(v.Restorable, v.Verified != nil), diagnosis.Counted(v.Images, "image"), inUnits(v.ImageBytes), v.LagSeconds, verified)
}

func printBackups(w io.Writer, v admin.BackupView, pasteable func(string) string) error {
	lines := []string{summarizeBackups(v), fmt.Sprintf("store %s, cluster id %s", v.Store, v.ClusterID)}
	if v.Imaging != "" {
		lines = append(lines, "region "+v.Imaging+" is storing an image")
	}
	lines = append(lines, v.Breaks...)
	for _, p := range v.Problems {
		lines = append(lines, "PROBLEM: "+plain(p.Problem), "  "+pasteable(p.Fix))
	}
	_, err := fmt.Fprintln(w, strings.Join(lines, "\n"))
	return err
}

// inUnits writes a size for people.
func inUnits(bytes int64) string {
	size, units := float64(bytes)/1024, []string{"KiB", "MiB", "GiB", "TiB"}
	for size >= 1024 && len(units) > 1 {
		size, units = size/1024, units[1:]
	}
	return fmt.Sprintf("%.1f %s", size, units[0])
}
