package adminserver

import (
	"context"
	"net"
	"net/http"
	"net/netip"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/checks/compare/verifypb"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/consumers/archiver/archiverpb"
	"quorate/sidecar/consumers/replicationslots/slotspb"
	"quorate/sidecar/host/credentials"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/history/historypb"
)

// roles says which role a method needs. What is not listed needs RoleAdmin.
var roles = map[string]credentials.Role{
	adminpb.Admin_Status_FullMethodName:          credentials.RoleRead,
	adminpb.Admin_Leader_FullMethodName:          credentials.RoleRead,
	adminpb.Admin_Version_FullMethodName:         credentials.RoleRead,
	historypb.History_List_FullMethodName:        credentials.RoleRead,
	historypb.History_Conclude_FullMethodName:    credentials.RoleRead, // only of the caller's own act
	adminpb.Admin_Gateway_FullMethodName:         credentials.RoleRead,
	adminpb.Admin_Transfer_FullMethodName:        credentials.RoleOperate,
	adminpb.Admin_LogRead_FullMethodName:         credentials.RoleOperate, // it shows rows
	adminpb.Replay_Stops_FullMethodName:          credentials.RoleOperate,
	adminpb.Shards_List_FullMethodName:           credentials.RoleRead,
	adminpb.Shards_Transfer_FullMethodName:       credentials.RoleOperate,
	archiverpb.Backups_Status_FullMethodName:     credentials.RoleRead,
	archiverpb.Backups_Now_FullMethodName:        credentials.RoleOperate,
	slotspb.ReplicationSlots_List_FullMethodName: credentials.RoleRead,
	sidecarpb.Records_Read_FullMethodName:        credentials.RoleRead,
	sidecarpb.Records_Duties_FullMethodName:      credentials.RoleRead,
	diagnosispb.Diagnosis_Examine_FullMethodName: credentials.RoleRead,
	diagnosispb.Diagnosis_Slowest_FullMethodName: credentials.RoleRead,
	diagnosispb.Diagnosis_Trace_FullMethodName:   credentials.RoleRead, // it shows no rows
	diagnosispb.Diagnosis_Clock_FullMethodName:   credentials.RoleRead,
	verifypb.Verification_Verify_FullMethodName:  credentials.RoleOperate, // a repair needs RoleAdmin
}

// permit refuses a caller whose certificate lacks a role. A connection without one is
// there only where TLS is off or not required yet, and may do everything.
func permit(ctx context.Context, needed credentials.Role) error {
	id, ok := credentials.Of(ctx)
	if !ok || roleOf(id).Includes(needed) {
		return nil
	}
	return status.Errorf(codes.PermissionDenied, "this needs a certificate with role %s, and this one is %s", needed, id)
}

// roleOf returns the role of a caller that the server has let in. Anyone who can read this region's key on
// its machine is its administrator, because somebody must be able to recover
// when the machine with the operators' certificates is down.
func roleOf(id credentials.Identity) credentials.Role {
	if id.Region != "" {
		return credentials.RoleAdmin
	}
	return id.Role
}

// roleOrOwn accepts the holders of roles, and the certificate of this region.
func roleOrOwn(own credentials.Identity) credentials.Check {
	return func(other credentials.Identity) error {
		if other == own {
			return nil
		}
		return credentials.AnyRole(other)
	}
}

// regionFromAfar reports whether a request comes with a region's certificate from another machine.
func regionFromAfar(r *http.Request) bool {
	if r.TLS == nil {
		return false
	}
	if id, err := credentials.IdentityOf(r.TLS.PeerCertificates[0]); err == nil && id.Region == "" {
		return false
	}
	from, err := netip.ParseAddrPort(r.RemoteAddr)
	at, _ := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	return err != nil || !from.Addr().IsLoopback() && (at == nil || from.Addr().Unmap() != at.AddrPort().Addr().Unmap())
}

func neededFor(method string) credentials.Role {
	if role, ok := roles[method]; ok {
		return role
	}
	return credentials.RoleAdmin
}

func checkCall(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if err := permit(ctx, neededFor(info.FullMethod)); err != nil {
		return nil, err
	}
	return handler(ctx, req)
}

func checkStream(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	if err := permit(stream.Context(), neededFor(info.FullMethod)); err != nil {
		return err
	}
	return handler(srv, repairs{stream})
}

// repairs refuses requests to change data from those who may only compare it.
type repairs struct{ grpc.ServerStream }

func (s repairs) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	if r, ok := m.(*verifypb.VerifyRequest); ok && r.GetRepair() {
		return permit(s.Context(), credentials.RoleAdmin)
	}
	return nil
}

// mayRead reports whether the sender of a request may see the pages.
func mayRead(r *http.Request) bool {
	if r.TLS == nil {
		return true
	}
	id, err := credentials.IdentityOf(r.TLS.PeerCertificates[0])
	return err == nil && roleOf(id).Includes(credentials.RoleRead)
}
