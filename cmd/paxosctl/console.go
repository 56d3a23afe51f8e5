package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/credentials/insecure"

	"quorate/deploy/sandbox"
	"quorate/sidecar/operator/console"
	"quorate/sidecar/status/admin"
)

func consoleCommand(a *addressing) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "console",
		Short: "Show the cluster live in a browser",
		Long: `Serve the sidecars' console on this machine, until Ctrl-C, and print its address. The
browser needs no certificate: paxosctl presents the operator's. The console only reads, and
shows no rows. While it runs, every user of this machine can open it.`,
		Example: `  paxosctl console
  paxosctl console --listen 127.0.0.1:7470 --jaeger https://jaeger.example.com`,
		Args: usage(cobra.NoArgs),
	}
	a.addFlags(cmd)
	listen := cmd.Flags().String("listen", "127.0.0.1:0", "loopback `host:port` to serve at; port 0 is any free one")
	jaeger := cmd.Flags().String("jaeger", "", "`URL` of Jaeger's UI, for links to traces (default: the sandbox's)")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if host, _, err := net.SplitHostPort(*listen); err != nil || !isLoopback(host) {
			return coded(exitUsage, "--listen %s: give a loopback address such as 127.0.0.1:7470, because the console asks for no password there; from another machine, use ssh -L", *listen)
		}
		if u, err := url.Parse(*jaeger); *jaeger != "" && (err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "") {
			return coded(exitUsage, "--jaeger %s: give a URL such as http://127.0.0.1:16686", *jaeger)
		}
		endpoints, err := a.endpoints(cmd)
		if err != nil {
			return err
		}
		v, err := a.view(cmd, first)
		if err != nil { // says what is wrong with the address or the certificate
			return err
		}
		if len(endpoints) == 1 {
			endpoints[0].Name = v.Region
		}
		listener, err := net.Listen("tcp", *listen)
		if err != nil {
			return fmt.Errorf("--listen: %w", err)
		}
		handler, disconnect := consoleProxy(cmd, a, endpoints, *jaeger).Handler()
		defer disconnect()
		server := &http.Server{Handler: handler, ReadHeaderTimeout: 10 * time.Second, IdleTimeout: time.Minute}
		defer context.AfterFunc(cmd.Context(), func() { server.Close() })()
		fmt.Fprintf(cmd.OutOrStdout(), "http://%s%s\n", listener.Addr(), console.Path)
		if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			return err
		}
		return nil
	}
	return cmd
}

// consoleProxy returns a proxy whose page shows commands as they are typed here.
func consoleProxy(cmd *cobra.Command, a *addressing, endpoints []endpoint, jaeger string) *console.Proxy {
	in := endpoints[0].in
	p := &console.Proxy{
		Credentials: endpoints[0].how,
		Viewer:      console.Viewer{Jaeger: strings.TrimSuffix(jaeger, "/"), Sandbox: in != nil, Places: map[string]string{}},
		Doctor: func(context.Context) ([]admin.FindingView, error) {
			v, err := examine(cmd, a, false, console.ExamineWithin)
			return v.Findings, err
		},
	}
	if p.Credentials == nil {
		p.Credentials = insecure.NewCredentials()
	}
	for _, e := range endpoints {
		p.Sidecars = append(p.Sidecars, console.Sidecar{Region: e.Name, Address: e.Admin})
	}
	p.Viewer.Program, p.Viewer.Flags, _ = strings.Cut(again(cmd, "paxosctl status"), " status")
	if in == nil {
		return p
	}
	for i, r := range in.Regions {
		p.Viewer.Places[r.Name] = sandbox.Place(in.WAN, i)
	}
	if in.Jaeger && jaeger == "" {
		p.Viewer.Jaeger = "http://127.0.0.1:" + strconv.Itoa(in.JaegerPorts["query"])
	}
	return p
}
