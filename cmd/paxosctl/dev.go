package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"quorate/deploy/jaeger"
	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres"
)

func devCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "dev",
		Short: "Run a whole cluster on this machine",
		Long: `Run regions r1, r2, … on this machine, each with a real PostgreSQL server and a
sidecar. Relays between the regions add the delays of real places, and can partition
the network.

All files are in the directory given by --dir, by default ./.sandbox. If you are root,
the servers run as user postgres; if that user cannot enter the directory, their data
is under /var/tmp/quorate-….`,
		Args: usage(cobra.NoArgs),
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(
		devUpCommand(),
		devDownCommand(),
		devStatusCommand(),
		devDSNCommand(),
		devPsqlCommand(),
		devPartCommand("kill", "Kill a region's processes with SIGKILL",
			"Kill a region's PostgreSQL, with all its backends, and its sidecar with SIGKILL.\nReturns when they are gone.", true,
			func(ctx context.Context, c *sandbox.Client, region string, part sandbox.Part) error {
				return c.Kill(ctx, region, part)
			}),
		devRegionCommand("start", "Start the processes of a region that are not running",
			"Start the processes of a region that are not running. Returns when they answer;\nthe region may still be catching up. After a crash PostgreSQL may need some minutes\nto recover: the command waits for that, and says so.",
			func(ctx context.Context, c *sandbox.Client, region string) error {
				failed := c.StartRegionTelling(ctx, region, func(line string) { fmt.Fprintln(os.Stderr, line) })
				st, err := c.Status(ctx)
				if failed != nil {
					return withLogs(failed, st, region)
				}
				for _, r := range st.Regions {
					if r.Region == region && strings.Contains(r.State, "paused") {
						fmt.Fprintf(os.Stderr, "%s: %s, until `%s dev resume %[1]s --dir %[4]s`\n", region, r.State, called, inShell(st.Dir))
					}
					if r.Region == region {
						tellCutOff(r, st.Dir)
					}
				}
				return err
			}),
		devPartCommand("pause", "Suspend a region's sidecar, or its server, with SIGSTOP",
			"Suspend a region's sidecar with SIGSTOP, or with --postgres the server and all its\nbackends. Returns when they have stopped.", false,
			func(ctx context.Context, c *sandbox.Client, region string, part sandbox.Part) error {
				return c.Pause(ctx, region, part)
			}),
		devPartCommand("resume", "Continue what pause has suspended",
			"Continue a region's sidecar and its server after pause, or with --postgres only the\nserver.", false,
			func(ctx context.Context, c *sandbox.Client, region string, part sandbox.Part) error {
				return c.Resume(ctx, region, part)
			}),
		devPartitionCommand(),
		devHealCommand(),
		devRegionCommand("wipe", "Kill a region and destroy its data",
			"Kill a region and destroy the data of its server and of its sidecar. `start`\nbrings it back as a new replica.",
			func(ctx context.Context, c *sandbox.Client, region string) error { return c.Wipe(ctx, region) }),
	)
	return cmd
}

// withLogs says where the logs of a region are that did not start.
func withLogs(err error, st sandbox.Status, region string) error {
	for _, r := range st.Regions {
		if r.Region == region {
			return fmt.Errorf("%s\nAll of it is in %s and quorate.log there", strings.TrimRight(err.Error(), "\n"), filepath.Join(r.LogDir, "postgres.log"))
		}
	}
	return err
}

// sandboxDir returns --dir as an absolute path.
func sandboxDir(cmd *cobra.Command) (string, error) {
	return filepath.Abs(cmd.Flag("dir").Value.String())
}

func connect(cmd *cobra.Command) (*sandbox.Client, error) {
	dir, err := sandboxDir(cmd)
	if err != nil {
		return nil, err
	}
	return sandbox.Connect(dir)
}

func devUpCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "up",
		Short: "Create and start the sandbox, or start it again",
		Long: `Start the sandbox and wait until a leader takes writes and every region has caught
up. It runs until Ctrl-C; with --detach the command returns, and the sandbox runs
until ` + "`paxosctl dev down`" + `.

Data, ports and settings of an earlier run are kept; flags change the settings. If
the sandbox is running already, only shards that are missing are made.

--wan global gives connections between regions the round trips of real places, from
r1 in Frankfurt:
` + wanHelp() + `

--wan also takes a list with one of these places, or Chicago, for each region.`,
		Example: `  paxosctl dev up --wan global --detach
  paxosctl dev up --wan global --phase1 4 --phase2 2 --durability-regions 1
  paxosctl dev up --wan frankfurt,new-york,london,chicago --phase1 3 --phase2 2 --durability-regions 1
  paxosctl dev up --witness r5
  paxosctl dev up --regions 4 --gateway r4
  paxosctl dev up --shard eu:r1 --shard us:r5
  psql "$(paxosctl dev dsn)"
  paxosctl dev kill r1
  paxosctl dev down`,
		Args: usage(cobra.NoArgs),
	}
	f := cmd.Flags()
	regions := f.Int("regions", 5, "number of regions; fixed at creation")
	wan := f.String("wan", sandbox.WANNone, "`delays` between regions: none, global, or the regions' places, separated by commas")
	otlp := f.String("otlp", "", "OTLP/gRPC endpoint for traces, http://host:port")
	withJaeger := f.Bool("jaeger", false, "run Jaeger, and send traces there: Jaeger 2 on the PATH, or else one that is built")
	feed := f.Bool("feed", false, "publish the change feed to NATS JetStream")
	backups := f.Bool("backup", false, "keep backups in the directory backup of --dir, encrypted for its backup.key")
	withTLS := f.Bool("tls", true, "require certificates on the sidecars' ports; they are created in the directory tls of --dir")
	ordinaryRole := f.Bool("ordinary-role", false, "have the sidecars log in as a role that is no superuser")
	witnesses := f.StringSlice("witness", nil, "`regions` that vote without a database, separated by commas; fixed at creation")
	learners := f.StringSlice("learner", nil, "`regions` with a database and no vote; fixed at creation")
	gateways := f.StringSlice("gateway", nil, "`regions` with neither a database nor a vote, which only serve applications; fixed at creation")
	phase1 := f.Int("phase1", 0, "number of voters that elect a leader; 0: a majority; fixed at creation")
	phase2 := f.Int("phase2", 0, "number of voters that must have a commit on disk; 0: a majority; fixed at creation")
	durability := f.Int("durability-regions", 0, "`number` of regions that may be lost for good, if kinds and quorums allow less than a minority of the voters")
	quorate := f.String("quorate", "", "`path` of the quorate binary; default $QUORATE_BIN, else the one beside paxosctl")
	shardFlags := f.StringArray("shard", nil, "`NAME:REGION` of a shard for the schema NAME, led by REGION; made if missing; may be repeated")
	detach := f.Bool("detach", false, "return when the sandbox is ready, and leave it running")
	supervise := f.Bool("supervise", false, "be the supervisor of a detached sandbox")
	_ = f.MarkHidden("supervise") // exists
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		dir, err := sandboxDir(cmd)
		if err != nil {
			return err
		}
		if *otlp != "" && *withJaeger {
			return coded(exitUsage, "--otlp and --jaeger exclude each other: --jaeger sends traces to the Jaeger that it runs")
		}
		o := sandbox.Options{Dir: dir, QuorateBin: *quorate}
		o.Regions = ifGiven(cmd, "regions", regions)
		o.WAN = ifGiven(cmd, "wan", wan)
		o.OTLP = ifGiven(cmd, "otlp", otlp)
		o.Jaeger = ifGiven(cmd, "jaeger", withJaeger)
		o.Feed = ifGiven(cmd, "feed", feed)
		o.Backup = ifGiven(cmd, "backup", backups)
		o.TLS = ifGiven(cmd, "tls", withTLS)
		o.OrdinaryRole = ifGiven(cmd, "ordinary-role", ordinaryRole)
		o.Witnesses, o.Learners, o.Gateways = *witnesses, *learners, *gateways
		o.Phase1 = ifGiven(cmd, "phase1", phase1)
		o.Phase2 = ifGiven(cmd, "phase2", phase2)
		o.DurabilityRegions = ifGiven(cmd, "durability-regions", durability)
		shards, err := ownShards(*shardFlags, o)
		if err != nil {
			return err
		}
		if *supervise {
			return superviseSandbox(cmd.Context(), o, os.Stdout, func(*sandbox.Supervisor) error { return nil })
		}
		if c, err := sandbox.Connect(dir); err == nil {
			if err := o.CheckRunning(); err != nil {
				return err
			}
			fmt.Fprintf(cmd.ErrOrStderr(), "the sandbox in %s is running already\n", dir)
			if err := makeShards(cmd, dir, shards); err != nil {
				return err
			}
			return showStatus(cmd, c)
		}
		if *detach {
			return upDetached(cmd, dir, shards)
		}
		return superviseSandbox(cmd.Context(), o, cmd.ErrOrStderr(), func(s *sandbox.Supervisor) error {
			err := s.AwaitReady(cmd.Context())
			if errors.Is(err, sandbox.ErrLate) {
				fmt.Fprintln(cmd.ErrOrStderr(), err)
			} else if err != nil {
				return err
			}
			if err := makeShards(cmd, dir, shards); err != nil {
				return err
			}
			if err := printSandbox(cmd.OutOrStdout(), s.Status(cmd.Context())); err != nil {
				return err
			}
			fmt.Fprintln(cmd.ErrOrStderr(), "ready; press Ctrl-C to stop")
			return nil
		})
	}
	return cmd
}

