package admin

import (
	"fmt"
	"strings"

	"quorate/paxosgroup"
	"quorate/sidecar/status/admin/adminpb"
)

// LogHold is something that keeps a region's log above log.keep_bytes.
type LogHold struct {
	Kind       string          `json:"kind"`           // see shardlog.Kind
	Name       string          `json:"name,omitempty"` // of the region, slot or session
	After      paxosgroup.Slot `json:"after"`          // it needs the entries after this slot
	Bytes      uint64          `json:"bytes"`          // of the files that stay for it
	AgeSeconds uint64          `json:"age_seconds"`    // of the oldest entry that it needs
}

func (h LogHold) String() string {
	return fmt.Sprintf("%.1f MiB of the log, %d s old, are held by: %s", float64(h.Bytes)/(1<<20), h.AgeSeconds, strings.TrimSpace(h.Kind+" "+h.Name))
}

func logHoldsToProto(holds []LogHold) (list []*adminpb.LogHold) {
	for _, h := range holds {
		list = append(list, &adminpb.LogHold{Kind: h.Kind, Name: h.Name, After: uint64(h.After), Bytes: h.Bytes, AgeSeconds: h.AgeSeconds})
	}
	return list
}

func logHoldsFromProto(holds []*adminpb.LogHold) (list []LogHold) {
	for _, h := range holds {
		list = append(list, LogHold{Kind: h.GetKind(), Name: h.GetName(), After: paxosgroup.Slot(h.GetAfter()), Bytes: h.GetBytes(), AgeSeconds: h.GetAgeSeconds()})
	}
	return list
}
