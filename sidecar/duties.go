package sidecar

import "quorate/sidecar/status/diagnosis"

// duties lists what would be interrupted if this region were switched off now.
func (p *process) duties(parts *parts) []string {
	duties := parts.region.Shards().StillLed()
	if n := p.gateway.Sessions(); n > 0 {
		duties = append(duties, "its gateway has "+diagnosis.Counted(n, "session")+" in a transaction")
	}
	if n := parts.images.Sending(); n > 0 {
		duties = append(duties, "it sends "+diagnosis.Counted(n, "image"))
	}
	return duties
}
