package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v3"

	"quorate/replication/preflight"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/neighbours"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/credentials"
	"quorate/sidecar/postgres/admission"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/status/machine"
	"quorate/sidecar/status/site"
)

// initial is what the first configuration of a region is made of, for init and join.
type initial struct {
	cluster, region, dataDir, dsn string
	peers                         []string          // NAME=HOST:PORT, in the order of the file
	address                       string            // of this region among them
	routes                        map[string]string // of the embedded feed, by region
	kind                          string            // of this region; empty: a voter
	listen                        map[string]string // what is laid over the section listen
	tls                           credentials.Files // zero: no TLS
	insecure                      bool              // no TLS was asked for
	caDir                         string            // of the CA with which init makes certificates
	hosts                         []string          // further names for the certificate that init makes
	inherited                     []byte            // further settings, as YAML
	founds                        bool              // the file creates a cluster
	transactionID                 uint64            // that the server must reach before the region can lead; 0: not known

	server preflight.ServerInfo // as ask has found it
	rules  admission.Rules      // the same

	at    site.Site
	out   string // empty: stdout
	start bool
}

// usualFile is where the systemd unit looks for the configuration, unless the sidecar is a named instance.
const usualFile = "/etc/quorate/region.yaml"

func (in *initial) addFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&in.dataDir, "data-dir", "/var/lib/quorate", "`directory` for the sidecar's state")
	f.StringVar(&in.dsn, "dsn", localServer, "`URL` of the server, and of the first database if it has several; as a superuser")
	f.StringToStringVar(&in.listen, "listen", nil, "an address of the section listen, as `KEY=HOST:PORT`, such as postgres=0.0.0.0:7464")
	f.BoolVar(&in.start, "start", false, "also prepare and restart PostgreSQL, and start the systemd unit; needs root")
	addInstanceFlag(cmd)
}

// runAtSite returns a command's function that gives the flags the defaults of the chosen site before it calls run.
func (in *initial) runAtSite(run func(*cobra.Command) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, _ []string) (err error) {
		flags, out := cmd.Flags(), in.out
		if !flags.Changed("out") {
			out = ""
		}
		if in.at, err = chooseSite(cmd, out); err != nil {
			return err
		}
		if !flags.Changed("out") && in.out != "" {
			in.out = in.at.ConfigFile()
		}
		if !flags.Changed("data-dir") {
			in.dataDir = in.at.DataDir()
		}
		if !flags.Changed("cluster") { // the sidecars and certificates of clusters with different names refuse each other
			in.cluster = cmp.Or(in.at.Instance, in.cluster)
		}
		cmd.SetErr(siteWriter{cmd.ErrOrStderr(), in.at})
		return atSite(in.at, run(cmd))
	}
}

// validate refuses, before anything is changed, a configuration that cannot be used, or that takes what another sidecar of this machine has.
func (in *initial) validate(ctx context.Context) error {
	text, err := in.file()
	if err != nil {
		return &usageError{err}
	}
	cfg, err := config.Parse("region.yaml", text)
	if err != nil {
		return &usageError{err}
	}
	others, err := neighbours.Of(in.at)
	if err != nil {
		return &usageError{err}
	}
	compare := func() error { return neighbours.Conflicts(ctx, cfg, others) }
	if in.start {
		err = asServiceUser(compare)
	} else {
		err = compare()
	}
	if err == nil && in.at.Instance != "" {
		err = neighbours.RequireUnused(cfg.Listen)
	}
	if err != nil {
		return &usageError{err}
	}
	return nil
}

// checkOut makes out absolute, and refuses a file that is there.
func (in *initial) checkOut() (err error) {
	if in.start {
		if in.out = cmp.Or(in.out, in.at.ConfigFile()); in.out != in.at.ConfigFile() {
			return errors.New("--start goes without --out: the systemd unit reads " + in.at.ConfigFile())
		}
		if os.Geteuid() != 0 {
			return errors.New("--start needs root: use sudo")
		}
	}
	if in.out == "" {
		return nil
	}
	if in.out, err = filepath.Abs(in.out); err != nil {
		return err
	}
	if _, err := os.Lstat(in.out); err == nil && (in.start || !in.founds) {
		return fmt.Errorf("%s exists, and is not overwritten: this machine is set up already; otherwise move the file away, or give a further cluster an --instance name of its own", in.out)
	}
	return nil
}

// makeDirectory makes that of the configuration if it is missing.
func (in *initial) makeDirectory() error { return makeOpenDirectory(filepath.Dir(in.out)) }

