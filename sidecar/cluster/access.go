package cluster

import (
	"context"
	"crypto/x509"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	grpccredentials "google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/credentials"
	"quorate/sidecar/host/link"
	"quorate/sidecar/operator/recovery/recoverypb"
)

// Access is how the regions' sidecars prove to each other who they are. What another one
// says of itself is held against its certificate. Connections without a certificate
// exist only where TLS is off or not required yet; their callers are believed.
type Access struct {
	cfg     *config.Config
	keeper  *credentials.Keeper // nil: TLS is off
	log     *slog.Logger
	members atomic.Pointer[[]paxosgroup.Member]
	callers *Callers
	dialer  link.Dialer
}

// NewAccess reads the files that the configuration names.
func NewAccess(cfg *config.Config, log *slog.Logger) (*Access, error) {
	a := &Access{cfg: cfg, log: log, callers: newCallers(cfg)}
	a.members.Store(new([]paxosgroup.Member))
	if !cfg.TLS.Enabled() {
		return a, nil
	}
	var err error
	if a.keeper, err = credentials.Open(credentials.Files{CA: cfg.TLS.CA, Cert: cfg.TLS.Cert, Key: cfg.TLS.Key}); err != nil {
		return nil, err
	}
	want := credentials.Identity{Cluster: cfg.Cluster, Region: cfg.Region}
	if is := a.keeper.Identity(); is != want {
		return nil, fmt.Errorf("tls.cert: %s belongs to %s, and this region needs one for %s", cfg.TLS.Cert, is, want)
	}
	return a, nil
}

// Keeper has this region's certificate; nil: TLS is off.
func (a *Access) Keeper() *credentials.Keeper { return a.keeper }

// Dialer opens all connections of this process to other regions.
func (a *Access) Dialer() *link.Dialer { return &a.dialer }

// Run reloads certificates when their files change, until ctx ends.
func (a *Access) Run(ctx context.Context) error {
	if a.keeper == nil {
		return nil
	}
	return a.keeper.Run(ctx, a.log)
}

// server returns what the server at listen.peer needs to know its callers.
func (a *Access) server() []grpc.ServerOption {
	if a.keeper == nil {
		return nil
	}
	return []grpc.ServerOption{
		grpc.Creds(a.keeper.ServerTransport(credentials.RegionOrInvited, a.cfg.TLS.AllowPlain, a.log)),
		grpc.UnaryInterceptor(a.checkCall), grpc.StreamInterceptor(a.checkStream),
	}
}

// client returns the credentials of connections to a region; "": to any, whose replica
// is then checked by Replica.
func (a *Access) client(region string) grpccredentials.TransportCredentials {
	if a.keeper == nil {
		return insecure.NewCredentials()
	}
	check := credentials.AnyRegion
	if region != "" {
		check = credentials.Region(region)
	}
	return a.keeper.ClientTransport(check, a.cfg.TLS.AllowPlain)
}

// Peers returns the credentials of the connections between replicas, which are compressed
// as the configuration says.
func (a *Access) Peers() grpccredentials.TransportCredentials {
	if a.keeper == nil || a.cfg.PeerCompression == config.CompressionOff {
		return a.client("")
	}
	return a.keeper.Compressed(credentials.AnyRegion, a.cfg.TLS.AllowPlain, func(to net.Addr) bool {
		return a.cfg.PeerCompression == config.CompressionOn || !credentials.Local(to)
	})
}

// SetMembers says whose the replicas are.
func (a *Access) SetMembers(m paxosgroup.Membership) {
	members := m.All()
	a.members.Store(&members)
}

// memberRegions returns the regions of the replicas.
func (a *Access) memberRegions() []string {
	var regions []string
	for _, m := range *a.members.Load() {
		regions = append(regions, m.Region)
	}
	return regions
}

