package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"quorate/deploy/sandbox"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/sidecar/status/outage"
)

const (
	defaultSandboxDir   = ".sandbox"
	defaultAdminAddress = "127.0.0.1:7461" // the default of a sidecar's listen.admin
)

// answerWait is how long a sidecar may take to answer; a paused one accepts
// connections and stays silent. Tests change it.
var answerWait = 2 * time.Second

const addressingHelp = `Which cluster: with --addr, the sidecar at that address answers. Otherwise, with
--instance, that instance on this machine does. Otherwise, with --dir or if ./.sandbox
exists, all regions of that sandbox do. Otherwise the sidecar on this machine does, at
the listen.admin of its region.yaml, or at ` + defaultAdminAddress + `.

` + certificateHelp

// addressing finds the sidecars to ask, and how.
type addressing struct {
	addr string
	certificate
}

// addFlags adds the flags that select the cluster, except --dir, which belongs to the
// root command.
func (a *addressing) addFlags(cmd *cobra.Command) {
	cmd.PersistentFlags().StringVar(&a.addr, "addr", "", "`host:port` of a sidecar's listen.admin")
	a.certificate.addFlags(cmd)
}

// endpoint is one sidecar's administrative address.
type endpoint struct {
	Name  string // of the region; empty if not known
	Admin string
	how   credentials.TransportCredentials // nil: without TLS
	in    *sandbox.Description             // nil: it belongs to none
	dir   string                           // of that sandbox
}

// endpoints lists the sidecars that may be asked: at least one.
func (a *addressing) endpoints(cmd *cobra.Command) ([]endpoint, error) {
	dir, given := "", false
	if f := cmd.Flag("dir"); f != nil {
		dir, given = f.Value.String(), f.Changed
	}
	if dir == "" {
		dir = defaultSandboxDir
	}
	if a.addr != "" && !strings.Contains(a.addr, ":") {
		return nil, coded(exitUsage, "--addr %s: the port is missing, such as %[1]s:7461", a.addr)
	}
	at := siteOf(cmd)
	own := readOwnRegion(at.ConfigDir())
	var in *sandbox.Description
	if at.Instance == "" {
		var err error
		if in, err = sandbox.Load(dir); err != nil && a.addr == "" && (given || !errors.Is(err, sandbox.ErrNoSandbox)) {
			return nil, err
		}
	} else if a.addr == "" && own.admin == "" {
		return nil, errUnknownInstance(at)
	}
	if a.addr != "" && a.addr != own.admin {
		own = ownRegion{}
	}
	found := []endpoint{{Admin: cmp.Or(a.addr, own.admin, defaultAdminAddress)}}
	if in != nil {
		var regions []endpoint
		for _, r := range in.Regions {
			regions = append(regions, endpoint{Name: r.Name, Admin: r.Address("admin")})
		}
		switch {
		case a.addr == "" && len(regions) == 0:
			return nil, fmt.Errorf("the sandbox in %s has no region", dir)
		case a.addr == "":
			found = regions
		case !slices.ContainsFunc(regions, func(e endpoint) bool { return e.Admin == a.addr }):
			in = nil // the address is none of this sandbox's
		}
	}
	how, err := a.certificate.transport(in, dir, at.ConfigDir(), own.files)
	if err != nil {
		return nil, err
	}
	for i := range found {
		found[i].how, found[i].in, found[i].dir = how, in, dir
	}
	return found, nil
}

// dialLeader connects to the sidecar of the given region, usually the leader. If that
// region's address is not known, it connects to the first known sidecar, whose answer
// says what to do.
func (a *addressing) dialLeader(cmd *cobra.Command, leader string) (*grpc.ClientConn, error) {
	target, err := a.endpointOf(cmd, leader)
	if err != nil {
		return nil, err
	}
	return dial(target)
}

// endpointOf returns the sidecar of a region, or the first known one.
func (a *addressing) endpointOf(cmd *cobra.Command, region string) (endpoint, error) {
	endpoints, err := a.endpoints(cmd)
	if err != nil {
		return endpoint{}, err
	}
	for _, e := range endpoints {
		if e.Name == region {
			return e, nil
		}
	}
	return endpoints[0], nil
}

// checkRegion returns an error if all regions are known and none has this name.
func (a *addressing) checkRegion(cmd *cobra.Command, region string) error {
	endpoints, err := a.endpoints(cmd)
	if err != nil || endpoints[0].Name == "" {
		return err
	}
	var names []string
	for _, e := range endpoints {
		names = append(names, e.Name)
	}
	return amongRegions(region, names)
}

func amongRegions(region string, names []string) error {
	if slices.Contains(names, region) {
		return nil
	}
	return fmt.Errorf("no such region: %s; the cluster has %s", region, strings.Join(names, ", "))
}