// makeOpenDirectory makes a directory and those above it where they are missing, so that the sidecar's user can enter them.
func makeOpenDirectory(dir string) error {
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := makeOpenDirectory(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return os.Chmod(dir, 0o755) // whatever the umask
}

// certificateFiles are beside the configuration.
func (in *initial) certificateFiles() credentials.Files {
	dir := filepath.Dir(in.out)
	return credentials.Files{CA: filepath.Join(dir, "ca.crt"), Cert: filepath.Join(dir, in.region+".crt"), Key: filepath.Join(dir, in.region+".key")}
}

// examine finds the database to replicate, and returns what the server lacks. With start it
// mends what it can. database is the name that the other regions use, if there are any.
func (in *initial) examine(ctx context.Context, log io.Writer, database string) (lacking []preflight.Problem, err error) {
	if in.start {
		lacking, err = in.prepareServer(ctx, log, database)
	} else {
		lacking, err = in.ask(ctx, log, database)
	}
	if err != nil {
		return nil, err
	}
	if in.founds && len(in.server.Further) > 0 {
		fmt.Fprintln(log, "--", replicated(in.server))
	}
	if in.founds {
		in.tellAdmission(log)
	}
	return lacking, in.reachCounter(ctx, log)
}

// ask finds the database to replicate, and what the server lacks.
func (in *initial) ask(ctx context.Context, log io.Writer, database string) ([]preflight.Problem, error) {
	conn, err := openForInit(ctx, in.dsn)
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close(context.WithoutCancel(ctx)) }() // only asked
	if conn.Config().Database == maintenance {
		name, err := chooseDatabase(ctx, conn, database)
		if err != nil {
			return nil, err
		}
		if name == "" {
			name = cmp.Or(database, "app")
			create := "CREATE DATABASE " + quotedIfNeeded(name) + " ENCODING 'UTF8' TEMPLATE template0"
			if !in.start {
				return nil, fmt.Errorf("%w: it has no database %sto replicate; make one and run this again:\n  %s;", errUnfit, strings.TrimLeft(database+" ", " "), create)
			}
			fmt.Fprintln(log, create+";")
			if _, err := conn.Exec(ctx, create); err != nil {
				return nil, err
			}
		}
		in.dsn = pgserver.WithDatabase(in.dsn, name)
		return in.ask(ctx, log, database)
	}
	if err := machine.Refusal(machine.Machine{Region: in.region, Database: conn.Config().Database}, machine.Cluster{Database: database}); err != nil {
		return nil, fmt.Errorf("%w: %w", errUnfit, err)
	}
	if !in.founds {
		if empty, err := new(pgserver.Server).Empty(ctx, conn); err != nil || !empty {
			return nil, cmp.Or(err, fmt.Errorf("%w: database %s is not empty, and a new region gets all its data from the others: drop it, or use another server", errUnfit, conn.Config().Database))
		}
	}
	info, lacking, err := preflight.Check(ctx, conn, preflight.CheckOptions{Scratch: config.Postgres{}.Scratch(), Adopts: in.founds})
	if err != nil || slices.ContainsFunc(lacking, func(p preflight.Problem) bool { return p.Name == "version" || p.Name == "privileges" }) {
		return lacking, err
	}
	in.server = info
	if err := in.readRules(ctx, conn); err != nil {
		return nil, fmt.Errorf("read pg_hba.conf: %w", err)
	}
	advice, err := preflight.Advice(ctx, conn, len(info.Further)+1)
	return withAdvice(lacking, advice), err
}

// withAdvice adds advice to what a server lacks. Where both are about one setting, the advised value counts.
func withAdvice(lacking, advice []preflight.Problem) []preflight.Problem {
	for _, a := range advice {
		setting, _, _ := strings.Cut(a.Mend, " = ")
		known := false
		for i := range lacking {
			if strings.HasPrefix(lacking[i].Mend, setting+" = ") {
				lacking[i].Mend, known = a.Mend, true
			}
		}
		if !known {
			lacking = append(lacking, a)
		}
	}
	return lacking
}

// chooseDatabase returns the database that the other regions have or, if they have not said, the server's only one.
// It is empty if the server lacks that.
func chooseDatabase(ctx context.Context, conn *pgx.Conn, theirs string) (name string, err error) {
	if theirs == "" {
		return onlyDatabase(ctx, conn)
	}
	err = conn.QueryRow(ctx, "SELECT coalesce(min(datname::text), '') FROM pg_database WHERE datname = $1", theirs).Scan(&name)
	return name, err
}

func quotedIfNeeded(name string) string {
	if name == "app" {
		return name
	}
	return pgx.Identifier{name}.Sanitize()
}

// finish writes the configuration and, with start, starts the sidecar.
func (in *initial) finish(cmd *cobra.Command) error {
	text, err := in.file()
	if err != nil {
		return &usageError{err}
	}
	if in.out == "" {
		in.tellPermission(cmd.ErrOrStderr())
		_, err = cmd.OutOrStdout().Write(text)
		return err
	}
	if in.start || in.at.Instance != "" {
		if err := in.makeDirectory(); err != nil {
			return err
		}
	}
	if err := writeNew(in.out, text); err != nil {
		return err
	}
	if in.creates() && (makeOpenDirectory(filepath.Dir(in.dataDir)) != nil || cluster.PermitCreation(in.dataDir) != nil) { // without root
		in.tellPermission(cmd.ErrOrStderr())
	}
	if !in.start {
		return nil
	}
	return in.startSidecar(cmd.Context(), cmd.ErrOrStderr())
}

