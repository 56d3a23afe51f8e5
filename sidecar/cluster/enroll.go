package cluster

import (
	"context"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/credentials"
)

// Enrollment implements sidecarpb.EnrollmentServer. A new machine's public key and the certificate
// for it pass through the record, so that any region can answer, and any step can be repeated.
type Enrollment struct {
	sidecarpb.UnimplementedEnrollmentServer
	Records  *Records
	Database string // name of the replicated one; empty in a witness
	// TransactionID returns the id that a server must reach before it can lead; 0 if that is not known.
	TransactionID func() uint64
	// HBALines returns the lines of pg_hba.conf and of pg_ident.conf that every region should have. It may be nil.
	HBALines func(context.Context) (hba, ident []string)
}

// enrollWithin bounds one call.
const enrollWithin = 10 * time.Second

// Enroll implements sidecarpb.EnrollmentServer.
func (e *Enrollment) Enroll(ctx context.Context, req *sidecarpb.EnrollRequest) (*sidecarpb.EnrollReply, error) {
	ctx, cancel := context.WithTimeout(ctx, enrollWithin)
	defer cancel()
	a := applicant{name: req.Name, key: base64.StdEncoding.EncodeToString(req.PublicKey)}
	if id, ok := credentials.Of(ctx); ok && id.Invited != req.Name && id.Region != req.Name {
		return nil, status.Errorf(codes.PermissionDenied, "the certificate belongs to %s, not to region %s", id, req.Name)
	} else if id.Invited != "" {
		a.token = credentials.Fingerprint(credentials.CertificateOf(ctx).Raw)
	}
	if a.key != "" {
		if _, err := x509.ParsePKIXPublicKey(req.PublicKey); err != nil || len(req.PublicKey) > publicKeyBytesMax {
			return nil, status.Error(codes.InvalidArgument, "the public key cannot be read")
		}
	}
	var record *config.Record
	_, err := EditRecord(ctx, e.Records, false, func(now Recorded) error {
		record = now.Record
		return a.claim(record, time.Now())
	})
	if _, ok := status.FromError(err); !ok {
		err = status.Error(codes.FailedPrecondition, err.Error())
	}
	if err != nil {
		return nil, err
	}
	cfg := e.Records.members.cfg
	reply := &sidecarpb.EnrollReply{Cluster: cfg.Cluster, Record: record.Encode(), Database: e.Database, Settings: cfg.Inherited()}
	if e.TransactionID != nil {
		reply.TransactionId = e.TransactionID()
	}
	if e.HBALines != nil && a.key == "" {
		reply.HbaLines, reply.IdentLines = e.HBALines(ctx)
	}
	if a.key != "" {
		reply.Certificate, err = base64.StdEncoding.DecodeString(record.Region(a.name).Invitation.Certificate)
	}
	return reply, err
}

const publicKeyBytesMax = 1024

// applicant is a machine that asks to become a region.
type applicant struct {
	name  string
	token string // fingerprint; empty: it has none
	key   string // empty: it only asks what it would be
}

// claim checks an applicant against its invitation, and binds that to the first key.
func (a applicant) claim(record *config.Record, now time.Time) error {
	region := record.Region(a.name)
	if region == nil || region.Invitation == nil {
		return fmt.Errorf("region %s has no open invitation: it was used or withdrawn, or paxosctl member add was not run", a.name)
	}
	invitation := region.Invitation
	switch {
	case a.token == "" && (invitation.Token != "" || a.key != ""):
		return fmt.Errorf("region %s needs the token that paxosctl member add has printed", a.name)
	case a.token != invitation.Token:
		return fmt.Errorf("this token was withdrawn: region %s has a newer invitation", a.name)
	case a.token != "" && now.Unix() > invitation.Expires:
		return errors.New("this token has expired: run paxosctl member add again")
	case a.key == "":
	case invitation.Key == "":
		invitation.Key = a.key
	case invitation.Key != a.key:
		return fmt.Errorf("this token was used by another machine: if that is not yours, run paxosctl member remove %s at once", a.name)
	}
	return nil
}
