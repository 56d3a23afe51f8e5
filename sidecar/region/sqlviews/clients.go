package sqlviews

import (
	"context"

	"quorate/replication/catalog"
)

// publishClients adds the sessions that the gateways have opened since the last time to quorate.clients.
func (p *Publisher) publishClients(ctx context.Context, v *views) error {
	if p.Clients == nil {
		return nil
	}
	newer, now := p.Clients.Since(v.clients, p.Database)
	if len(newer) > 0 {
		running, err := catalog.PublishClients(ctx, p.conn, newer)
		if err != nil {
			return err
		}
		p.Clients.Prune(now, running)
	}
	v.clients = now
	return nil
}
