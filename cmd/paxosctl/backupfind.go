package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"quorate/backup"
	"quorate/replication/entry"
	"quorate/sidecar/shard/restore"
	"quorate/sidecar/status/admin"
)

var findOps = map[string]entry.Op{"": 0, "insert": entry.Insert, "update": entry.Update, "delete": entry.Delete, "truncate": entry.Truncate, "ddl": entry.DDL}

func backupFindCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "find",
		Short: "Find a transaction in the archived log",
		Long: `List the newest archived transactions that match, with the number of rows that they changed
in each table. quorate undo and quorate restore --before take the slot. It needs --identity.

The last seconds are not archived yet: paxosctl backup now --log-only stores them. Rows are
listed under their partition: --table 'orders*' finds all whose names begin so. The exit code
is 6 if a part of the log could not be searched.

` + storeHelp,
		Example: "  paxosctl backup find --table orders --op delete --min-rows 100 --since 2h\n  paxosctl backup find --op ddl --from s3://backups/shop --ca ca.crt --identity backup.key",
		Args:    usage(cobra.NoArgs),
	}
	flags, output, f := addStoreFlags(cmd, a), addOutputFlag(cmd), cmd.Flags()
	var filter restore.Filter
	f.StringVar(&filter.Table, "table", "", "only changes of this `[SCHEMA.]TABLE`, and schema changes that name it")
	f.StringVar(&filter.Shard, "shard", "", "only the log of this `shard` (default: all)")
	f.StringVar(&filter.Database, "database", "", "only the further database that had this `name`, with its creation and its drop (default: all databases)")
	f.Uint64Var(&filter.RowsMin, "min-rows", 0, "only if it changed at least this `number` of rows of one table")
	f.IntVar(&filter.Limit, "limit", 20, "list at most this `number`; 0: all")
	op := f.String("op", "", "only this `operation`: insert, update, delete (which includes truncate), truncate or ddl")
	since := f.String("since", "", "only from this `time` on: with its zone, or how long ago, such as 2h")
	until := f.String("until", "", "only up to this `time`")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		var known bool
		if filter.Op, known = findOps[strings.ToLower(*op)]; !known {
			return coded(exitUsage, "--op %q: give insert, update, delete, truncate or ddl", *op)
		}
		if filter.Limit < 0 {
			return coded(exitUsage, "--limit must not be negative")
		}
		var early, late error
		filter.Since, early = pastTime(*since)
		filter.Until, late = pastTime(*until)
		if err := errors.Join(early, late); err != nil {
			return coded(exitUsage, "%w; or as a duration such as 2h", err)
		}
		archive, err := flags.open(cmd)
		if err != nil {
			return err
		}
		head, _, err := archive.Head(cmd.Context()) // first, so that the search covers what it claims
		if err != nil {
			return err
		}
		found, unread, err := restore.Find(cmd.Context(), archive, filter)
		if err != nil {
			return err
		}
		v := foundView{Commits: append([]restore.Commit{}, found...), Unread: []string{}}
		if head != nil {
			v.Complete = head.Complete
		}
		for _, why := range unread {
			v.Unread = append(v.Unread, why.Error())
		}
		if *output == formatJSON {
			err = printJSON(cmd.OutOrStdout(), v)
		} else {
			err = v.print(cmd.OutOrStdout(), filter)
		}
		if err == nil && len(unread) > 0 {
			err = coded(exitDamaged, "a part of the log was not searched: %w", errors.Join(unread...))
		}
		return err
	}
	return cmd
}

// pastTime reads a time, or how long ago it was. It is zero if the text is empty.
func pastTime(text string) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	if ago, err := time.ParseDuration(text); err == nil && ago >= 0 {
		return time.Now().Add(-ago), nil
	}
	return restore.ParseTime(text)
}

// foundView is the output of backup find.
type foundView struct {
	Commits  []restore.Commit `json:"commits"`
	Complete time.Time        `json:"complete,omitzero"` // later commits may not be archived yet
	Unread   []string         `json:"unread"`
}

func (v foundView) print(w io.Writer, filter restore.Filter) error {
	const changesRunesMax = 200
	shards := slices.ContainsFunc(v.Commits, func(c restore.Commit) bool { return c.Shard != admin.MainShard })
	databases := slices.ContainsFunc(v.Commits, func(c restore.Commit) bool { return c.DatabaseID != entry.FirstDatabase })
	rows := [][]string{{"SHARD", "SLOT", "COMMITTED", "REGION", "DATABASE", "CHANGES"}}
	for _, c := range v.Commits {
		changes := []rune(strings.Join(strings.Fields(c.Changes()), " "))
		if len(changes) > changesRunesMax {
			changes = append(changes[:changesRunesMax], '…')
		}
		database := "-"
		if c.DatabaseID != entry.FirstDatabase {
			database = printable(cmp.Or(c.Database, c.DatabaseID.String()))
		}
		rows = append(rows, []string{c.Shard, strconv.FormatUint(uint64(c.Slot), 10), backup.FormatTime(c.Time), c.Region, database, printable(string(changes))})
	}
	for i := range rows {
		if !databases {
			rows[i] = slices.Delete(rows[i], 4, 5)
		}
		if !shards {
			rows[i] = rows[i][1:]
		}
	}
	summary := "no transaction matches"
	if filter.Table != "" {
		summary += " (rows are listed under their partition)"
	}
	if len(v.Commits) > 0 {
		if err := printTable(w, rows); err != nil {
			return err
		}
		summary = "no other transaction matches"
		if len(v.Commits) == filter.Limit {
			summary = "older ones may match too: see --limit"
		}
	}
	if !v.Complete.IsZero() {
		summary += "; the archive is complete up to " + backup.FormatTime(v.Complete)
	}
	_, err := fmt.Fprintln(w, summary)
	return err
}
