package adminserver_test

import (
	"context"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/checks/compare/verifypb"
	"quorate/sidecar/host/credentials"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/sidecar/status/admin/adminserver"
	"quorate/sidecar/status/admin/admintest"
)

// verification accepts every request.
type verification struct {
	verifypb.UnimplementedVerificationServer
}

func (verification) Verify(*verifypb.VerifyRequest, grpc.ServerStreamingServer[verifypb.TableResult]) error {
	return nil
}

// TestRoles calls every method with every kind of certificate.
func TestRoles(t *testing.T) {
	dir := t.TempDir()
	ca, err := credentials.NewAuthority(dir, "c")
	if err != nil {
		t.Fatal(err)
	}
	holder := func(name string, id credentials.Identity) *credentials.Keeper {
		files, err := ca.Issue(dir, name, id, nil, time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		k, err := credentials.Open(files)
		if err != nil {
			t.Fatal(err)
		}
		return k
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	probes := l.Addr().String()
	l.Close()
	own := holder("r1", credentials.Identity{Region: "r1"})
	strict := admintest.StartWith(t, func(c *adminserver.Config) {
		c.Keeper, c.Probes = own, probes
		c.Register = func(s *grpc.Server) { verifypb.RegisterVerificationServer(s, verification{}) }
	}, "r1").Region("r1").Address
	either := admintest.StartWith(t, func(c *adminserver.Config) { c.Keeper, c.AllowPlain = own, true }, "r1").Region("r1").Address

	verify := func(repair bool) func(context.Context, *grpc.ClientConn) error {
		return func(ctx context.Context, c *grpc.ClientConn) error {
			stream, err := verifypb.NewVerificationClient(c).Verify(ctx, &verifypb.VerifyRequest{Repair: repair})
			if err == nil {
				if _, err = stream.Recv(); err == io.EOF {
					return nil
				}
			}
			return err
		}
	}
	calls := []struct {
		name  string
		needs credentials.Role
		call  func(context.Context, *grpc.ClientConn) error
	}{
		{"status", credentials.RoleRead, func(ctx context.Context, c *grpc.ClientConn) error {
			_, err := adminpb.NewAdminClient(c).Status(ctx, &adminpb.StatusRequest{})
			return err
		}},
		{"transfer", credentials.RoleOperate, func(ctx context.Context, c *grpc.ClientConn) error {
			_, err := adminpb.NewAdminClient(c).Transfer(ctx, &adminpb.TransferRequest{To: "r1"})
			return err
		}},
		{"log read", credentials.RoleOperate, func(ctx context.Context, c *grpc.ClientConn) error {
			stream, err := adminpb.NewAdminClient(c).LogRead(ctx, &adminpb.LogReadRequest{})
			if err == nil {
				if _, err = stream.Recv(); err == io.EOF {
					return nil
				}
			}
			return err
		}},
		{"verify", credentials.RoleOperate, verify(false)},
		{"verify --repair", credentials.RoleAdmin, verify(true)},
		{"member apply", credentials.RoleAdmin, func(ctx context.Context, c *grpc.ClientConn) error {
			_, err := adminpb.NewAdminClient(c).MemberApply(ctx, &adminpb.MemberApplyRequest{DryRun: true})
			return err
		}},
	}
	for _, role := range credentials.Roles() {
		k := holder(string(role), credentials.Identity{Role: role})
		conn, err := grpc.NewClient(strict, grpc.WithTransportCredentials(k.ClientTransport(credentials.AnyRegion, false)))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		for _, call := range calls {
			want := codes.OK
			if !role.Includes(call.needs) {
				want = codes.PermissionDenied
			}
			if err := call.call(t.Context(), conn); status.Code(err) != want {
				t.Errorf("%s with role %s: %v, want %v", call.name, role, err, want)
			}
		}
		for _, address := range []string{strict, either} {
			client := &http.Client{Transport: &http.Transport{TLSClientConfig: k.Client(credentials.AnyRegion)}}
			want := http.StatusOK
			if !role.Includes(credentials.RoleRead) {
				want = http.StatusForbidden
			}
			if code, err := fetch(client, "https://"+address+"/status"); err != nil || code != want {
				t.Errorf("page /status with role %s: %d, %v, want %d", role, code, err, want)
			}
			client.CloseIdleConnections()
		}
	}

	for _, tc := range []struct {
		name, url string
		want      int
	}{
		{"without a certificate", "http://" + strict + "/healthz", http.StatusBadRequest},
		{"without one where that is allowed", "http://" + either + "/status", http.StatusOK},
		{"the address for probes", "http://" + probes + "/readyz", http.StatusOK},
		{"which has metrics", "http://" + probes + "/metrics", http.StatusOK},
		{"and nothing else", "http://" + probes + "/status", http.StatusNotFound},
	} {
		if code, err := fetch(http.DefaultClient, tc.url); code != tc.want {
			t.Errorf("%s: %s answers %d, %v; want %d", tc.name, tc.url, code, err, tc.want)
		}
	}
	region, err := grpc.NewClient(strict, grpc.WithTransportCredentials(holder("r2", credentials.Identity{Region: "r2"}).ClientTransport(credentials.AnyRegion, false)))
	if err != nil {
		t.Fatal(err)
	}
	defer region.Close()
	if err := calls[0].call(t.Context(), region); status.Code(err) != codes.Unavailable {
		t.Errorf("another region's sidecar is answered %v at the admin port", err)
	}
	machine, err := grpc.NewClient(strict, grpc.WithTransportCredentials(own.ClientTransport(credentials.AnyRegion, false)))
	if err != nil {
		t.Fatal(err)
	}
	defer machine.Close()
	for _, call := range calls {
		if err := call.call(t.Context(), machine); err != nil {
			t.Errorf("%s with the region's own certificate: %v", call.name, err)
		}
	}
}

func fetch(client *http.Client, url string) (int, error) {
	response, err := client.Get(url)
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	_, err = io.Copy(io.Discard, response.Body)
	return response.StatusCode, err
}
