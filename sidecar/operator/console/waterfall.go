package console

import (
	"context"
	"net/http"
	"strconv"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/diagnosis/diagnosispb"
)

// waterfall is one commit's way through the regions.
type waterfall struct {
	Shard  string `json:"shard"`
	Slot   uint64 `json:"slot"`
	Region string `json:"region"` // where it committed; empty: the log does not hold it
	admin.TransactionView
	Wait  *admin.WaitView `json:"wait"` // nil: no region remembers it
	Lanes []*lane         `json:"lanes"`
}

// lane is the part of one region.
type lane struct {
	Region     string             `json:"region"`
	Moments    map[string]float64 `json:"moments"`  // milliseconds since the first of any region, by the names of package recent
	ErrorMS    float64            `json:"error_ms"` // of the region's clock
	Witness    bool               `json:"witness"`
	Unanswered string             `json:"unanswered"`
}

func (c *Console) serveCommit(w http.ResponseWriter, r *http.Request) {
	shard := r.URL.Query().Get("shard")
	slot, err := strconv.ParseUint(r.URL.Query().Get("slot"), 10, 64)
	if err != nil || slot == 0 || admin.CheckShardName(shard) != nil {
		http.Error(w, "name a commit as ?shard=main&slot=4711", http.StatusBadRequest)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), diagnosis.TraceWithin+diagnosis.AllAnswersWithin)
	defer cancel()
	traced, err := c.cfg.Trace(ctx, &diagnosispb.TraceRequest{Shard: shard, Slot: slot, All: true})
	reply(w, waterfallOf(shard, slot, traced), err)
}

func waterfallOf(shard string, slot uint64, traced *diagnosispb.TraceReply) waterfall {
	entry := traced.GetEntry()
	v := waterfall{Shard: shard, Slot: slot, Region: entry.GetRegion(), TransactionView: diagnosis.TransactionViewOf(entry), Lanes: []*lane{}}
	v.TraceID, v.Wait = diagnosis.TraceID(traced), diagnosis.WaitViewOf(diagnosis.WaitOf(traced.GetPassages()))
	lanes := map[string]*lane{}
	for _, p := range traced.GetPassages() {
		l := &lane{Region: p.GetRegion(), Moments: map[string]float64{}, Witness: p.GetWitness(), Unanswered: p.GetUnanswered()}
		lanes[l.Region] = l
		v.Lanes = append(v.Lanes, l)
	}
	for _, e := range diagnosis.Timeline(v.Region, traced.GetPassages()) {
		l := lanes[e.Region]
		l.Moments[e.Moment], l.ErrorMS = milliseconds(e.After), milliseconds(e.Error)
	}
	return v
}
