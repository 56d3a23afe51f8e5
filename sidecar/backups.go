package sidecar

import (
	"quorate/sidecar/consumers/archiver"
	"quorate/sidecar/host/cputuning"
	"quorate/sidecar/shard/shardlog"
	"quorate/snapshot"
)

// addArchiver gives the parts their archiver, before any of them runs.
func (p *process) addArchiver(parts *parts, images *snapshot.Server) (err error) {
	r := parts.region
	parts.archiver, err = archiver.New(archiver.Config{
		Region: p.cfg, ClusterID: parts.clusterID, Shards: r.Shards(), Images: images.ForBackups(), Busy: cputuning.Busy, Stoppages: r.Stoppages(),
		ServerVersion: p.db.ServerVersion, Registry: p.registry, Logger: p.log,
	})
	if err == nil && p.cfg.Backup.Enabled() {
		r.Shards().AddConsumer(shardlog.Reading(shardlog.Archive, parts.archiver.Consumed))
		r.Health().AddSource(parts.archiver.ReportHealth)
	}
	return err
}