// ifGiven returns the flag's value if the flag was given, else nil.
func ifGiven[T any](cmd *cobra.Command, flag string, value *T) *T {
	if cmd.Flags().Changed(flag) {
		return value
	}
	return nil
}

func wanHelp() string {
	var b strings.Builder
	for i := 1; i < sandbox.RegionsMax; i++ {
		fmt.Fprintf(&b, "  r%d %-10s %v\n", i+1, sandbox.Place(sandbox.WANGlobal, i), sandbox.RoundTrip(sandbox.WANGlobal, 0, i))
	}
	return strings.TrimRight(b.String(), "\n")
}

// superviseSandbox runs the sandbox in this process until ctx ends or another command
// stops it. started is called when every process answers.
func superviseSandbox(ctx context.Context, o sandbox.Options, progress io.Writer, started func(*sandbox.Supervisor) error) error {
	o.Progress = func(line string) { fmt.Fprintln(progress, line) }
	s, err := sandbox.New(ctx, o)
	if err != nil {
		return err
	}
	err = s.Start(ctx)
	if err == nil {
		err = started(s)
	}
	if err == nil {
		select {
		case <-ctx.Done():
		case <-s.Done():
		}
	}
	downErr := s.Down()
	if ctx.Err() != nil && errors.Is(err, context.Canceled) {
		err = nil // the user stopped it
	}
	return errors.Join(err, downErr)
}

// upDetached starts the supervisor as a separate process with the same command line,
// and returns when the sandbox is ready.
func upDetached(cmd *cobra.Command, dir string, shards []ownShard) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	logFile := filepath.Join(dir, "supervisor.log")
	log, err := os.Create(logFile)
	if err != nil {
		return err
	}
	defer log.Close()
	// This process's arguments unchanged, because the supervisor takes the same flags.
	supervisor := exec.Command(self, append(slices.Clone(os.Args[1:]), "--supervise")...)
	supervisor.Stdout, supervisor.Stderr = log, log
	supervisor.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := keepDescriptors(); err != nil {
		return err
	}
	if err := supervisor.Start(); err != nil {
		return fmt.Errorf("start the supervisor: %w", err)
	}
	ended := make(chan struct{})
	go func() { // for as long as this process lives
		_ = supervisor.Wait() // its log says why it ended
		close(ended)
	}()

	err = sandbox.AwaitDetached(cmd.Context(), dir, ended, logFile, func(line string) { fmt.Fprintln(cmd.ErrOrStderr(), line) })
	if errors.Is(err, sandbox.ErrLate) {
		return err
	}
	if err != nil {
		// Leave nothing half-started behind.
		_ = supervisor.Process.Signal(syscall.SIGTERM)
		<-ended
		return err
	}
	if err := makeShards(cmd, dir, shards); err != nil {
		return fmt.Errorf("the sandbox is running: %w", err)
	}
	c, err := sandbox.Connect(dir)
	if err != nil {
		return err
	}
	return showStatus(cmd, c)
}

