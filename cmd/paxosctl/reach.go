package main

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/spf13/cobra"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
)

// reachLeader returns this process's environment, in which libpq finds the region that leads
// main. An address of the user's that leads there is kept: it may be needed for TLS, and the
// sidecar's own may not be reachable from here.
func (a *addressing) reachLeader(cmd *cobra.Command, leader string) ([]string, error) {
	env := os.Environ()
	var unfit error
	if os.Getenv("PGHOST") != "" || os.Getenv("PGSERVICE") != "" {
		if unfit = leadsTo(cmd.Context(), leader); unfit == nil {
			return env, nil
		}
	}
	set, err := a.gateway(cmd, leader)
	if err != nil {
		if unfit != nil {
			err = fmt.Errorf("%w; PGHOST or PGSERVICE does not lead there either: %w", err, unfit)
		}
		return nil, err
	}
	set["PGHOSTADDR"], set["PGSERVICE"] = "", "" // they would come first
	env = slices.DeleteFunc(env, func(pair string) bool {
		name, _, _ := strings.Cut(pair, "=")
		_, replaced := set[name]
		return replaced
	})
	for name, value := range set {
		if value != "" {
			env = append(env, name+"="+value)
		}
	}
	return env, nil
}

// leadsTo connects with libpq's environment, and returns nil if it reaches the replicated
// database in a region.
func leadsTo(ctx context.Context, region string) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	conn, err := pgx.Connect(ctx, "")
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	var reached string
	if err := conn.QueryRow(ctx, "SELECT region FROM quorate.status WHERE shard = 'main'").Scan(&reached); err != nil {
		return err
	}
	if reached != region {
		return fmt.Errorf("it is the server of region %s", reached)
	}
	return nil
}

// gateway returns the variables with which libpq reaches the leader through a sidecar's
// listen.postgres.
func (a *addressing) gateway(cmd *cobra.Command, leader string) (map[string]string, error) {
	asked, err := a.endpointOf(cmd, leader)
	if err != nil {
		return nil, err
	}
	conn, err := dial(asked)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(cmd.Context(), answerWait)
	defer cancel()
	g, err := adminpb.NewAdminClient(conn).Gateway(ctx, &adminpb.GatewayRequest{})
	if err != nil {
		return nil, fromRPC("ask for listen.postgres", err)
	}
	host, port, err := reachable(g.GetAddress(), asked.Admin)
	if err != nil {
		return nil, fmt.Errorf("%w: set PGHOST, PGPORT and PGDATABASE to the database of region %s, which leads main", err, leader)
	}
	set := map[string]string{"PGHOST": host, "PGPORT": port}
	// Otherwise a session goes where its search_path or its role's settings say, and public may
	// be the schema of another shard.
	if options := os.Getenv("PGOPTIONS"); !strings.Contains(options, "quorate.shard") {
		set["PGOPTIONS"] = strings.TrimSpace(options + " -cquorate.shard=" + admin.MainShard)
	}
	if g.GetDatabase() != "" { // a witness does not know it
		set["PGDATABASE"] = g.GetDatabase()
	}
	if asked.in == nil || os.Getenv("PGPASSWORD") != "" {
		return set, nil
	}
	if u, err := url.Parse(asked.in.GatewayDSN()); err == nil && cmp.Or(os.Getenv("PGUSER"), u.User.Username()) == u.User.Username() {
		set["PGUSER"] = u.User.Username()
		set["PGPASSWORD"], _ = u.User.Password()
	}
	return set, nil
}

// reachable returns where a sidecar's listen.postgres is reached from here, where its
// listen.admin is reached as admin.
func reachable(listen, admin string) (host, port string, err error) {
	if listen == "" {
		return "", "", fmt.Errorf("the sidecar at %s has no listen.postgres", admin)
	}
	if host, port, err = net.SplitHostPort(listen); err != nil {
		return "", "", fmt.Errorf("listen.postgres of the sidecar at %s: %w", admin, err)
	}
	machine, _, err := net.SplitHostPort(admin)
	if err != nil {
		return "", "", err
	}
	if ip, err := netip.ParseAddr(host); host == "" || err == nil && ip.IsUnspecified() {
		host = machine // it listens at all addresses
	}
	if isLoopback(host) && !isLoopback(machine) {
		return "", "", fmt.Errorf("listen.postgres of the sidecar at %s is %s, for its own machine only", admin, listen)
	}
	return host, port, nil
}

func isLoopback(host string) bool {
	ip, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && ip.IsLoopback()
}
