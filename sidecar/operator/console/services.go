package console

import (
	"context"
	"encoding/json"
	"sync"
	"time"

	"quorate/sidecar/consumers/archiver/archiverpb"
	"quorate/sidecar/consumers/replicationslots/slotspb"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/history"
	"quorate/sidecar/status/outage"
)

const (
	servicesWithin = 2 * time.Second // the leader is asked for the slots
	actsShown      = 8
)

// services is what runs beside replication, and what operators have done.
type services struct {
	Backups      *admin.BackupView `json:"backups"` // null: off, or not known
	BackupsError string            `json:"backups_error"`
	Slots        []slot            `json:"slots"`
	SlotsError   string            `json:"slots_error"`
	History      []history.Act     `json:"history"` // the newest last; null: not known
}

type slot struct {
	Name      string `json:"name"`
	Role      string `json:"role"`
	Shard     string `json:"shard"`
	Active    *bool  `json:"active"` // null: only the leader knows
	Behind    uint64 `json:"behind"` // entries of the log
	KeptBytes uint64 `json:"kept_bytes"`
	State     string `json:"state"`
}

func (c *Console) services(ctx context.Context) (services, error) {
	ctx, cancel := context.WithTimeout(ctx, servicesWithin)
	defer cancel()
	s := services{Slots: []slot{}}
	if c.cfg.History != nil {
		s.History = append([]history.Act{}, c.cfg.History(actsShown)...)
	}
	var asking sync.WaitGroup
	asking.Go(func() {
		var err error
		if s.Backups, err = c.backups(ctx); err != nil {
			s.BackupsError = outage.Reason(err)
		}
	})
	listed, err := c.cfg.Slots(ctx, &slotspb.ListRequest{})
	if err != nil {
		s.SlotsError = outage.Reason(err)
	}
	for _, l := range listed.GetSlots() {
		one := slot{Name: l.GetName(), Role: l.GetGrant().GetRole(), Shard: l.GetGrant().GetShard(),
			Behind: l.GetBehindSlots(), KeptBytes: l.GetKeptBytes(), State: l.GetState()}
		if listed.GetFromLeader() {
			one.Active = new(l.GetProcess() != 0)
		}
		s.Slots = append(s.Slots, one)
	}
	asking.Wait()
	return s, nil
}

// backups returns nil if they are off.
func (c *Console) backups(ctx context.Context) (*admin.BackupView, error) {
	reply, err := c.cfg.Backups(ctx, &archiverpb.StatusRequest{})
	if err != nil || len(reply.GetView()) == 0 {
		return nil, err
	}
	var view admin.BackupView
	if err := json.Unmarshal(reply.GetView(), &view); err != nil {
		return nil, err
	}
	for i, p := range view.Problems {
		view.Problems[i].Problem = outage.Plain(p.Problem)
	}
	return &view, nil
}
