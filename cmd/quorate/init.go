package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/spf13/cobra"

	"quorate/replication/pgsession"
	"quorate/replication/preflight"
)

func initCommand() *cobra.Command {
	in := initial{}
	cmd := &cobra.Command{
		Use:   "init --region NAME --peer NAME=HOST:PORT …",
		Short: "Write a first region.yaml for the PostgreSQL server of this machine",
		Long: `Ask the PostgreSQL server of this machine what it is like, write a commented
region.yaml for it, and print as SQL what the server still lacks. Without --start
nothing is changed in the server.

--peer names the regions with which the cluster begins, in the same order on each of
them; --region says which one this machine is. One is enough: paxosctl member add and
quorate join bring the others. All databases of the server are replicated, except
postgres and scratch databases. If there are several, --dsn must name the first one, which
alone has the change feed and shards, and cannot be dropped or renamed.

Unless --insecure is given, certificates for this region and for paxosctl are written beside
the file, so --out or --start is needed. The first --peer makes the cluster's CA, which only
the user who runs the command can read. The other peers need a copy of it.

` + startHelp + "\n\n" + exitCodesHelp,
		Example: `  sudo quorate init --region r1 --peer r1=10.1.0.5:7460 --start
  sudo -u postgres quorate init --region r1 --insecure --out region.yaml \
    --peer r1=10.1.0.5:7460 --peer r2=10.2.0.5:7460 --peer r3=10.3.0.5:7460
  sudo quorate init --instance shop --region r1 --peer r1=10.1.0.5:7480 \
    --dsn 'postgres://postgres@/?host=/var/run/postgresql&port=5433' --start`,
		Args: noArgs,
	}
	f := cmd.Flags()
	f.StringVar(&in.cluster, "cluster", "main", "`name` of the cluster, the same in every region; an instance has its own name as the default")
	f.StringVar(&in.region, "region", "", "`name` of this machine's region")
	f.StringArrayVar(&in.peers, "peer", nil, "a region and where its sidecar is reached: `NAME=HOST:PORT`; repeat it for each")
	f.StringVar(&in.out, "out", "", "`file` to write, which must not exist; default with --insecure: stdout")
	f.StringVar(&in.caDir, "ca-dir", "", "`directory` of the cluster's CA, which is made if it is missing; default: ca, beside the file")
	f.BoolVar(&in.insecure, "insecure", false, "make no certificates: anyone who can reach the sidecar's ports can read and change everything")
	f.StringSliceVar(&in.hosts, "host", nil, "further `names` and addresses for this region's certificate, such as that of a load balancer")
	f.Uint64Var(&in.transactionID, "transaction-id", 0, "on a new server beside an old one: the transaction `id` that quorate check prints there")
	in.addFlags(cmd)
	cmd.RunE = in.runAtSite(func(cmd *cobra.Command) error {
		in.founds = true
		if err := errors.Join(in.complete(), in.checkOut()); err != nil {
			return &usageError{err}
		}
		if err := in.planCertificates(); err != nil {
			return &usageError{err}
		}
		if err := in.validate(cmd.Context()); err != nil {
			return err
		}
		lacking, err := in.examine(cmd.Context(), cmd.ErrOrStderr(), "")
		if err != nil {
			return err
		}
		if in.start { // the file would be in the way of the next attempt
			if err := tellLacking(cmd.ErrOrStderr(), lacking); err != nil {
				return err
			}
		}
		if !in.insecure {
			if err := in.certify(cmd.ErrOrStderr()); err != nil {
				return err
			}
		}
		if err := in.finish(cmd); err != nil || in.start {
			return err
		}
		return tellLacking(cmd.ErrOrStderr(), lacking)
	})
	return cmd
}

// complete checks what was given.
func (in *initial) complete() error {
	if in.region == "" || len(in.peers) == 0 {
		return errors.New("--region and a --peer for every region are needed")
	}
	for _, p := range in.peers {
		name, address, ok := strings.Cut(p, "=")
		if !ok {
			return fmt.Errorf("--peer %s: want NAME=HOST:PORT", p)
		}
		if name == in.region {
			in.address = address
		}
	}
	if in.address == "" {
		return fmt.Errorf("--region %s: no --peer has this name", in.region)
	}
	return nil
}

// localServer is reached as user postgres without a password, by the pg_hba.conf of most
// distributions.
const localServer = "postgres://postgres@/?host=/var/run/postgresql"

// maintenance is the database that every server has, and that is never replicated.
const maintenance = "postgres"

func openForInit(ctx context.Context, dsn string) (*pgx.Conn, error) {
	parsed, err := pgsession.ParseForCommand(dsn)
	if err != nil {
		return nil, &usageError{fmt.Errorf("--dsn: %w", err)}
	}
	if parsed.Database == "" {
		parsed.Database = maintenance
	}
	// If the server is a region's already, what this session creates is refused or replicated like a client's.
	conn, err := pgsession.Connect(ctx, parsed, pgsession.Options{Name: operatorSession,
		Settings: map[string]string{"synchronous_commit": pgsession.Inherited, "default_transaction_read_only": pgsession.Inherited}})
	if err != nil {
		return nil, fmt.Errorf("connect to PostgreSQL (--dsn): %w", err)
	}
	return conn, nil
}

// onlyDatabase returns the one that a server has beside its own; empty if it has none.
func onlyDatabase(ctx context.Context, conn *pgx.Conn) (string, error) {
	rows, err := conn.Query(ctx, "SELECT datname FROM pg_database WHERE datallowconn AND NOT datistemplate AND datname <> 'postgres' ORDER BY 1")
	if err != nil {
		return "", err
	}
	names, err := pgx.CollectRows(rows, pgx.RowTo[string])
	switch {
	case err != nil:
		return "", err
	case len(names) == 0:
		return "", nil
	case len(names) > 1:
		return "", &usageError{fmt.Errorf("the server has several databases, and all will be replicated: have --dsn name the first one, which cannot be dropped or renamed later (%s)", strings.Join(names, ", "))}
	}
	return names[0], nil
}

// writeNew makes a file that only its owner reads: it may hold a password.
func writeNew(path string, text []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%s exists, and is not overwritten: move it away, or give another --out", path)
	}
	if err != nil {
		return err
	}
	_, err = f.Write(text)
	return errors.Join(err, f.Close())
}

// tellLacking prints as SQL what the server lacks: what SQL cannot mend is in comments.
func tellLacking(out io.Writer, lacking []preflight.Problem) error {
	fatal := false
	for _, p := range lacking {
		fatal = fatal || p.Fatal
		statement, then, _ := strings.Cut(p.Mend, ", then ")
		if strings.HasPrefix(statement, "ALTER SYSTEM ") {
			fmt.Fprintf(out, "-- %s\n%s; -- then %s\n", p.Text, statement, then)
		} else {
			fmt.Fprintf(out, "-- %s: %s\n", p.Text, p.Mend)
		}
	}
	if fatal {
		return fmt.Errorf("%w: change what is printed above, then run quorate check", errUnfit)
	}
	_, err := fmt.Fprintln(out, "-- the server can be used as it is")
	return err
}
