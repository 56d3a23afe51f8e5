package sidecar

import "quorate/sidecar/consumers/replicationslots"

// keepReplicationSlots adds the cluster's replication slots to the parts and to the gateway, after main has
// joined its group.
func (p *process) keepReplicationSlots(parts *parts) (err error) {
	parts.slots, err = replicationslots.New(replicationslots.Config{
		Region: p.cfg, ClusterID: parts.clusterID, Member: p.member, Shards: parts.region.Shards(), Remote: parts.remote,
		Database: p.db, Further: parts.region, Connect: p.gateway.Local().Connect, Snapshots: parts.region, Health: parts.region.Health(), Registry: p.registry, Logger: p.log,
	})
	if err != nil {
		return err
	}
	parts.placer.CheckSchemas = parts.slots.CheckSchemas
	parts.records.CheckLeaving = parts.slots.CheckLeaving
	if p.db != nil {
		p.gateway.Local().ServeSlots(parts.slots)
	}
	return nil
}
