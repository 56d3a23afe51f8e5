package main

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/credentials"
	"quorate/sidecar/status/machine"
	"quorate/sidecar/status/site"
)

const invitationHelp = `

With the cluster's CA the command prints a token for quorate join, which works for one machine.
It keeps running, signs the certificate for the key that the machine makes, and returns
when the region has its place in all shards. If it is interrupted, run it again. Root finds
the CA where quorate init has made it, and --ca-dir names another place. Without the CA,
for clusters with another one or without TLS, the machine runs quorate join --seed.`

// inviter brings new machines into the cluster.
type inviter struct {
	*changeFlags
	replace       bool
	names         []string
	peers, routes []string // in the order of names
	hosts         []string // further names for every certificate
	kind, caDir   string
	valid         time.Duration
	certificates  func() (time.Duration, error)

	ca     *credentials.Authority // nil: there are no tokens
	tokens map[string]credentials.Token
	seeds  []string
	tls    bool // the cluster has certificates
}

func memberAddCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "add REGION ... --peer HOST:PORT ...",
		Short: "Add regions to the cluster",
		Long: `Add regions to the cluster. Each is seeded, and gets its vote when it has caught up.
A gateway has no database and no vote: it takes the sessions of applications to the leader.` + invitationHelp,
		Example: `  sudo paxosctl member add r4 --peer r4.example.com:7460
  paxosctl member add r4 r5 --peer 10.4.0.5:7460 --peer 10.5.0.5:7460 --ca-dir ca
  paxosctl member add app1 --kind gateway --peer 10.1.0.20:7460 --ca-dir ca`,
		Args: usage(cobra.MinimumNArgs(1)),
	}
	in := newInviter(cmd, a)
	cmd.Flags().StringVar(&in.kind, "kind", config.KindVoter, "their `kind`: voter, witness, learner or gateway")
	return cmd
}

func memberReplaceCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "replace REGION",
		Short: "Give a region a new machine",
		Long: `Give a region a new machine, when the old one is lost or stopped. The new one is seeded,
and takes the vote of the old one when it has caught up. The old one cannot come back.` + invitationHelp,
		Example: "  paxosctl member replace r2 --peer r2b.example.com:7460 --ca-dir ca",
		Args:    usage(cobra.ExactArgs(1)),
	}
	newInviter(cmd, a).replace = true
	return cmd
}

func newInviter(cmd *cobra.Command, a *addressing) *inviter {
	in := &inviter{changeFlags: addChangeFlags(cmd, 24*time.Hour), certificates: daysFlag(cmd), tokens: map[string]credentials.Token{}}
	in.addSettingsFlag(cmd)
	f := cmd.Flags()
	f.StringArrayVar(&in.peers, "peer", nil, "`host:port` at which the other regions reach the machine's listen.peer; one for each region")
	f.StringArrayVar(&in.routes, "nats-route", nil, "`host:port` of its listen.nats_cluster, for the embedded change feed; one for each region")
	f.StringVar(&in.caDir, "ca-dir", "", "`directory` of the CA from quorate init or paxosctl cert init; default: ca, beside paxosctl's certificate")
	f.StringSliceVar(&in.hosts, "host", nil, "further `names` and addresses for the certificates that --ca-dir signs, such as that of a load balancer")
	f.DurationVar(&in.valid, "token-validity", time.Hour, "how long a token can be used")
	wait := f.Bool("wait", true, "wait until the regions have joined; a token needs that")
	cmd.RunE = func(cmd *cobra.Command, names []string) error {
		in.names = names
		if err := in.prepare(cmd, a, *wait); err != nil {
			return err
		}
		return in.change(cmd, a, in.invite, func(ctx context.Context, c *recordClient) error {
			if err := in.instruct(in.progress(cmd), siteOf(cmd)); err != nil || !*wait {
				return err
			}
			if err := in.accompany(ctx, c, in.progress(cmd)); err != nil {
				return err
			}
			c.warnOfUncopiedFeed(ctx, cmd.ErrOrStderr())
			return nil
		})
	}
	return in
}

