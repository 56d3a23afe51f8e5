package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"quorate/sidecar/host/credentials"
	"quorate/sidecar/status/diagnosis"
)

// certificateView is a certificate. Its JSON field names are stable.
type certificateView struct {
	File    string    `json:"file"`
	Holder  string    `json:"holder"`
	Name    string    `json:"name"`
	Hosts   []string  `json:"hosts"`
	Expires time.Time `json:"expires"`
}

func certCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "cert",
		Short: "Make and renew the certificates of regions and operators",
		Long: `Make and renew certificates if you have no CA. Certificates of any other CA work too,
if they have the URI quorate://CLUSTER/REGION or quorate://CLUSTER/role/ROLE as a
subject alternative name, and the extended key usages for servers and clients.`,
		Args: usage(cobra.NoArgs),
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	dir := cmd.PersistentFlags().String("ca-dir", ".", "`directory` of the CA: ca.crt, for all regions, and ca.key, which is secret")
	cmd.AddCommand(certInitCommand(dir), certIssueCommand(dir), certRenewCommand(dir), certShowCommand())
	return cmd
}

func certInitCommand(dir *string) *cobra.Command {
	return &cobra.Command{
		Use:     "init CLUSTER",
		Short:   "Make the CA of a cluster",
		Long:    "Make the CA of a cluster, ca.crt and ca.key. Keep ca.key off the regions' machines.",
		Example: "  paxosctl cert init prod --ca-dir ./prod-ca",
		Args:    usage(cobra.ExactArgs(1)),
		RunE: func(cmd *cobra.Command, args []string) error {
			a, err := credentials.NewAuthority(*dir, args[0])
			if errors.Is(err, fs.ErrExist) {
				return fmt.Errorf("%w: `paxosctl cert issue --ca-dir %s` uses the CA that is there; for another one give another --ca-dir", err, *dir)
			}
			if err != nil {
				return err
			}
			return printCertificates(cmd.OutOrStdout(), formatTable, a.CA())
		},
	}
}

// roles are those that a certificate can have.
var roles = []credentials.Role{credentials.RoleRead, credentials.RoleOperate, credentials.RoleAdmin, credentials.RoleFeed}

func openAuthority(dir string) (*credentials.Authority, error) {
	a, err := credentials.OpenAuthority(dir)
	if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%w with --ca-dir", err)
	}
	return a, err
}

// daysFlag adds the flag for how long certificates are valid.
func daysFlag(cmd *cobra.Command) func() (time.Duration, error) {
	days := cmd.Flags().Uint16("days", 365, "validity in `days`")
	return func() (time.Duration, error) {
		if *days == 0 {
			return 0, coded(exitUsage, "--days is 0: give at least 1")
		}
		return time.Duration(*days) * 24 * time.Hour, nil
	}
}

