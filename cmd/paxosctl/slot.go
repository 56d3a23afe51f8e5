package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strconv"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"quorate/sidecar/consumers/replicationslots/slotspb"
	"quorate/sidecar/status/admin"
)

// The values of --tables.
const (
	tablesByName   = "by-name"
	tablesByNumber = "by-number"
)

// slotChangeWithin bounds a change, which waits for a majority and perhaps for an election.
const slotChangeWithin = time.Minute

func slotCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "slot",
		Short: "Show and manage the cluster's replication slots",
		Long: `Show and manage the logical replication slots that belong to the cluster. Their consumers
connect to listen.postgres, and go on when another region leads. See docs/guides/subscribers.md.`,
		Args: usage(cobra.NoArgs),
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	a.addFlags(cmd)
	cmd.AddCommand(slotListCommand(a), slotAllowCommand(a), slotDisallowCommand(a), slotDropCommand(a))
	return cmd
}

type slotsView struct {
	Slots      []slotView  `json:"slots"`
	Roles      []grantView `json:"roles"`
	FromLeader bool        `json:"from_leader"`
}

type grantView struct {
	Role   string `json:"role"`
	Shard  string `json:"shard"`
	Tables string `json:"tables"`
}

type slotView struct {
	Name     string `json:"name"`
	Database string `json:"database"` // empty if the region that answers does not know its name
	grantView
	Temporary    bool   `json:"temporary"`
	Active       bool   `json:"active"`
	ConfirmedLSN string `json:"confirmed_lsn"`
	BehindSlots  uint64 `json:"behind_slots"`
	KeptBytes    uint64 `json:"kept_bytes"`
	State        string `json:"state"`
}

func grantViewOf(g *slotspb.Grant) grantView {
	if g.GetByNumber() {
		return grantView{g.GetRole(), g.GetShard(), tablesByNumber}
	}
	return grantView{g.GetRole(), g.GetShard(), tablesByName}
}

func slotsViewOf(reply *slotspb.ListReply) slotsView {
	view := slotsView{Slots: []slotView{}, Roles: []grantView{}, FromLeader: reply.GetFromLeader()}
	for _, g := range reply.GetGrants() {
		view.Roles = append(view.Roles, grantViewOf(g))
	}
	for _, s := range reply.GetSlots() {
		view.Slots = append(view.Slots, slotView{
			Name: s.GetName(), Database: s.GetDatabase(), grantView: grantViewOf(s.GetGrant()), Temporary: s.GetTemporary(), Active: s.GetProcess() != 0,
			ConfirmedLSN: pglogrepl.LSN(s.GetConfirmedLsn()).String(), BehindSlots: s.GetBehindSlots(), KeptBytes: s.GetKeptBytes(), State: s.GetState(),
		})
	}
	return view
}

// listSlots returns the first answer. Each region asks the leader.
func listSlots(cmd *cobra.Command, a *addressing) (*slotspb.ListReply, error) {
	endpoints, err := a.endpoints(cmd)
	if err != nil {
		return nil, err
	}
	answers := askOver(cmd.Context(), endpoints, first[*slotspb.ListReply], func(ctx context.Context, conn *grpc.ClientConn) (*slotspb.ListReply, error) {
		return slotspb.NewReplicationSlotsClient(conn).List(ctx, &slotspb.ListRequest{})
	})
	for _, answer := range answers {
		if answer.err == nil {
			return answer.value, nil
		}
	}
	return nil, unreachable(answers)
}

func slotListCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List the replication slots, and how far behind their consumers are",
		Long: `List the cluster's replication slots, and the roles that may create them. BEHIND counts
entries of the log. KEEPS counts the whole files of the log, except the newest, that must
stay for the slot: it is lost when they reach log.max_bytes.`,
		Example: "  paxosctl slot list",
		Args:    usage(cobra.NoArgs),
	}
	output := addOutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		reply, err := listSlots(cmd, a)
		if err != nil {
			return err
		}
		if *output == formatJSON {
			return printJSON(cmd.OutOrStdout(), slotsViewOf(reply))
		}
		return printSlots(cmd.OutOrStdout(), slotsViewOf(reply))
	}
	return cmd
}

