package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/outage"
)

// Duties implements sidecarpb.RecordsServer, from any region.
func (r *Records) Duties(ctx context.Context, req *sidecarpb.DutiesRequest) (*sidecarpb.DutiesReply, error) {
	c := r.members
	if err := c.checkCluster(req.ClusterId); err != nil {
		return nil, err
	}
	if req.Name != c.cfg.Region && req.ClusterId == 0 {
		ctx, cancel := context.WithTimeout(ctx, 4*AnswerWithin)
		defer cancel()
		var reply *sidecarpb.DutiesReply
		client, err := r.client(req.Name)
		if err == nil {
			reply, err = client.Duties(ctx, &sidecarpb.DutiesRequest{ClusterId: c.clusterID, Name: req.Name})
		}
		if err != nil {
			reply = &sidecarpb.DutiesReply{Duties: []string{"it does not answer: " + outage.Reason(err)}}
		}
		return reply, nil
	}
	record := c.cfg.Record()
	if req.Name != c.cfg.Region || !record.Drained(req.Name) {
		return &sidecarpb.DutiesReply{Duties: []string{"it has not learned that it is drained"}}, nil
	}
	reply := &sidecarpb.DutiesReply{Duties: r.region.Duties()}
	if len(reply.Duties) > 0 {
		return reply, nil
	}
	// Another region may have failed since the drain was accepted.
	groups, _ := c.shards.Groups()
	roll := r.callRoll(ctx, groups)
	for i, g := range groups {
		if err := checkQuorums(g.Name, g.Group.Status().Membership, roll.answersIn(i), record.Drained); err != nil {
			reply.Duties = append(reply.Duties, "without it "+err.Error())
			break
		}
	}
	return reply, nil
}

// Duties implements sidecarpb.RecordsServer.
func (s *RecordService) Duties(ctx context.Context, req *sidecarpb.DutiesRequest) (*sidecarpb.DutiesReply, error) {
	return callRecords(ctx, s, req, (*Records).Duties)
}

// HandOver implements sidecarpb.RecordsServer, from any region.
func (r *Records) HandOver(ctx context.Context, req *sidecarpb.HandOverRequest) (*sidecarpb.HandOverReply, error) {
	c := r.members
	if err := c.checkCluster(req.ClusterId); err != nil {
		return nil, err
	}
	if req.Name != c.cfg.Region && req.ClusterId == 0 {
		client, err := r.client(req.Name)
		if err != nil {
			return nil, err
		}
		return client.HandOver(ctx, &sidecarpb.HandOverRequest{ClusterId: c.clusterID, Name: req.Name, MaxPauseNs: req.MaxPauseNs})
	}
	if req.Name != c.cfg.Region || !c.cfg.Record().Drained(req.Name) {
		return &sidecarpb.HandOverReply{}, nil // it has not learned that yet
	}
	reply, err := c.shards.HandOverDrained(ctx, time.Duration(req.MaxPauseNs))
	return reply, admin.Refusal(err)
}

// HandOver implements sidecarpb.RecordsServer.
func (s *RecordService) HandOver(ctx context.Context, req *sidecarpb.HandOverRequest) (*sidecarpb.HandOverReply, error) {
	return callRecords(ctx, s, req, (*Records).HandOver)
}

// checkDrained refuses a record under which commits would wait for a region that may be switched off.
func checkDrained(record *config.Record) error {
	var errs []error
	for _, name := range slices.DeleteFunc(slices.Clone(record.Settings.RemoteApplyRegions), func(name string) bool { return !record.Drained(name) }) {
		errs = append(errs, fmt.Errorf("commits with remote_apply would wait for region %s while it is drained: take it out of remote_apply_regions, with --set if you drain it now", name))
	}
	return errors.Join(errs...)
}