// keepDescriptors keeps the files that this process was started with from processes that
// outlive it: the lock of flock(1), for example, would be held for as long as the sandbox runs.
func keepDescriptors() error {
	open, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return fmt.Errorf("list the open files: %w", err)
	}
	for _, f := range open {
		if fd, err := strconv.Atoi(f.Name()); err == nil && fd > 2 {
			syscall.CloseOnExec(fd)
		}
	}
	return nil
}

func devDownCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "down",
		Short: "Stop the sandbox; its data stays",
		Long: `Stop every process of the sandbox. Its data stays, and ` + "`up`" + ` starts it again.
With --remove the data goes too, and nothing is left of the sandbox. Jaeger, if it was
built for --jaeger, stays in the user's cache for others.`,
		Example: "  paxosctl dev down\n  paxosctl dev down --remove",
		Args:    usage(cobra.NoArgs),
	}
	remove := cmd.Flags().Bool("remove", false, "delete the sandbox's data as well")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		dir, err := sandboxDir(cmd)
		if err != nil {
			return err
		}
		c, err := sandbox.Connect(dir)
		switch {
		case errors.Is(err, sandbox.ErrNotRunning):
			if err := sandbox.CleanUp(cmd.Context(), dir); err != nil {
				return err
			}
			fmt.Fprintf(cmd.ErrOrStderr(), "the sandbox in %s is not running\n", dir)
		case err != nil:
			return err
		default:
			if err := c.Down(cmd.Context()); err != nil {
				return err
			}
		}
		if *remove {
			if err := sandbox.Remove(cmd.Context(), dir); err != nil {
				return err
			}
			fmt.Fprintf(cmd.ErrOrStderr(), "removed %s\n", dir)
		}
		return nil
	}
	return cmd
}

func devStatusCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "status",
		Short:   "Show every region's processes and addresses",
		Example: "  paxosctl dev status\n  paxosctl dev status -o json",
		Args:    usage(cobra.NoArgs),
	}
	output := addOutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		c, err := connect(cmd)
		if err != nil {
			return err
		}
		if *output == formatTable {
			return showStatus(cmd, c)
		}
		st, err := c.Status(cmd.Context())
		if err != nil {
			return err
		}
		return printJSON(cmd.OutOrStdout(), st)
	}
	return cmd
}

func showStatus(cmd *cobra.Command, c *sandbox.Client) error {
	st, err := c.Status(cmd.Context())
	if err != nil {
		return err
	}
	return printSandbox(cmd.OutOrStdout(), st)
}

func printSandbox(w io.Writer, st sandbox.Status) error {
	leader := "no leader"
	if st.Leader != "" {
		leader = "leader " + st.Leader
	}
	if _, err := fmt.Fprintf(w, "sandbox %s: %s, delays %s, supervisor %d\n", st.Dir, leader, st.WAN, st.SupervisorPID); err != nil {
		return err
	}
	fmt.Fprintf(w, "connect to the leader, whichever region that is: %s\n", st.GatewayDSN)
	if st.JaegerUI {
		fmt.Fprintf(w, "Jaeger %s\n", st.JaegerURL)
	} else if st.JaegerURL != "" {
		fmt.Fprintf(w, "Jaeger has no web UI, only its API at %s/api/services. For the UI, %s\n", st.JaegerURL, jaeger.HowToGetUI)
	}
	fmt.Fprintln(w)
	rows := [][]string{{"REGION", "PLACE", "STATE", "WRITES", "APPLIED", "SIDECAR", "POSTGRES", "DSN"}}
	addresses := [][]string{{"REGION", "LISTENS AT", "NATS", "LOGS"}}
	for _, r := range st.Regions {
		state, writes := r.State, "no"
		if r.Partitioned {
			state += ", cut off"
		}
		if r.Writable {
			writes = "yes"
		}
		rows = append(rows, []string{r.Region, dash(r.Place), state, writes, strconv.FormatUint(r.Applied, 10), pid(r.SidecarPID), pid(r.PostgresPID), dash(r.DSN)})
		var listens []string
		for purpose, address := range r.Addresses {
			listens = append(listens, purpose+" "+strings.TrimPrefix(address, "127.0.0.1"))
		}
		slices.Sort(listens)
		addresses = append(addresses, []string{r.Region, strings.Join(listens, ", "), dash(r.NATSURL), r.LogDir})
	}
	if err := printTable(w, rows); err != nil {
		return err
	}
	fmt.Fprintln(w)
	if err := printTable(w, addresses); err != nil {
		return err
	}
	_, err := fmt.Fprintln(w, "\nApplications connect to gateway or, for reads in that region, to gateway_read: listen.postgres and listen.postgres_read\nin region.yaml. At postgres is the region's own server.")
	return err
}

