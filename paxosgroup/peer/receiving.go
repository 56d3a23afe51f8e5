package peer

import (
	"context"

	grpcpeer "google.golang.org/grpc/peer"

	"quorate/paxosgroup"
)

// ReceivingAddr is the local address of an accepted connection that can tell whether a large message is arriving.
type ReceivingAddr interface {
	Receiving() bool
}

// receivingOn returns the address of a stream's connection, or nil if that cannot tell.
func receivingOn(stream context.Context) ReceivingAddr {
	caller, ok := grpcpeer.FromContext(stream)
	if !ok {
		return nil
	}
	addr, _ := caller.LocalAddr.(ReceivingAddr)
	return addr
}

// Receiving reports whether a large promise, or chosen entries that this replica has asked for, are arriving from a peer.
// It is paxosgroup.Config.Receiving. Without a listener whose connections have a ReceivingAddr, it always says no.
func (t *Transport) Receiving(from paxosgroup.ReplicaID) bool {
	t.mu.Lock()
	r := t.receivers[streamID{from: from, bulk: true}]
	t.mu.Unlock()
	return r != nil && r.addr != nil && r.addr.Receiving()
}