// creates reports whether this is the region that creates the cluster.
func (in *initial) creates() bool {
	return in.founds && strings.HasPrefix(in.peers[0], in.region+"=")
}

func (in *initial) tellPermission(log io.Writer) {
	if in.creates() {
		fmt.Fprintf(log, "-- to let this region create the cluster, run: %s\n", cluster.PermitCommand(in.dataDir))
	}
}

func (in *initial) hasDatabase() bool { return config.Region{Kind: in.kind}.HasDatabase() }

// file is the configuration with its comments, which config accepts.
func (in *initial) file() ([]byte, error) {
	quoted := func(s string) string {
		b, err := yaml.Marshal(s)
		if err != nil { // of a string there is none
			panic(err)
		}
		return strings.TrimSpace(string(b))
	}
	var b strings.Builder
	fmt.Fprintf(&b, `# The configuration of region %s. Every setting: docs/reference/configuration.md, which packages put into /usr/share/doc/quorate.

# The same in every region.
cluster: %s

# The one of the regions below that this machine is.
region: %s

# The sidecar's state. Never copy it, never restore it from a backup.
data_dir: %s
`, in.region, quoted(in.cluster), quoted(in.region), quoted(in.dataDir))
	listen := map[string]string{"peer": in.address, "postgres": "127.0.0.1:7464"}
	if in.hasDatabase() {
		dsn := in.dsn
		if parsed, err := pgx.ParseConfig(dsn); err == nil && cmp.Or(parsed.Database, maintenance) == maintenance {
			dsn = pgserver.WithDatabase(dsn, "app") // a trial, before the server was asked
		}
		fmt.Fprintf(&b, "\npostgres:\n  # The first replicated database, as a superuser.\n  dsn: %s\n", quoted(dsn))
		listen["postgres_read"] = "127.0.0.1:7465"
	}
	if in.at.Instance != "" {
		maps.Copy(listen, neighbours.ListenAfter(cmp.Or(in.listen["peer"], in.address)))
		if !in.hasDatabase() {
			delete(listen, "postgres_read")
		}
	}
	if route := in.routes[in.region]; route != "" {
		listen["nats_cluster"] = route
	}
	maps.Copy(listen, in.listen)
	b.WriteString(`
# peer is where the other regions reach this sidecar. Applications on this machine connect to
# postgres for the leader, wherever it is, and to postgres_read for this region's database.
# Name an address of the machine for others.
listen:
`)
	for _, key := range slices.Sorted(maps.Keys(listen)) {
		fmt.Fprintf(&b, "  %s: %s\n", quoted(key), quoted(listen[key]))
	}
	if in.insecure {
		b.WriteString("\n# Anyone who can reach the sidecar's ports can read and change everything: see docs/guides/security.md.\ntls:\n  insecure: true\n")
	} else {
		fmt.Fprintf(&b, "\ntls:\n  ca: %s\n  cert: %s\n  key: %s\n", quoted(in.tls.CA), quoted(in.tls.Cert), quoted(in.tls.Key))
	}
	if len(in.inherited) > 0 {
		fmt.Fprintf(&b, "\n# As in the other regions.\n%s", in.inherited)
	}
	if in.founds {
		b.WriteString("\n# The gateway admits a client by its own line of pg_hba.conf.\nenforce_pg_hba: true\n")
	}
	b.WriteString("\n# Regions and shared settings are changed with paxosctl member and paxosctl cluster.\ncluster_record: true\n")
	if in.founds {
		b.WriteString(`
# The regions with which the cluster begins: the same list on each of them, in the same order.
`)
	} else {
		b.WriteString("\n# Where the sidecar first asks for the cluster. paxosctl cluster show has the regions in force.\n")
	}
	b.WriteString("regions:\n")
	for _, p := range in.peers {
		name, address, _ := strings.Cut(p, "=")
		fmt.Fprintf(&b, "  - name: %s\n    peer: %s\n", quoted(name), quoted(address))
		if route := in.routes[name]; route != "" {
			fmt.Fprintf(&b, "    nats_route: %s\n", quoted(route))
		}
		if name == in.region && !in.hasDatabase() {
			fmt.Fprintf(&b, "    kind: %s\n", in.kind)
		}
	}
	text := []byte(b.String())
	if _, err := config.Parse("region.yaml", text); err != nil {
		return nil, fmt.Errorf("this gives no configuration that can be used:\n%w", err)
	}
	return text, nil
}