func dash(s string) string {
	if s == "" {
		return "-"
	}
	return s
}

func pid(n int) string {
	if n == 0 {
		return "-"
	}
	return strconv.Itoa(n)
}

func devDSNCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "dsn [REGION]",
		Short: "Print the URL of the first database",
		Long: `Print the URL with which a superuser connects to the first database: through
the gateways, which take the session to the leader, or with a region to that region's
own server.`,
		Example: `  psql "$(paxosctl dev dsn)"
  psql "$(paxosctl dev dsn r2)"`,
		Args: usage(cobra.MaximumNArgs(1)),
		RunE: func(cmd *cobra.Command, args []string) error {
			dsn, err := dsnOf(cmd, args...)
			if err != nil {
				return err
			}
			_, err = fmt.Fprintln(cmd.OutOrStdout(), dsn)
			return err
		},
	}
}

// dsnOf returns the URL of a region's server or, without one, of the gateways.
func dsnOf(cmd *cobra.Command, region ...string) (string, error) {
	dir, err := sandboxDir(cmd)
	if err != nil {
		return "", err
	}
	d, err := sandbox.Load(dir)
	if err != nil {
		return "", err
	}
	if len(region) == 0 {
		return d.GatewayDSN(), nil
	}
	r, err := d.Region(region[0])
	if err != nil {
		return "", coded(exitUsage, "%w", err)
	}
	if !r.HasDatabase() {
		return "", coded(exitUsage, "region %s is a %s: it has no database", r.Name, r.Kind)
	}
	return r.DSN(), nil
}

func devPsqlCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "psql REGION [ARGUMENT...]",
		Short: "Run psql in a region",
		Long:  "Run psql on a region's own server. All arguments after the region go to psql, except\n--dir.",
		Example: `  paxosctl dev psql r2
  paxosctl dev psql r2 -c 'SELECT * FROM quorate.status'`,
		Args: usage(cobra.MinimumNArgs(1)),
		RunE: func(cmd *cobra.Command, args []string) error {
			rest, err := takeDir(cmd, args[1:])
			if err != nil {
				return err
			}
			dsn, err := dsnOf(cmd, args[0])
			if err != nil {
				return err
			}
			if _, err := connect(cmd); err != nil {
				return err
			}
			psql, err := exec.LookPath("psql")
			if bin, binErr := postgres.BinDir(); binErr == nil {
				psql, err = exec.LookPath(filepath.Join(bin, "psql"))
			}
			if err != nil {
				return fmt.Errorf("find psql: %w", err)
			}
			if err := aimLibpq(dsn); err != nil {
				return err
			}
			return syscall.Exec(psql, append([]string{"psql"}, rest...), os.Environ())
		},
	}
	cmd.DisableFlagsInUseLine = true // they are psql's
	cmd.Flags().SetInterspersed(false)
	return cmd
}

