package feed

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

const (
	// silenceMax is how long a leaving server may fail to answer. The route to a lost region stays open for longer.
	silenceMax = 15 * time.Second
	// evacuationMax is how long the streams and consumers of a leaving server may take to move.
	// It is shorter than the minute for which the removal of a region waits.
	evacuationMax = 45 * time.Second
)

// ErrEvacuating says that a leaving server is moving its streams and consumers to the others.
var ErrEvacuating = errors.New("its streams and consumers are being moved")

// Departures takes the votes of servers that have left the cluster or are leaving it. Without this, a server that has
// left would count as a failed one for ever. Calls must not overlap.
type Departures struct {
	Server *Server

	leavers map[string]*leaver // by id
}

// leaver is a leaving server that is still connected.
type leaver struct {
	name         string
	since, heard time.Time
}

// RemoveOne removes one server that is neither named in keep nor connected, and returns its id; empty if there is none.
// JetStream then gives its replicas to other servers. Those named in leaving go although they are connected, while their
// votes can still decide that. They hand over what they have first, which takes several calls.
func (d *Departures) RemoveOne(ctx context.Context, now time.Time, keep []string, leaving ...string) (string, error) {
	s := d.Server
	ids, err := s.peers()
	if err != nil {
		return "", err
	}
	stay, err := d.survey(now, keep, leaving)
	if err != nil {
		return "", err
	}
	ids = slices.DeleteFunc(ids, func(id string) bool { return stay[id] })
	if len(ids) == 0 {
		return "", nil
	}
	// Those that are gone come first. The others take turns, or a stream could move back and forth between them.
	id := ids[max(0, slices.IndexFunc(ids, func(id string) bool { return d.leavers[id] == nil }))]
	if l := d.leavers[id]; l != nil {
		if err := d.handOver(ctx, now, l, stay); err != nil {
			return "", fmt.Errorf("NATS server %s keeps its vote: %w", l.name, err)
		}
	}
	if err := s.removePeer(ctx, id); err != nil {
		return "", fmt.Errorf("remove NATS server %s: %w", id, err)
	}
	return id, nil
}

// survey updates the leavers, and returns the ids of the servers that stay.
func (d *Departures) survey(now time.Time, keep, leaving []string) (map[string]bool, error) {
	routes, err := d.Server.server.Routez(nil)
	if err != nil {
		return nil, fmt.Errorf("list routes: %w", err)
	}
	stay := map[string]bool{peerID(d.Server.cfg.ServerName): true}
	for _, name := range keep {
		stay[peerID(name)] = true
	}
	leavers := map[string]*leaver{}
	for _, route := range routes.Routes {
		switch id := peerID(route.RemoteName); {
		case stay[id] || !slices.Contains(leaving, route.RemoteName):
			stay[id] = true
		case d.leavers[id] != nil:
			leavers[id] = d.leavers[id]
		default:
			leavers[id] = &leaver{name: route.RemoteName, since: now}
		}
	}
	d.leavers = leavers
	return stay, nil
}

// handOver returns nil when a leaving server may lose its vote. Removed at once, it would take along the position of
// each consumer that only it has, and the messages that the other replicas lack.
func (d *Departures) handOver(ctx context.Context, now time.Time, l *leaver, stay map[string]bool) error {
	s := d.Server
	holdings, err := s.holdingsOf(ctx, l.name)
	if err == nil || l.heard.IsZero() {
		l.heard = now
	}
	switch {
	case err != nil && now.Sub(l.heard) < silenceMax:
		return err
	case len(holdings) == 0: // or it is lost, and can hand nothing over
		return nil
	}
	overdue := now.Sub(l.since) >= evacuationMax
	for _, stream := range slices.Sorted(maps.Keys(holdings)) {
		h := holdings[stream]
		heirs := slices.DeleteFunc(slices.Clone(h.partners), func(partner string) bool { return !stay[peerID(partner)] })
		if len(heirs) == 0 { // the evacuation finds one, now or when the partner's turn comes
			overdue = false
		} else if !s.heldBy(ctx, 1, heirs, stream, h) {
			return fmt.Errorf("no server that stays has all of stream %s yet", stream)
		}
	}
	if overdue {
		s.cfg.Logger.Warn("a leaving NATS server has not moved everything in time: its consumers with one replica may lose their positions", "server", l.name)
		return nil
	}
	evacuate := server.JSApiMetaServerEvacuateRequest{Peer: peerID(l.name)}
	if err := s.askSystem(ctx, server.JSApiEvacuateServer, evacuate, &server.JSApiMetaServerEvacuateResponse{}); err != nil {
		return fmt.Errorf("move its streams and consumers: %w", err)
	}
	if now.Sub(l.since) >= evacuationMax {
		return errors.New("one of its streams still has no replica on a server that stays")
	}
	return ErrEvacuating
}

func (s *Server) removePeer(ctx context.Context, id string) error {
	err := s.askSystem(ctx, server.JSApiRemoveServer, server.JSApiMetaServerRemoveRequest{Peer: id}, &server.JSApiMetaServerRemoveResponse{})
	if ids, unknown := s.peers(); unknown == nil && !slices.Contains(ids, id) { // a server that removes itself may not answer
		return nil
	}
	return err
}
