package sidecar

import "quorate/sidecar/status/history"

func (p *process) openHistory() *history.History {
	cfg := p.cfg
	return history.Open(history.Config{
		Cluster: cfg.Cluster, Region: cfg.Region, DataDir: cfg.DataDir, Conn: p.peers.Conn, Logger: p.log,
		Others: cfg.Others,
	})
}