// aimLibpq makes a server's URL the default of libpq. As an argument of psql it would be replaced whole by a later -d,
// which would then reach the machine's own server.
func aimLibpq(dsn string) error {
	server, err := url.Parse(dsn)
	if err != nil {
		return err
	}
	return errors.Join(os.Unsetenv("PGSERVICE"), os.Unsetenv("PGHOSTADDR"), os.Setenv("PGHOST", server.Hostname()), os.Setenv("PGPORT", server.Port()),
		os.Setenv("PGUSER", server.User.Username()), os.Setenv("PGDATABASE", strings.TrimPrefix(server.Path, "/")))
}

// takeDir removes --dir from the arguments of another program.
func takeDir(cmd *cobra.Command, args []string) ([]string, error) {
	var rest []string
	for i := 0; i < len(args); i++ {
		value, found := strings.CutPrefix(args[i], "--dir=")
		if args[i] == "--dir" {
			if i++; i == len(args) {
				return nil, coded(exitUsage, "--dir needs a directory")
			}
			value, found = args[i], true
		}
		if !found {
			rest = append(rest, args[i])
			continue
		}
		if err := cmd.Flag("dir").Value.Set(value); err != nil {
			return nil, err
		}
	}
	return rest, nil
}

// devRegionCommand returns a command that acts on each region named, on all at once.
func devRegionCommand(name, short, long string, do func(context.Context, *sandbox.Client, string) error) *cobra.Command {
	return &cobra.Command{
		Use:     name + " REGION...",
		Short:   short,
		Long:    long,
		Example: "  paxosctl dev " + name + " r2",
		Args:    usage(cobra.MinimumNArgs(1)),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := connect(cmd)
			if err != nil {
				return err
			}
			var all errgroup.Group
			for _, region := range args {
				all.Go(func() error { return do(cmd.Context(), c, region) })
			}
			return all.Wait()
		},
	}
}

// devPartCommand returns a command that can act on one of a region's processes only.
func devPartCommand(name, short, long string, sidecarFlag bool, do func(context.Context, *sandbox.Client, string, sandbox.Part) error) *cobra.Command {
	sidecar, server := false, false
	cmd := devRegionCommand(name, short, long, func(ctx context.Context, c *sandbox.Client, region string) error {
		part := sandbox.Both
		switch {
		case sidecar && server:
			return coded(exitUsage, "--sidecar and --postgres exclude each other: leave out both to mean both")
		case sidecar:
			part = sandbox.Sidecar
		case server:
			part = sandbox.Postgres
		}
		return do(ctx, c, region, part)
	})
	cmd.Example += "\n  paxosctl dev " + name + " r2 r3 --postgres"
	cmd.Flags().BoolVar(&server, "postgres", false, "PostgreSQL only")
	if sidecarFlag {
		cmd.Flags().BoolVar(&sidecar, "sidecar", false, "the sidecar only")
	}
	return cmd
}

func devPartitionCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "partition REGION...",
		Short: "Cut regions off from all others",
		Long: `Cut regions off from all others, in both directions. Regions named together still
reach each other; later calls add to the partition. When the command returns, nothing
arrives any more. Connections stay open and silent, as in a real partition.`,
		Example: "  paxosctl dev partition r1\n  paxosctl dev partition r4 r5",
		Args:    usage(cobra.MinimumNArgs(1)),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := connect(cmd)
			if err != nil {
				return err
			}
			return c.Partition(cmd.Context(), args...)
		},
	}
}

// tellCutOff says how to reconnect a region, if it is cut off.
func tellCutOff(r sandbox.RegionStatus, dir string) {
	if r.Partitioned {
		fmt.Fprintf(os.Stderr, "%s: cut off, until `%s dev heal %[1]s --dir %[3]s`\n", r.Region, called, inShell(dir))
	}
}

func devHealCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "heal [REGION...]",
		Short:   "End the partition of the regions named, or all partitions",
		Example: "  paxosctl dev heal\n  paxosctl dev heal r1",
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := connect(cmd)
			if err != nil {
				return err
			}
			if err := c.Heal(cmd.Context(), args...); err != nil {
				return err
			}
			st, err := c.Status(cmd.Context())
			for _, r := range st.Regions {
				tellCutOff(r, st.Dir)
			}
			return err
		},
	}
}