// printSlots gives a role without a slot a row of its own.
func printSlots(w io.Writer, view slotsView) error {
	if len(view.Roles)+len(view.Slots) == 0 {
		_, err := fmt.Fprintln(w, "no role may create replication slots of the cluster: see paxosctl slot allow --help")
		return err
	}
	rows := [][]string{{"NAME", "ROLE", "SHARD", "TABLES", "ACTIVE", "CONFIRMED", "BEHIND", "KEEPS", "STATE", "DATABASE"}}
	listed := map[string]bool{}
	for _, s := range view.Slots {
		active := "no"
		if s.Active {
			active = "yes"
		} else if !view.FromLeader {
			active = "unknown"
		}
		if listed[s.Role] = true; s.Temporary {
			s.State += ", temporary"
		}
		rows = append(rows, []string{s.Name, s.Role, s.Shard, s.Tables, active, s.ConfirmedLSN, strconv.FormatUint(s.BehindSlots, 10), fmt.Sprintf("%d MiB", s.KeptBytes>>20), s.State, cmp.Or(s.Database, "-")})
	}
	for _, g := range view.Roles {
		if !listed[g.Role] {
			rows = append(rows, []string{"-", g.Role, g.Shard, g.Tables, "-", "-", "-", "-", "no slot", "-"})
		}
	}
	return printTable(w, rows)
}

func slotAllowCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "allow ROLE --tables by-name|by-number",
		Short: "Let a role create replication slots of the cluster",
		Long: `Give the new sessions of a role on listen.postgres the cluster's replication slots instead
of one server's. The role needs SELECT on the published tables, and no REPLICATION.

--tables says how its consumer knows tables. Each region has its own table OIDs.
  by-name    PostgreSQL, Debezium: it goes on whichever region leads.
  by-number  It stores OIDs, and waits until the region leads in which the slot was created.`,
		Example: "  paxosctl slot allow copier --tables by-name\n  paxosctl slot allow eu_copier --tables by-name --shard eu",
		Args:    usage(cobra.ExactArgs(1)),
	}
	tables := cmd.Flags().String("tables", "", "`how` the consumer knows tables: by-name or by-number")
	shard := cmd.Flags().String("shard", admin.MainShard, "`shard` whose tables the role's slots carry")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *tables != tablesByName && *tables != tablesByNumber {
			return coded(exitUsage, "--tables must be by-name (PostgreSQL, Debezium) or by-number (consumers that store table OIDs, and would miss rows after a failover)")
		}
		grant := &slotspb.Grant{Role: args[0], Shard: *shard, ByNumber: *tables == tablesByNumber}
		return changeSlots(cmd, a, "allow role "+args[0], &slotspb.ChangeRequest{Change: &slotspb.ChangeRequest_Allow{Allow: grant}},
			fmt.Sprintf("role %s may create replication slots of shard %s on listen.postgres", args[0], *shard))
	}
	return cmd
}

func slotDisallowCommand(a *addressing) *cobra.Command {
	return &cobra.Command{
		Use:     "disallow ROLE",
		Short:   "Take back paxosctl slot allow",
		Long:    "Keep a role from creating replication slots of the cluster. Drop its slots first.",
		Example: "  paxosctl slot disallow copier",
		Args:    usage(cobra.ExactArgs(1)),
		RunE: func(cmd *cobra.Command, args []string) error {
			return changeSlots(cmd, a, "disallow role "+args[0], &slotspb.ChangeRequest{Change: &slotspb.ChangeRequest_Disallow{Disallow: args[0]}},
				fmt.Sprintf("role %s may not create replication slots of the cluster", args[0]))
		},
	}
}

func slotDropCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "drop NAME",
		Short:   "Drop a replication slot",
		Long:    "Drop a replication slot of the cluster. Its consumer cannot go on, and must copy its\ntables again.",
		Example: "  paxosctl slot drop shop",
		Args:    usage(cobra.ExactArgs(1)),
	}
	force := cmd.Flags().Bool("force", false, "end the session of a consumer that uses the slot")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return changeSlots(cmd, a, "drop replication slot "+args[0], &slotspb.ChangeRequest{Change: &slotspb.ChangeRequest_Drop{Drop: args[0]}, Force: *force},
			fmt.Sprintf("replication slot %s dropped", args[0]))
	}
	return cmd
}

// changeSlots sends a change to the leader or, if only another region is known, to that, which passes it on.
func changeSlots(cmd *cobra.Command, a *addressing, doing string, r *slotspb.ChangeRequest, done string) error {
	conn, err := a.dialCurrentLeader(cmd)
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(cmd.Context(), slotChangeWithin)
	defer cancel()
	if _, err := slotspb.NewReplicationSlotsClient(conn).Change(ctx, r); err != nil {
		return fromRPC(doing, err)
	}
	_, err = fmt.Fprintln(cmd.OutOrStdout(), done)
	return err
}
