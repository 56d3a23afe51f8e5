package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"quorate/sidecar/checks/compare/verifypb"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
)

func verifyCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "verify [SCHEMA.TABLE ...]",
		Short: "Compare the regions' databases while they are in use",
		Long: `Compare every region's databases with the leader's while they are in use: the
definitions of all objects, then the rows, in ranges of up to 10 000. Each range is
compared at one slot of the log. If a range differs, its rows are compared one by one,
and the differences are listed by primary key: missing (the region lacks the row), extra
(only the region has it) or different.

Writers of a table wait while the leader reads one of its ranges, which takes some
hundredths of a second; the other regions read the same range during replay. Each
partition is compared by itself, and the name of a partitioned table stands for all its
partitions.

--repair copies the leader's version of the rows that differ, through the log. It deletes
a row only if the leader has no row with that key. It needs a primary key. To remove
differences in the schema, or in a table without a key, re-seed the region.

All databases are compared, unless --database names one. Tables that you name are those
of the first database, or of the one that --database names.

Any region can be asked: it passes the request on to the leader.

With -o json every table is one line of JSON.`,
		Example: "  paxosctl verify\n  paxosctl verify public.orders --repair\n  paxosctl verify --database shop\n  paxosctl verify -o json | jq 'select(any(.regions[]; .equal | not))'",
	}
	a.addFlags(cmd)
	addReasonFlag(cmd)
	repair := cmd.Flags().Bool("repair", false, "copy the leader's version of rows that differ")
	database := cmd.Flags().String("database", "", "compare only the database with this `name`")
	output := addOutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, tables []string) error {
		v, err := a.view(cmd, leaderKnown)
		if err != nil {
			return err
		}
		if v.Leader == "" {
			return coded(exitNoLeader, "no region leads at the moment, so that there is nothing to compare with: see paxosctl status")
		}
		conn, err := a.dialLeader(cmd, v.Leader)
		if err != nil {
			return err
		}
		defer conn.Close()
		stream, err := verifypb.NewVerificationClient(conn).Verify(cmd.Context(), &verifypb.VerifyRequest{Tables: tables, Repair: *repair, Database: *database})
		if err != nil {
			return fromRPC("compare", err)
		}
		return printVerified(cmd.OutOrStdout(), *output, stream.Recv)
	}
	return cmd
}

// printVerified prints the result of each table as it arrives.
func printVerified(w io.Writer, f format, next func() (*verifypb.TableResult, error)) error {
	unequal, missed := 0, 0
	told := map[string]string{} // why a region is not compared, which is the same for each table
	for {
		r, err := next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return fromRPC("compare", err)
		}
		v := admin.VerifiedView{Database: r.Database, Table: r.Table, Rows: r.Rows}
		line := fmt.Sprintf("%s (%s)", r.Table, diagnosis.Counted(r.Rows, map[bool]string{true: "object", false: "row"}[r.Table == "schema"]))
		if r.Database != "" {
			line = "database " + printable(oneLine.Replace(r.Database)) + ": " + line
		}
		var details []string
		for _, g := range r.Regions {
			region := admin.VerifiedRegionView{Region: g.Region, Compared: g.Compared, Equal: g.Equal, Repaired: g.Repaired, Problem: g.Problem}
			state := "equal"
			switch {
			case !g.Compared:
				state, missed = "not compared", missed+1
			case !g.Equal:
				state, unequal = "DIFFERS", unequal+1
			case g.Repaired > 0:
				state = diagnosis.Counted(g.Repaired, "row") + " repaired"
			}
			line += "  " + g.Region + ": " + state
			if g.Problem != "" && (g.Compared || told[g.Region] != g.Problem) {
				told[g.Region] = g.Problem
				details = append(details, fmt.Sprintf("  %s: %s", g.Region, plain(g.Problem)))
			}
			for _, d := range g.Differences {
				region.Differences = append(region.Differences, admin.DifferenceView{Key: d.Key, What: d.What})
				details = append(details, fmt.Sprintf("  %s: %s: %s", g.Region, strings.Join(d.Key, ", "), d.What))
			}
			v.Regions = append(v.Regions, region)
		}
		if f == formatJSON {
			if err := json.NewEncoder(w).Encode(v); err != nil {
				return err
			}
			continue
		}
		if _, err := fmt.Fprintln(w, strings.Join(append([]string{line}, details...), "\n")); err != nil {
			return err
		}
	}
	switch {
	case unequal > 0:
		return coded(exitDifferent, "regions differ: see above")
	case missed > 0:
		return coded(exitError, "not every region was compared: see above")
	}
	return nil
}