func certIssueCommand(dir *string) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "issue (--region REGION | --role ROLE)",
		Short: "Issue a certificate for a region or a role",
		Long: `Issue a certificate and its key for a region's sidecar, REGION.crt and REGION.key,
or for a role. A role's is called paxosctl, as paxosctl looks for it, or feed.

Roles:
  read     see how the regions are: status, leader, version, the HTTP pages
  operate  also move the leadership, read the log, compare databases
  admin    also change members and data, and write to the change feed's NATS server
  feed     subscribe to the change feed, and nothing else`,
		Example: `  paxosctl cert issue --region r1 --ca-dir ./prod-ca --out ./r1
  paxosctl cert issue --role operate --name alice --ca-dir ./prod-ca`,
		Args: usage(cobra.NoArgs),
	}
	f := cmd.Flags()
	var holder credentials.Identity
	f.StringVar(&holder.Region, "region", "", "the `region` whose sidecar gets it")
	role := f.String("role", "", "the `role` of an operator, a monitor or a client of the feed")
	name := f.String("name", "", "`name` of the holder, as paxosctl history shows it, and of the files")
	out := f.String("out", ".", "`directory` to write them to")
	hosts := f.StringSlice("host", []string{"localhost", "127.0.0.1", "::1"}, "`names` and addresses of the server, for clients that check them, such as Prometheus and NATS")
	validity := daysFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if (holder.Region == "") == (*role == "") {
			return coded(exitUsage, "give --region or --role, one of them")
		}
		holder.Role = credentials.Role(*role)
		if holder.Region == "" && !slices.Contains(roles, holder.Role) {
			return coded(exitUsage, "no role %q: use read, operate, admin or feed", *role)
		}
		life, err := validity()
		if err != nil {
			return err
		}
		file := *name
		switch {
		case file != "":
		case holder.Region != "":
			file = holder.Region
		case holder.Role == credentials.RoleFeed:
			file = "feed"
		default:
			file = operatorName
		}
		if holder.Region == "" && !cmd.Flags().Changed("host") {
			*hosts = nil // operators do not listen
		}
		a, err := openAuthority(*dir)
		if err != nil {
			return err
		}
		files, err := a.Issue(*out, file, holder, *hosts, life)
		if errors.Is(err, fs.ErrExist) {
			return fmt.Errorf("%w: `paxosctl cert renew` renews a certificate; for another one give another --out or --name", err)
		}
		if err != nil {
			return err
		}
		return printCertificates(cmd.OutOrStdout(), formatTable, files.Cert)
	}
	return cmd
}

func certRenewCommand(dir *string) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "renew FILE ...",
		Short: "Renew certificates, in place",
		Long: `Replace certificates by new ones for the same holders and keys. Only the files given
change; the keys are not needed. A sidecar loads its new certificate within 10 s,
without a restart.`,
		Example: "  paxosctl cert renew r1.crt r2.crt r3.crt --ca-dir ./prod-ca",
		Args:    usage(cobra.MinimumNArgs(1)),
	}
	validity := daysFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		life, err := validity()
		if err != nil {
			return err
		}
		a, err := openAuthority(*dir)
		if err != nil {
			return err
		}
		for _, file := range args {
			if _, err := a.Renew(file, life); err != nil {
				return err
			}
		}
		return printCertificates(cmd.OutOrStdout(), formatTable, args...)
	}
	return cmd
}

func certShowCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "show FILE ...",
		Short:   "Show who holds certificates, and when they expire",
		Long:    "Show who holds certificates, and when they expire.",
		Example: "  paxosctl cert show /etc/quorate/*.crt",
		Args:    usage(cobra.MinimumNArgs(1)),
	}
	output := addOutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return printCertificates(cmd.OutOrStdout(), *output, args...)
	}
	return cmd
}

func printCertificates(w io.Writer, output format, files ...string) error {
	views := []certificateView{}
	rows := [][]string{{"FILE", "HOLDER", "EXPIRES", "HOSTS"}}
	for _, file := range files {
		cert, err := credentials.ReadCertificate(file)
		if err != nil {
			return err
		}
		v := certificateView{File: file, Name: cert.Subject.CommonName, Hosts: append([]string{}, cert.DNSNames...), Expires: cert.NotAfter}
		for _, ip := range cert.IPAddresses {
			v.Hosts = append(v.Hosts, ip.String())
		}
		if id, err := credentials.IdentityOf(cert); err == nil {
			v.Holder = id.String()
		}
		views = append(views, v)
		holder := v.Holder
		switch {
		case cert.IsCA:
			holder = "the CA of " + holder
		case holder == "":
			holder = "none: no sidecar accepts it"
		}
		when := "has expired"
		if left := time.Until(cert.NotAfter); left > 0 {
			when = "in " + diagnosis.Counted(uint64(left/(24*time.Hour)), "day")
		}
		rows = append(rows, []string{file, holder, cert.NotAfter.UTC().Format(time.DateOnly) + ", " + when, strings.Join(v.Hosts, " ")})
	}
	if output == formatJSON {
		return printJSON(w, views)
	}
	return printTable(w, rows)
}
