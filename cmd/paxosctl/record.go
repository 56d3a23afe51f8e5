package main

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
)

// recordClient reads and changes the cluster record through the sidecars that paxosctl knows.
type recordClient struct {
	endpoints []endpoint
	at        int // index of the one that answered last
	conns     []*grpc.ClientConn
}

func (a *addressing) records(cmd *cobra.Command) (*recordClient, error) {
	endpoints, err := a.endpoints(cmd)
	if err != nil {
		return nil, err
	}
	c := &recordClient{endpoints: endpoints}
	for _, e := range endpoints {
		conn, err := dial(e)
		if err != nil {
			c.close()
			return nil, err
		}
		c.conns = append(c.conns, conn)
	}
	return c, nil
}

func (c *recordClient) close() {
	for _, conn := range c.conns {
		conn.Close()
	}
}

func (c *recordClient) client() sidecarpb.RecordsClient {
	return sidecarpb.NewRecordsClient(c.conns[c.at])
}

// Read implements cluster.RecordSource. It prefers a sidecar that reaches the leader.
func (c *recordClient) Read(ctx context.Context, req *sidecarpb.ReadRecordRequest) (best *sidecarpb.ReadRecordReply, err error) {
	var silent []answered[struct{}]
	for range c.endpoints {
		once, cancel := context.WithTimeout(ctx, 2*answerWait)
		reply, failed := c.client().Read(once, req)
		cancel()
		switch status.Code(failed) {
		case codes.OK:
			if best = reply; reply.FromLeader {
				return reply, nil
			}
		case codes.Unavailable, codes.DeadlineExceeded:
			silent = append(silent, answered[struct{}]{endpoint: c.endpoints[c.at], err: failed})
		default:
			err = failed
		}
		c.at = (c.at + 1) % len(c.endpoints)
	}
	switch {
	case best != nil:
		return best, nil
	case err != nil:
		return nil, err
	}
	return nil, unreachable(silent)
}

// Propose implements cluster.RecordSource.
func (c *recordClient) Propose(ctx context.Context, req *sidecarpb.ProposeRecordRequest) (*sidecarpb.RecordChanges, error) {
	return c.client().Propose(ctx, req)
}

// changeFlags are those of every command that changes the record.
type changeFlags struct {
	dryRun   bool
	timeout  time.Duration
	settings []string
	output   *format
}

func addChangeFlags(cmd *cobra.Command, timeout time.Duration) *changeFlags {
	f := &changeFlags{output: addOutputFlag(cmd)}
	cmd.Flags().BoolVar(&f.dryRun, "dry-run", false, "check the change and print it, but do not make it")
	cmd.Flags().DurationVar(&f.timeout, "timeout", timeout, "how long to wait")
	addReasonFlag(cmd)
	hasSteps(cmd)
	return f
}

// addSettingsFlag is for commands whose change may need other settings.
func (f *changeFlags) addSettingsFlag(cmd *cobra.Command) {
	cmd.Flags().StringArrayVar(&f.settings, "set", nil, "a shared setting to change in the same step, as `KEY=VALUE`, such as durability_regions=2")
}

// progress is where lines for people go. With -o json, stdout has only the result.
func (f *changeFlags) progress(cmd *cobra.Command) io.Writer {
	if *f.output == formatJSON {
		return cmd.ErrOrStderr()
	}
	return cmd.OutOrStdout()
}

// changeWithin bounds the proposal itself. --timeout also covers what follows from it.
const changeWithin = 30 * time.Second

// change makes an operator's edit of the record, and prints what changes. follow, which may be
// nil, then waits for the consequences.
func (f *changeFlags) change(cmd *cobra.Command, a *addressing, edit func(cluster.Recorded) error, follow func(context.Context, *recordClient) error) error {
	c, err := a.records(cmd)
	if err != nil {
		return err
	}
	defer c.close()
	ctx, cancel := context.WithTimeout(cmd.Context(), f.timeout)
	defer cancel()
	proposing, stop := context.WithTimeout(ctx, changeWithin)
	defer stop()
	changes, err := cluster.EditRecord(proposing, c, f.dryRun, cluster.Unchanged(func(r cluster.Recorded) error {
		for _, assignment := range f.settings {
			if err := r.Settings.Set(assignment); err != nil {
				return coded(exitUsage, "%w", err)
			}
		}
		return edit(r)
	}))
	if err != nil {
		return recordError(err)
	}
	if err := f.print(cmd, changes); err != nil || f.dryRun || follow == nil {
		return err
	}
	return follow(ctx, c)
}

func (f *changeFlags) print(cmd *cobra.Command, changes []string) error {
	if *f.output == formatJSON {
		return printJSON(cmd.OutOrStdout(), admin.ChangesView{DryRun: f.dryRun, Changes: append([]string{}, changes...)})
	}
	if len(changes) == 0 {
		changes = []string{"nothing to change"}
	} else if f.dryRun {
		changes = append(changes, "dry run: nothing was changed")
	}
	for _, line := range changes {
		if _, err := fmt.Fprintln(cmd.OutOrStdout(), line); err != nil {
			return err
		}
	}
	return nil
}

func recordError(err error) error {
	s, ok := status.FromError(err)
	switch {
	case !ok:
		return err
	case s.Code() == codes.Aborted:
		return coded(exitNoLeader, "nothing was changed: %s", s.Message())
	case s.Code() == codes.FailedPrecondition:
		return fmt.Errorf("refused: %s", s.Message())
	}
	return fromRPC("cluster record", err)
}

// progressEvery is the interval at which a command looks how far a change has come.
const progressEvery = 200 * time.Millisecond

// await calls step with the leader's record until that has nothing left to wait for.
func (c *recordClient) await(ctx context.Context, step func(cluster.Recorded) (waitsFor string, err error)) error {
	waitsFor := "no region leads main"
	for {
		if r, err := cluster.ReadRecord(ctx, c); err == nil && r.FromLeader { // a sidecar may restart meanwhile
			if waitsFor, err = step(r); err != nil || waitsFor == "" {
				return err
			}
		}
		select {
		case <-time.After(progressEvery):
		case <-ctx.Done():
			return fmt.Errorf("stopped waiting, and the change stands: %s; see paxosctl cluster show", waitsFor)
		}
	}
}

// staying returns the entry of a region that an operator names.
func staying(r *config.Record, name string) (*config.RecordedRegion, error) {
	if r.Stays(name) {
		return r.Region(name), nil
	}
	var names []string
	for _, region := range r.Definition().Regions {
		names = append(names, region.Name)
	}
	return nil, amongRegions(name, names)
}
