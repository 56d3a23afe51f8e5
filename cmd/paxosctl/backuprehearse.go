package main

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"quorate/backup"
	"quorate/sidecar/shard/restore"
	"quorate/sidecar/status/diagnosis"
)

// rehearsalFlags make backup verify restore the archive.
type rehearsalFlags struct{ cfg restore.Config }

func addRehearsalFlags(cmd *cobra.Command) *rehearsalFlags {
	r := &rehearsalFlags{restore.Config{Database: "quorate_rehearsal"}}
	cmd.Flags().StringVar(&r.cfg.Server, "into", "", "also restore, on the server of this superuser's connection string (`DSN`); needs --identity")
	cmd.Flags().StringVar(&r.cfg.BinDir, "bin-dir", "", "`directory` of pg_restore (default: that of the server's version)")
	r.cfg.AddIndexMemoryFlag(cmd.Flags())
	return r
}

// rehearsalView is a restore that has succeeded.
type rehearsalView struct {
	Image   string   `json:"image"`
	Digests int      `json:"digests"`
	Notes   []string `json:"notes"`
	Further []string `json:"further_databases,omitempty"` // that were restored with the first

	reached string
}

// run returns nil unless a restore was asked for and has succeeded.
func (r *rehearsalFlags) run(cmd *cobra.Command, archive *backup.Archive) (*rehearsalView, error) {
	if r.cfg.Server == "" {
		return nil, nil
	}
	cfg := r.cfg.Reporting(cmd.ErrOrStderr())
	cfg.Archive = archive
	done, err := restore.Rehearse(cmd.Context(), cfg)
	_, unreachable := errors.AsType[*restore.UnreachableError](err)
	switch {
	case unreachable:
		return nil, coded(exitDamaged, "%w", err)
	case errors.Is(err, restore.ErrDiffers):
		return nil, coded(exitDifferent, "%w", err)
	case err != nil:
		return nil, err
	}
	v := &rehearsalView{Image: done.Plan.Image.ID, Digests: done.Digests, Notes: append([]string{}, done.Notes...), reached: done.Plan.Describe(done.Plan.Cut)}
	for _, d := range done.Plan.Further() {
		v.Further = append(v.Further, d.Name)
	}
	if err := archive.RecordVerification(cmd.Context(), backup.Verification{Image: v.Image, To: done.Plan.Cut, Digests: v.Digests}); err != nil {
		return v, fmt.Errorf("the restore has succeeded, but status will not show it: %w", err)
	}
	return v, nil
}

func (v *rehearsalView) lines() (lines []string) {
	if v == nil {
		return nil
	}
	for _, note := range v.Notes {
		lines = append(lines, "note: "+printable(note))
	}
	compared := "rows are equal to the leader's in " + diagnosis.Counted(v.Digests, "range")
	if v.Digests == 0 {
		compared = "no rows were compared, because paxosctl verify has not run in that time"
	}
	reached := v.reached
	if len(v.Further) > 0 {
		reached += fmt.Sprintf(", in all %d databases", 1+len(v.Further))
	}
	return append(lines, fmt.Sprintf("restored image %s and the log up to %s; %s", v.Image, reached, compared))
}
