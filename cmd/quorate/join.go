package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	grpccredentials "google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/credentials"
	"quorate/sidecar/status/machine"
)

// joiner sets up a machine that paxosctl member add has invited.
type joiner struct {
	initial
	tokenFile string
	seeds     []string
	timeout   time.Duration

	token     *credentials.Token // nil: it has a certificate already, or needs none
	transport grpccredentials.TransportCredentials
}

func joinCommand() *cobra.Command {
	j := &joiner{}
	cmd := &cobra.Command{
		Use:   "join (--token-file FILE | --region NAME --seed HOST:PORT)",
		Short: "Set up this machine as a region that paxosctl member add has invited",
		Long: `Set up this machine as a region that paxosctl member add or replace has invited: check
its PostgreSQL server, get a certificate, and write region.yaml. The sidecar then joins
and is seeded when it starts.

The token from member add works for one machine. The region's key is made here and never
leaves. If the command is interrupted, run it again with the same token. Clusters with
another CA or without TLS have no token: give --region and --seed, and the files of the
region's certificate. Without those files, region.yaml says tls.insecure.

` + startHelp + "\n\n" + exitCodesHelp,
		Example: `  sudo quorate join --token-file - --start
  sudo quorate join --region r4 --seed 10.1.0.5:7460 --start \
    --ca /etc/quorate/ca.crt --cert /etc/quorate/r4.crt --key /etc/quorate/r4.key`,
		Args: noArgs,
	}
	f := cmd.Flags()
	f.StringVar(&j.tokenFile, "token-file", "", "`file` with the token; - is stdin")
	f.StringVar(&j.region, "region", "", "`name` of this machine's region, without a token")
	f.StringSliceVar(&j.seeds, "seed", nil, "listen.peer of some regions, as `HOST:PORT`; default: those in the token")
	f.StringVar(&j.tls.CA, "ca", "", "the CA's certificate, a PEM `file`, without a token")
	f.StringVar(&j.tls.Cert, "cert", "", "this region's certificate, a PEM `file`, without a token")
	f.StringVar(&j.tls.Key, "key", "", "its key, a PEM `file`, without a token")
	f.StringVar(&j.out, "out", usualFile, "`file` to write, which must not exist; key and certificates are written beside it")
	f.DurationVar(&j.timeout, "timeout", 5*time.Minute, "how long to wait for the cluster and for the certificate")
	j.addFlags(cmd)
	cmd.RunE = j.runAtSite(func(cmd *cobra.Command) error {
		if err := j.checkOut(); err != nil {
			return &usageError{err}
		}
		if err := j.authenticate(cmd.InOrStdin()); err != nil {
			return &usageError{err}
		}
		return j.run(cmd)
	})
	return cmd
}

// authenticate reads the token or the certificate.
func (j *joiner) authenticate(stdin io.Reader) (err error) {
	var keeper *credentials.Keeper
	own := j.tls != (credentials.Files{})
	switch {
	case j.out == "":
		return errors.New("--out is empty")
	case j.tokenFile != "" && (own || j.region != ""):
		return errors.New("the token names the region and brings its certificate: leave out --region, --ca, --cert and --key")
	case j.tokenFile != "":
		if j.token, err = readToken(j.tokenFile, stdin); err != nil {
			return err
		}
		if keeper, err = j.token.Keeper(); err != nil {
			return err
		}
		if j.region = keeper.Identity().Invited; len(j.seeds) == 0 {
			j.seeds = j.token.Peers
		}
		j.tls = j.certificateFiles()
	case j.region == "" || len(j.seeds) == 0:
		return errors.New("give --token-file, or --region and --seed, as paxosctl member add has printed")
	case !own:
		j.transport, j.insecure = insecure.NewCredentials(), true
		return nil
	case j.tls.CA == "" || j.tls.Cert == "" || j.tls.Key == "":
		return errors.New("--ca, --cert and --key go together")
	default:
		for _, file := range []*string{&j.tls.CA, &j.tls.Cert, &j.tls.Key} {
			if *file, err = filepath.Abs(*file); err != nil {
				return err
			}
		}
		if keeper, err = credentials.Open(j.tls); err != nil {
			return err
		}
	}
	j.transport = keeper.ClientTransport(credentials.AnyRegion, false)
	return nil
}

// readToken stops at the line that completes a token, so that one which is pasted needs no Ctrl-D.
func readToken(file string, in io.Reader) (*credentials.Token, error) {
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		in = f
	}
	const bytesMax = 64 << 10
	var text strings.Builder
	for lines := bufio.NewScanner(io.LimitReader(in, bytesMax)); lines.Scan(); {
		text.WriteString(strings.TrimSpace(lines.Text()))
		if _, err := credentials.ParseToken(text.String()); err == nil || text.Len() > 0 && lines.Text() == "" {
			break
		}
	}
	token, err := credentials.ParseToken(text.String())
	return &token, err
}