// other returns the region at the other end of a connection; empty: it has no
// certificate. A region that is not on this one's list is refused, which is how one is
// shut out.
func (a *Access) other(ctx context.Context) (string, error) {
	id, ok := credentials.Of(ctx)
	if !ok {
		return "", nil
	}
	if _, listed := Configured(a.cfg, id.Region); !listed {
		if id.Region != "" {
			a.callers.note(call{region: id.Region, at: time.Now()})
		}
		return "", status.Errorf(codes.PermissionDenied, "the certificate belongs to %s, which is not in the list of regions of region %s", id, a.cfg.Region)
	}
	if err := CheckCertified(a.cfg, id.Region, credentials.CertificateOf(ctx)); err != nil {
		return "", status.Error(codes.PermissionDenied, err.Error())
	}
	return id.Region, nil
}

// CheckCertified refuses the certificate of a machine that a region had before its present one.
func CheckCertified(cfg *config.Config, region string, cert *x509.Certificate) error {
	if r := cfg.Record().Region(region); r != nil && cert.NotBefore.Unix() < r.CertifiedSince {
		return fmt.Errorf("region %s has a new machine, and this certificate is that of an earlier one", region)
	}
	return nil
}

// Replica returns the check that a replica is the one of the region at the other end of
// a stream. It is to be made for every frame: a replica that this region has not heard
// of yet, because it was away while that joined, may be any region's.
func (a *Access) Replica(stream context.Context) (func(paxosgroup.ReplicaID) error, error) {
	region, err := a.other(stream)
	if err != nil {
		return nil, err
	}
	cert := credentials.CertificateOf(stream)
	return func(id paxosgroup.ReplicaID) error {
		if region == "" {
			return nil
		}
		if err := CheckCertified(a.cfg, region, cert); err != nil {
			return status.Error(codes.PermissionDenied, err.Error())
		}
		for _, m := range *a.members.Load() {
			if m.ID == id && m.Region != region {
				return status.Errorf(codes.PermissionDenied, "replica %d belongs to region %s, and the certificate to region %s", id, m.Region, region)
			}
		}
		return nil
	}, nil
}

// checkCall holds a request against its caller's certificate: where it names a region,
// that is the caller's, and only the first region of the list makes a cluster.
func (a *Access) checkCall(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if _, enrolls := req.(*sidecarpb.EnrollRequest); enrolls {
		if id, _ := credentials.Of(ctx); id.Invited != "" {
			return handler(ctx, req) // all other calls refuse a token, which names no region
		}
	}
	switch req.(type) {
	case *recoverypb.SuccessorRequest, *sidecarpb.Greeting:
		if id, _ := credentials.Of(ctx); id.Region != "" {
			return handler(ctx, req) // these are how a region that is out of date learns of it
		}
	}
	region, err := a.other(ctx)
	if err != nil {
		return nil, err
	}
	claimed := region
	switch r := req.(type) {
	case interface{ GetRegion() string }:
		claimed = r.GetRegion()
	case *sidecarpb.PrepareRequest, *sidecarpb.ActivateRequest:
		claimed = a.cfg.Regions[0].Name
	}
	if region != "" && claimed != region {
		return nil, status.Errorf(codes.PermissionDenied, "only region %s may ask this, and the certificate belongs to region %s", claimed, region)
	}
	return handler(ctx, req)
}

// refusal says why a region that answers cannot be talked to, where certificates are the
// reason; else it is empty.
func refusal(err error) string {
	text := status.Convert(err).Message()
	if status.Code(err) == codes.PermissionDenied { // its sidecar does not know this region
		return " (" + text + ")"
	}
	for _, before := range []string{"authentication handshake failed: ", "remote error: "} {
		if _, why, found := strings.Cut(text, before); found {
			return " (" + strings.Trim(why, `"`) + ")"
		}
	}
	return ""
}

func (a *Access) checkStream(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	if _, err := a.other(stream.Context()); err != nil {
		return err
	}
	return handler(srv, stream)
}
