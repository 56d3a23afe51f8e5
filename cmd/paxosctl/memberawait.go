package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/status"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/diagnosis/diagnosispb"
)

const (
	awaitEvery = time.Second
	// awaitSteady is how many looks in a row must agree: a sidecar that is about to stop still looks well.
	awaitSteady = 3
)

// awaited is a region that has been started or restarted.
type awaited struct {
	region   string
	revision string // empty: any
}

func memberAwaitCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "await REGION",
		Short: "Wait until a region works",
		Long: `Wait until a region works: its own sidecar answers, has no fault, and has caught up with a
leader. A region of a cluster that has not been created yet counts too, if it is ready and
waits only for other regions. Nothing is changed. Each new reason to wait is printed on
stderr. The Helm chart runs this command after an installation, an upgrade or a rollback.`,
		Example: "  paxosctl member await r2\n  paxosctl member await r2 --addr 10.2.0.5:7461 --timeout 1h",
		Args:    usage(cobra.ExactArgs(1)),
	}
	var w awaited
	cmd.Flags().StringVar(&w.revision, "revision", "", "wait for a sidecar that was started with this `text` in QUORATE_REVISION")
	timeout := cmd.Flags().Duration("timeout", 4*time.Minute, "how long to wait")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		w.region = args[0]
		if err := a.checkRegion(cmd, w.region); err != nil {
			return err
		}
		asked, err := a.endpointOf(cmd, w.region)
		if err != nil {
			return err
		}
		outcome, err := steadily(cmd.Context(), *timeout, func() (string, error) { return w.look(cmd.Context(), asked) },
			func(reason error) { fmt.Fprintln(cmd.ErrOrStderr(), "waiting:", printable(again(cmd, reason.Error()))) })
		if err != nil {
			return fmt.Errorf("region %s does not work after %v: %w", w.region, *timeout, err)
		}
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "region %s %s\n", w.region, outcome)
		return err
	}
	return cmd
}

// steadily returns the outcome of look once that has been the same awaitSteady times in a row. It tells each new error.
func steadily(ctx context.Context, timeout time.Duration, look func() (string, error), tell func(error)) (string, error) {
	deadline := time.Now().Add(timeout)
	reason := errors.New("it has not been well for long enough")
	for last, times := "", 0; ; {
		outcome, err := look()
		if err != nil || outcome != last {
			last, times = outcome, 0
		}
		if err == nil {
			if times++; times == awaitSteady {
				return outcome, nil
			}
		} else if err.Error() != reason.Error() {
			reason = err
			tell(reason)
		}
		if !time.Now().Before(deadline) {
			return "", reason
		}
		select {
		case <-ctx.Done():
			return "", ctx.Err()
		case <-time.After(awaitEvery):
		}
	}
}

// look connects again each time, because the address may lead to another sidecar by now.
func (w awaited) look(ctx context.Context, asked endpoint) (outcome string, err error) {
	conn, err := dial(asked)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, answerWait+diagnosis.AnswerWithin)
	defer cancel()
	silent := func(err error) error {
		return coded(exitUnreachable, "its sidecar does not answer (%s): %s", plain(status.Convert(err).Message()), diagnosis.ShowSidecar)
	}
	s, err := adminpb.NewAdminClient(conn).Status(ctx, &adminpb.StatusRequest{})
	if err != nil {
		return "", silent(err)
	}
	examined, err := diagnosispb.NewDiagnosisClient(conn).Examine(ctx, &diagnosispb.ExamineRequest{})
	if err != nil || len(examined.GetReports()) != 1 {
		return "", silent(err)
	}
	return w.judge(admin.StatusFromProto(s), examined.GetReports()[0])
}

// judge completes a sentence about a region that works, from what its own sidecar says.
func (w awaited) judge(v admin.ClusterStatus, report *diagnosispb.Report) (outcome string, err error) {
	own := v.Own()
	inService := own.State == admin.StateFollowing || own.State == admin.StateLeading || !own.HasDatabase()
	switch {
	case v.Region != w.region:
		return "", fmt.Errorf("the sidecar that answers belongs to region %s", v.Region)
	case w.revision != "" && report.GetRevision() != w.revision:
		return "", errors.New("the sidecar that answers has not been replaced yet")
	case report.GetAwaitsOthers():
		return "is ready, and the cluster begins when all other regions are", nil
	case !own.Healthy || !inService:
		return "", fmt.Errorf("it is %s: %s", own.State, printable(plain(own.Health)))
	case own.Leader == "":
		return "", errors.New("it knows of no leader")
	case !own.CaughtUp:
		return "", errors.New("it is catching up")
	}
	return "works", nil
}
