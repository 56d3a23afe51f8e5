package sidecar

import (
	"quorate/sidecar/consumers/archiver"
	"quorate/sidecar/consumers/replicationslots"
	"quorate/sidecar/operator/console"
	"quorate/sidecar/operator/control"
	"quorate/sidecar/operator/diagnoser"
	"quorate/sidecar/status/history"
	"quorate/tracing/recent"
)

// newConsole returns a console that shows what back and d know, and the newest acts unless acts is nil.
func newConsole(back *backend, d *diagnoser.Diagnoser, acts func(limit int) []history.Act) *console.Console {
	shards := &control.ShardsService{Serving: partOf(back, func(p *parts) *control.Placer { return p.placer })}
	backups := &archiver.Service{Serving: partOf(back, func(p *parts) *archiver.Archiver { return p.archiver })}
	slots := &replicationslots.OperatorService{Serving: partOf(back, func(p *parts) *replicationslots.Service { return p.slots })}
	cfg := console.Config{
		Region: back.cfg.Region, Regions: func() []string { return back.cfg.Names(nil) }, Feed: back.cfg.Feed.Enabled,
		Status: back.Status, Shards: shards.List, Backups: backups.Status, Slots: slots.List, History: acts,
		Events: back.events, Capacity: back.capacity, Examine: d.Examine, Trace: d.Trace, Conn: back.regions.Conn, Link: back.regions.Clients().Link,
		Commits: func() map[string]*recent.Commits {
			commits := map[string]*recent.Commits{}
			if p, err := back.serving(); err == nil {
				for _, s := range p.region.Shards().All() {
					commits[s.Name()] = s.Commits().Recent()
				}
			}
			return commits
		},
	}
	return console.New(cfg)
}