func (j *joiner) run(cmd *cobra.Command) error {
	ctx, cancel := context.WithTimeout(cmd.Context(), j.timeout)
	defer cancel()
	log := cmd.ErrOrStderr()
	// The token is not used up before the machine is known to be fit.
	reply, err := j.enroll(ctx, log, nil)
	if err != nil {
		return err
	}
	if err := j.learn(reply); err != nil {
		return err
	}
	if err := j.validate(ctx); err != nil {
		return err
	}
	if j.hasDatabase() {
		lacking, err := j.examine(ctx, log, reply.Database)
		if err != nil {
			return err
		}
		if err := tellLacking(log, lacking); err != nil {
			return err
		}
		j.tellLackingLines(log, reply.HbaLines, reply.IdentLines)
	}
	if err := j.makeDirectory(); err != nil {
		return err
	}
	if j.token != nil {
		if err := j.obtainCertificate(ctx, log); err != nil {
			return err
		}
	}
	if err := j.finish(cmd); err != nil || j.start {
		return err
	}
	_, err = fmt.Fprintf(log, "-- wrote %s: region %s joins when its sidecar starts\n", j.out, j.region)
	return err
}

// learn takes the cluster's regions and settings from its answer, and checks this machine against them.
func (j *joiner) learn(reply *sidecarpb.EnrollReply) error {
	record, err := config.DecodeRecord(reply.Record)
	if err != nil || !record.Stays(j.region) {
		return fmt.Errorf("the cluster's answer cannot be read: install the version that it runs (%v)", err)
	}
	j.inherited = reply.Settings
	j.cluster, j.routes = reply.Cluster, map[string]string{}
	j.transactionID = reply.TransactionId
	j.kind, j.address = record.Region(j.region).Kind, record.Region(j.region).Peer
	for _, r := range record.Definition().Regions {
		// The file gives no other region a kind, so that no setting has to fit it.
		if r.HasDatabase() || r.Name == j.region {
			j.peers, j.routes[r.Name] = append(j.peers, r.Name+"="+r.Peer), r.NATSRoute
		}
	}
	this := machine.Machine{Region: j.region, Address: j.address, DataDir: j.dataDir}
	id, err := cluster.LoadIdentity(j.dataDir)
	if err != nil && !errors.Is(err, fs.ErrPermission) { // the sidecar checks again, as its own user
		return err
	}
	if id != nil {
		this.Replica = int(id.ReplicaID)
	}
	return machine.Refusal(this, machine.Cluster{Record: record})
}

// askEvery is the interval at which the cluster is asked again.
const askEvery = 300 * time.Millisecond

func (j *joiner) obtainCertificate(ctx context.Context, log io.Writer) error {
	key, err := credentials.EnsureKey(j.tls.Key)
	if err != nil {
		return err
	}
	fmt.Fprintf(log, "-- waiting until paxosctl member add signs key %.16s\n", credentials.Fingerprint(key))
	for {
		reply, err := j.enroll(ctx, log, key)
		if err == nil && len(reply.Certificate) > 0 {
			return j.token.Install(j.tls, reply.Certificate)
		}
		if ctx.Err() != nil {
			return errors.New("no certificate was signed in time: run paxosctl member add again if it has ended, and repeat this command with the same token")
		}
		if err != nil {
			return err
		}
		time.Sleep(askEvery)
	}
}

// enroll asks the seeds in turn until one answers or refuses.
func (j *joiner) enroll(ctx context.Context, log io.Writer, key []byte) (*sidecarpb.EnrollReply, error) {
	for round := 0; ; round++ {
		var reasons []string
		for i, seed := range j.seeds {
			reply, err := j.enrollAt(ctx, seed, key)
			switch status.Code(err) {
			case codes.OK:
				j.seeds[0], j.seeds[i] = j.seeds[i], j.seeds[0]
				return reply, nil
			case codes.FailedPrecondition, codes.PermissionDenied, codes.InvalidArgument:
				return nil, fmt.Errorf("the cluster refuses: %s", status.Convert(err).Message())
			}
			reasons = append(reasons, seed+": "+status.Convert(err).Message())
		}
		err := fmt.Errorf("no region answers (%s)", strings.Join(reasons, "; "))
		if round == 0 && ctx.Err() == nil {
			fmt.Fprintf(log, "-- %v, retrying\n", err)
		}
		select {
		case <-time.After(askEvery):
		case <-ctx.Done():
			return nil, err
		}
	}
}

func (j *joiner) enrollAt(ctx context.Context, seed string, key []byte) (*sidecarpb.EnrollReply, error) {
	conn, err := grpc.NewClient("passthrough:///"+seed, grpc.WithTransportCredentials(j.transport), grpc.WithNoProxy())
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()
	return sidecarpb.NewEnrollmentClient(conn).Enroll(ctx, &sidecarpb.EnrollRequest{Name: j.region, PublicKey: key})
}
