package adminserver

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/http"
	"net/url"
	"testing"

	"quorate/sidecar/checks/compare/verifypb"
	"quorate/sidecar/host/credentials"
	"quorate/sidecar/status/admin/adminpb"
)

func TestWhatIsAnAct(t *testing.T) {
	for _, tc := range []struct {
		name, method string
		request      any
		want         bool
	}{
		{"transfer", adminpb.Admin_Transfer_FullMethodName, &adminpb.TransferRequest{}, true},
		{"status", adminpb.Admin_Status_FullMethodName, &adminpb.StatusRequest{}, false},
		{"reading the log", adminpb.Admin_LogRead_FullMethodName, &adminpb.LogReadRequest{}, false},
		{"member apply", adminpb.Admin_MemberApply_FullMethodName, &adminpb.MemberApplyRequest{}, true},
		{"its dry run", adminpb.Admin_MemberApply_FullMethodName, &adminpb.MemberApplyRequest{DryRun: true}, false},
		{"verify", verifypb.Verification_Verify_FullMethodName, &verifypb.VerifyRequest{}, false},
		{"verify with a repair", verifypb.Verification_Verify_FullMethodName, &verifypb.VerifyRequest{Repair: true}, true},
		{"fold", adminpb.Shards_Place_FullMethodName, &adminpb.ShardPlaceRequest{Step: "fold"}, true},
		{"a migration renews its claim", adminpb.Shards_Place_FullMethodName, &adminpb.ShardPlaceRequest{Step: "claim"}, false},
		{"a method that is listed nowhere", "/quorate.New/Change", nil, true},
	} {
		if got := isAct(tc.method, tc.request); got != tc.want {
			t.Errorf("%s: got %v", tc.name, got)
		}
	}
}

func TestRegionsCertificateCountsOnlyOnItsMachine(t *testing.T) {
	for _, tc := range []struct {
		holder  credentials.Identity
		from    string
		refused bool
	}{
		{credentials.Identity{Cluster: "c", Region: "r1"}, "127.0.0.1:1", false},
		{credentials.Identity{Cluster: "c", Region: "r1"}, "192.0.2.1:1", false},
		{credentials.Identity{Cluster: "c", Region: "r1"}, "192.0.2.2:1", true},
		{credentials.Identity{Cluster: "c", Role: credentials.RoleRead}, "192.0.2.2:1", false},
	} {
		r := &http.Request{RemoteAddr: tc.from, TLS: &tls.ConnectionState{PeerCertificates: []*x509.Certificate{{URIs: []*url.URL{tc.holder.URI()}}}}}
		r = r.WithContext(context.WithValue(t.Context(), http.LocalAddrContextKey, &net.TCPAddr{IP: net.ParseIP("192.0.2.1")}))
		if got := regionFromAfar(r); got != tc.refused {
			t.Errorf("%s from %s: refused is %v", tc.holder, tc.from, got)
		}
	}
}