// prepare checks the flags, and opens the CA.
func (in *inviter) prepare(cmd *cobra.Command, a *addressing, wait bool) (err error) {
	if wait && !cmd.Flags().Changed("ca-dir") {
		if in.caDir, err = a.authorityOfInit(cmd); err != nil {
			return err
		}
	}
	switch n := len(in.names); {
	case len(in.peers) != n && (!in.replace || len(in.peers) > 0):
		return coded(exitUsage, "give one --peer for each region, in the same order")
	case len(in.routes) != n && len(in.routes) > 0:
		return coded(exitUsage, "give one --nats-route for each region, in the same order")
	case len(slices.Compact(slices.Sorted(slices.Values(in.names)))) != n:
		return coded(exitUsage, "a region is named twice")
	case in.caDir == "" && in.hosts != nil:
		return coded(exitUsage, "--host needs --ca-dir, which signs the certificates")
	case in.caDir == "":
		return nil
	case !wait:
		return coded(exitUsage, "--wait=false cannot go with --ca-dir: this command signs the new machine's certificate")
	case in.valid < time.Second:
		return coded(exitUsage, "--token-validity is less than a second")
	}
	if _, err := in.certificates(); err != nil {
		return err
	}
	if in.ca, err = openAuthority(in.caDir); err != nil {
		return err
	}
	endpoints, err := a.endpoints(cmd)
	if err == nil && endpoints[0].how == nil {
		err = coded(exitUsage, "--ca-dir is for clusters with TLS, and paxosctl has no certificate: give --cert, or leave --ca-dir out")
	}
	return err
}

// invite edits the record.
func (in *inviter) invite(r cluster.Recorded) error {
	in.seeds, in.tls = r.Peers, len(r.Authorities) > 0
	clear(in.tokens)
	for i, name := range in.names {
		if r.Region(name) == nil && !in.replace {
			r.Regions = append(r.Regions, config.RecordedRegion{Name: name, Invitation: &config.Invitation{}})
		}
		if region := r.Region(name); region != nil && region.Leaving {
			return fmt.Errorf("region %s is still being removed: repeat the command when paxosctl cluster show no longer lists it", name)
		}
		region, err := staying(r.Record, name)
		if err != nil {
			return err
		}
		if region.Invitation == nil && !in.replace {
			return fmt.Errorf("region %s is a member already: paxosctl member replace gives it a new machine", name)
		}
		was := region.Peer
		region.Kind = cmp.Or(in.kind, region.Kind)
		if len(in.peers) > 0 {
			region.Peer = in.peers[i]
		}
		if len(in.routes) > 0 {
			region.NATSRoute = in.routes[i]
		}
		given := machine.Machine{Region: name, Address: region.Peer}
		if in.ca != nil {
			given.Authority = in.ca.Certificate()
		}
		if err := machine.Refusal(given, machine.Cluster{Authorities: r.Authorities}); err != nil {
			return err
		}
		if in.resumes(r, *region) && region.Peer == was {
			continue
		}
		region.Invitation, region.Drained = &config.Invitation{FirstReplica: int(r.Membership.NextID)}, false
		if in.ca == nil {
			continue
		}
		token, err := in.ca.Invite(name, in.valid)
		if err != nil {
			return err
		}
		leaf, err := token.Leaf()
		if err != nil {
			return err
		}
		in.tokens[name] = token
		region.Invitation.Token, region.Invitation.Expires = credentials.Fingerprint(leaf.Raw), leaf.NotAfter.Unix()
		region.CertifiedSince = leaf.NotBefore.Unix()
	}
	return nil
}

// resumes reports whether a machine is on its way in under an earlier run's invitation, which a
// new one would shut out.
func (in *inviter) resumes(r cluster.Recorded, region config.RecordedRegion) bool {
	invitation := region.Invitation
	return invitation != nil && invitation.FirstReplica != 0 &&
		(recordedState(r.Membership, region) == stateJoining || invitation.Key != "" && time.Now().Unix() <= invitation.Expires)
}

