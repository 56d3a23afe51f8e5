package console

import (
	"context"
	"encoding/json"
	"sync"
	"time"

	"google.golang.org/grpc/status"

	"quorate/sidecar/consumers/archiver/archiverpb"
	"quorate/sidecar/consumers/replicationslots/slotspb"
	"quorate/sidecar/status/history"
)

const (
	servicesWithin = 2 * time.Second // the leader is asked for the slots
	actsShown      = 8
)

// services is what runs beside replication, and what operators have done.
type services struct {
	Backups      json.RawMessage `json:"backups"` // admin.BackupView; null: off, or not known
	BackupsError string          `json:"backups_error"`
	Slots        []slot          `json:"slots"`
	SlotsError   string          `json:"slots_error"`
	History      []history.Act   `json:"history"` // the newest last; null: not known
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
		if reply, err := c.cfg.Backups(ctx, &archiverpb.StatusRequest{}); err != nil {
			s.BackupsError = status.Convert(err).Message()
		} else if len(reply.GetView()) > 0 {
			s.Backups = reply.GetView()
		}
	})
	listed, err := c.cfg.Slots(ctx, &slotspb.ListRequest{})
	if err != nil {
		s.SlotsError = status.Convert(err).Message()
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
