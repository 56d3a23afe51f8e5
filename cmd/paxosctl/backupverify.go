package main

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"quorate/backup"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
)

func backupVerifyCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "verify",
		Short: "Check the backups in the store",
		Long: `Read every object of the archive, and check checksums, signatures, and that the log has no
gap and is of one history. That needs no private key. With --identity it also decodes the log, and compares
objects that overlap.

With --into it then restores the last image but one up to the end of the archive, compares
the rows with the digests that paxosctl verify has left in that log, drops the database, and
notes the success in the store, where status and doctor find it.

The exit code is 6 if an object is damaged, foreign or lost, or if the latest commits cannot be
restored. Gaps and holes that the regions have recorded, and that an image has followed, are
only listed. It is 7 if restored rows differ.

` + storeHelp,
		Example: "  paxosctl backup verify\n  paxosctl backup verify --from s3://backups/shop --ca ca.crt",
		Args:    usage(cobra.NoArgs),
	}
	flags, output := addStoreFlags(cmd, a), addOutputFlag(cmd)
	rehearsal := addRehearsalFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		archive, err := flags.open(cmd)
		if err != nil {
			return err
		}
		report, err := archive.Check(cmd.Context())
		if err != nil {
			return err
		}
		restored, failure := rehearsal.run(cmd, archive)
		return errors.Join(printChecked(cmd.OutOrStdout(), *output, report, restored), failure)
	}
	return cmd
}

// printChecked prints the result of the check of all objects, and returns an error if it is bad.
func printChecked(w io.Writer, f format, r backup.Report, restored *rehearsalView) (err error) {
	v := struct {
		Images     int                `json:"images"`
		LogObjects int                `json:"log_objects"`
		Bytes      int64              `json:"bytes"`
		Decoded    bool               `json:"decoded"`
		OtherKeys  int                `json:"for_other_keys"`
		Unusable   []string           `json:"unusable"`
		Breaks     []string           `json:"breaks"`
		Misdated   []string           `json:"misdated,omitempty"`
		Restorable []admin.PeriodView `json:"restorable"`
		Restored   *rehearsalView     `json:"restored,omitempty"`
	}{r.Images, r.LogObjects, r.Bytes, r.Decoded, r.OtherKeys, textsOf(r.Problems), textsOf(r.Breaks), r.Misdated, periodsOf(r.Ranges), restored}
	if f == formatJSON {
		err = printJSON(w, v)
	} else {
		lines := []string{fmt.Sprintf("%s and %s of the log are intact, %s", diagnosis.Counted(v.Images, "image"), diagnosis.Counted(v.LogObjects, "object"), inUnits(v.Bytes))}
		if !v.Decoded {
			lines[0] += "; without --identity the log was not decoded"
		}
		if v.OtherKeys > 0 {
			lines[0] += fmt.Sprintf("; %d of these are encrypted for other keys, and were not decoded", v.OtherKeys)
		}
		for _, text := range v.Unusable {
			lines = append(lines, "UNUSABLE "+text)
		}
		for _, text := range v.Misdated {
			lines = append(lines, "WRONG CLOCK "+text)
		}
		lines = append(append(lines, v.Breaks...), describePeriods(v.Restorable, restored != nil))
		lines = append(lines, restored.lines()...)
		_, err = fmt.Fprintln(w, strings.Join(lines, "\n"))
	}
	switch {
	case err != nil:
		return err
	case r.Abandoned != nil:
		return coded(exitDamaged, "%w: see paxosctl backup status", r.Abandoned)
	case !r.Current || len(r.Ranges) == 0:
		return coded(exitDamaged, "the latest commits cannot be restored: take an image with paxosctl backup now")
	case len(r.Problems) > 0:
		return coded(exitDamaged, "the store has %s: see above", diagnosis.Counted(len(r.Problems), "unusable object"))
	case len(r.Lost) > 0:
		return coded(exitDamaged, "the store has lost objects of the log (%s): find out what deletes them", r.Lost[0])
	}
	return nil
}