// instruct says what to run on the new machines.
func (in *inviter) instruct(w io.Writer, at site.Site) error {
	join := at.Rewrite("quorate join")
	for _, name := range in.names {
		if in.ca == nil && len(in.seeds) > 0 {
			files := ""
			if in.tls {
				files = fmt.Sprintf(" --ca %s/ca.crt --cert %[1]s/%s.crt --key %[1]s/%[2]s.key", at.ConfigDir(), name)
			}
			fmt.Fprintf(w, "on %s, run: %s --region %[1]s --seed %[3]s --start%s\n", name, join, strings.Join(in.seeds, ","), files)
		}
		token, ok := in.tokens[name]
		if !ok {
			continue
		}
		token.Peers = in.seeds
		text, err := token.Text()
		if err != nil {
			return err
		}
		if _, err := fmt.Fprintf(w, "on %s, run within %v: %s --token-file - --start\nand paste this token, which is a secret:\n%s\n", name, in.valid, join, text); err != nil {
			return err
		}
	}
	return nil
}

// accompany signs the machines' certificates, and tells of their progress until all have joined.
func (in *inviter) accompany(ctx context.Context, c *recordClient, w io.Writer) error {
	told := map[string]bool{}
	tell := func(format string, args ...any) {
		if line := fmt.Sprintf(format, args...); !told[line] {
			told[line] = true
			fmt.Fprintln(w, line)
		}
	}
	return c.await(ctx, func(r cluster.Recorded) (waitsFor string, _ error) {
		for _, name := range in.names {
			if !r.Stays(name) {
				return "", fmt.Errorf("region %s was removed meanwhile", name)
			}
			region := r.Region(name)
			invitation := region.Invitation
			if invitation == nil {
				switch {
				case region.Region().Votes():
					tell("region %s votes", name)
				case region.Region().IsGateway():
					tell("region %s is a gateway: applications can connect to its listen.postgres", name)
				default:
					tell("region %s is a learner: paxosctl status shows when it is seeded", name)
				}
				continue
			}
			waitsFor = "region " + name + " has not joined yet"
			if token, ok := in.tokens[name]; ok && invitation.Token != credentials.Fingerprint(token.Certificate) {
				return "", fmt.Errorf("the token for region %s was withdrawn by a newer invitation", name)
			}
			switch state := recordedState(r.Membership, *region); {
			case state == stateExpired:
				return "", fmt.Errorf("the token for region %s has expired: repeat the command, or withdraw the invitation with paxosctl member remove %[1]s", name)
			case state == stateJoining:
				tell("region %s has joined, and is catching up", name)
			case invitation.Key != "" && invitation.Certificate == "":
				key, err := in.sign(ctx, c, *region)
				if err != nil {
					return "", err
				}
				if key != "" {
					tell("region %s has its certificate, for key %.16s", name, key)
				}
			}
		}
		return waitsFor, nil
	})
}

// sign puts a certificate into a region's invitation, and returns the fingerprint of its key. That
// is empty if the step has to be repeated.
func (in *inviter) sign(ctx context.Context, c *recordClient, region config.RecordedRegion) (string, error) {
	if in.ca == nil {
		return "", fmt.Errorf("region %s waits for its certificate: repeat the command with --ca-dir", region.Name)
	}
	key, err := base64.StdEncoding.DecodeString(region.Invitation.Key)
	if err != nil {
		return "", err
	}
	life, err := in.certificates()
	if err != nil {
		return "", err
	}
	host, _, _ := net.SplitHostPort(region.Peer) // the leader has checked it
	certificate, err := in.ca.Certify(region.Name, key, append([]string{host, "localhost", "127.0.0.1", "::1"}, in.hosts...), life)
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, changeWithin)
	defer cancel()
	_, err = cluster.EditRecord(ctx, c, false, func(r cluster.Recorded) error {
		now := r.Region(region.Name)
		if now == nil || now.Invitation == nil || *now.Invitation != *region.Invitation {
			return errors.New("the invitation has changed")
		}
		now.Invitation.Certificate = base64.StdEncoding.EncodeToString(certificate)
		return nil
	})
	if err != nil {
		return "", nil // the next look at the record shows what became of it
	}
	return credentials.Fingerprint(key), nil
}