// dial connects to a sidecar; the connection is made at the first call.
func dial(e endpoint) (*grpc.ClientConn, error) {
	how := e.how
	if how == nil {
		how = insecure.NewCredentials()
	}
	// An answer may hold a whole row, which PostgreSQL allows to have a gigabyte.
	conn, err := grpc.NewClient(e.Admin, grpc.WithTransportCredentials(how), grpc.WithNoProxy(), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))
	if err != nil {
		return nil, coded(exitUsage, "address %s: %w", e.Admin, err)
	}
	return conn, nil
}

// answered is the result of asking one endpoint.
type answered[T any] struct {
	endpoint endpoint
	value    T
	err      error
}

// ask calls every endpoint at once, and returns the answers in the order of the
// endpoints when all have arrived or, earlier, when enough returns true. Missing
// answers hold an error.
func ask[T any](ctx context.Context, endpoints []endpoint, enough func([]answered[T]) bool,
	call func(context.Context, adminpb.AdminClient) (T, error)) []answered[T] {
	return askOver(ctx, endpoints, enough, func(ctx context.Context, conn *grpc.ClientConn) (T, error) {
		return call(ctx, adminpb.NewAdminClient(conn))
	})
}

// askOver is ask for other services than Admin.
func askOver[T any](ctx context.Context, endpoints []endpoint, enough func([]answered[T]) bool,
	call func(context.Context, *grpc.ClientConn) (T, error)) []answered[T] {
	ctx, cancel := context.WithTimeout(ctx, answerWait)
	type indexed struct {
		index  int
		answer answered[T]
	}
	results := make(chan indexed)
	for i, e := range endpoints {
		go func() {
			a := answered[T]{endpoint: e}
			conn, err := dial(e)
			if err != nil {
				a.err = err
			} else {
				a.value, a.err = call(ctx, conn)
				_ = conn.Close() // nothing is left to read
			}
			results <- indexed{i, a}
		}()
	}
	answers := make([]answered[T], len(endpoints))
	for i, e := range endpoints {
		answers[i] = answered[T]{endpoint: e, err: errors.New("not needed any more")}
	}
	stopped := false
	for range endpoints { // all, so that no goroutine is left behind
		r := <-results
		if stopped {
			continue
		}
		answers[r.index] = r.answer
		if enough(answers) {
			stopped = true
			cancel()
		}
	}
	cancel()
	return answers
}

// all waits for every endpoint.
func all[T any]([]answered[T]) bool { return false }

// first stops at the first endpoint that answers.
func first[T any](answers []answered[T]) bool {
	for _, a := range answers {
		if a.err == nil {
			return true
		}
	}
	return false
}

// unreachable is the error of a command that no sidecar answered.
func unreachable[T any](answers []answered[T]) error {
	asked := answers[0].endpoint
	silent := !slices.ContainsFunc(answers, func(a answered[T]) bool { return status.Code(a.err) != codes.Unavailable })
	if asked.in != nil && silent {
		if _, err := sandbox.Connect(asked.dir); errors.Is(err, sandbox.ErrNotRunning) {
			return coded(exitUnreachable, "no sidecar answers: %w", err)
		}
	}
	reasons := make([]string, len(answers))
	for i, a := range answers {
		reasons[i] = fmt.Sprintf("%s: %s", a.endpoint.Admin, plain(status.Convert(a.err).Message()))
	}
	if !slices.ContainsFunc(answers, func(a answered[T]) bool { return status.Code(a.err) != codes.PermissionDenied }) {
		return coded(exitUnreachable, "no sidecar admits this client (%s)", strings.Join(reasons, "; "))
	}
	hint := "check that it is running and that this is its listen.admin"
	switch {
	case asked.in != nil:
		hint = "see paxosctl dev status --dir " + asked.dir
	case asked.how == nil && !outage.IsOtherProgram(answers[0].err):
		hint += "; if its region.yaml has a section tls, give paxosctl a certificate with --cert, or run it as root on that machine"
	}
	if asked.in == nil && asked.Admin == defaultAdminAddress {
		hint += "; --addr names a sidecar elsewhere, and --dir the directory of a sandbox"
	}
	return coded(exitUnreachable, "no sidecar answers (%s): %s", strings.Join(reasons, "; "), hint)
}

// dialCurrentLeader asks which region leads main, and dials as dialLeader does. It fails if none leads.
func (a *addressing) dialCurrentLeader(cmd *cobra.Command) (*grpc.ClientConn, error) {
	v, err := a.view(cmd, leaderKnown)
	if err != nil {
		return nil, err
	}
	if v.Leader == "" {
		return nil, coded(exitNoLeader, "no region leads at the moment: see paxosctl status")
	}
	return a.dialLeader(cmd, v.Leader)
}
