package archiver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/consumers/archiver/archiverpb"
	"quorate/sidecar/status/admin"
)

// freshWithin bounds the reading of the store for a status. After it, what is known must do.
const freshWithin = 5 * time.Second

var errDeposed = errors.New("the region has stopped leading: repeat the command")

// Service answers paxosctl backup.
type Service struct {
	archiverpb.UnimplementedBackupsServer
	Serving func() (*Archiver, error)
}

// leader returns the service of the region that leads main, if that is another one.
func (a *Archiver) leader() (archiverpb.BackupsClient, error) {
	_, conn, err := a.cfg.Shards.Main().ToLeader()
	if conn == nil {
		return nil, fmt.Errorf("%w: see paxosctl status", cmp.Or(err, admin.ErrNoLeader))
	}
	return archiverpb.NewBackupsClient(conn), nil
}

// Status implements archiverpb.BackupsServer.
func (s *Service) Status(ctx context.Context, r *archiverpb.StatusRequest) (*archiverpb.StatusReply, error) {
	a, err := s.Serving()
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	if a.archive == nil {
		return &archiverpb.StatusReply{}, nil
	}
	switch t := a.leading(); {
	case !r.Fresh:
	case t != nil:
		ctx, cancel := context.WithTimeout(ctx, freshWithin)
		defer cancel()
		err := t.survey(ctx)
		view := a.view(time.Now())
		if err != nil {
			view.Problems = append(view.Problems, admin.ProblemView{Problem: "the store cannot be read, so this is its last known state: " + err.Error(), Fix: showLog})
		}
		return &archiverpb.StatusReply{View: encodeView(view)}, nil
	case !r.PassedOn:
		ctx, cancel := context.WithTimeout(ctx, freshWithin+exchangeWithin)
		defer cancel()
		if leader, err := a.leader(); err == nil {
			if reply, err := leader.Status(ctx, &archiverpb.StatusRequest{Fresh: true, PassedOn: true}); err == nil && len(reply.View) > 0 {
				return reply, nil
			}
		}
	}
	return &archiverpb.StatusReply{View: encodeView(a.view(time.Now()))}, nil
}

// Now implements archiverpb.BackupsServer.
func (s *Service) Now(ctx context.Context, r *archiverpb.NowRequest) (*archiverpb.NowReply, error) {
	a, err := s.Serving()
	if err == nil && a.archive == nil {
		err = fmt.Errorf("region %s: %w", a.cfg.Region.Region, errNotConfigured)
	}
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	t := a.leading()
	if t == nil {
		leader, err := a.leader()
		if err == nil && r.PassedOn {
			err = errDeposed
		}
		if err != nil {
			return nil, status.Error(codes.NotFound, err.Error()) // which paxosctl takes for no leader
		}
		return leader.Now(ctx, &archiverpb.NowRequest{LogOnly: r.LogOnly, PassedOn: true})
	}
	id, err := t.now(ctx, r.LogOnly)
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	return &archiverpb.NowReply{Image: id, View: encodeView(a.view(time.Now()))}, nil
}

// now stores the log and, unless logOnly, an image, whose id it returns.
func (t *term) now(ctx context.Context, logOnly bool) (id string, err error) {
	ctx, cancel := t.within(ctx)
	defer cancel()
	if err := t.storeLog(ctx, true); err != nil {
		return "", fmt.Errorf("archive the log: %w", err)
	}
	t.recordHoles(ctx, t.exchange(ctx))
	if logOnly {
		return "", t.survey(ctx)
	}
	if err := t.imaging.take(ctx); err != nil {
		return "", err
	}
	defer t.imaging.release()
	if id, err = t.takeImage(ctx, "an operator asked for it", true); err != nil {
		return "", fmt.Errorf("take an image: %w", err)
	}
	t.noteImageErr(nil)
	if err := t.known().logErr; err != nil {
		return "", fmt.Errorf("archive the log after image %s: %w", id, err)
	}
	return id, nil
}
