package tracker

// Ending says why a session must end before its server gets what the client has sent last.
type Ending int

// The endings.
const (
	// GoesOn: it need not.
	GoesOn Ending = iota
	// TypesMoved: the client looks types up whose numbers have changed since it was told of them.
	TypesMoved
	// SlotStays: it creates a replication slot that would stay behind at a change of leader.
	SlotStays
	// CalledByNumber: it calls a built-in function by its OID, past the wrapper that replicates the effect.
	CalledByNumber
	// CancelledInPart: CatchUp has left the server's transaction in another state than the client was told.
	CancelledInPart
	// TransactionLost: after the loss of its transaction it sends what a failed COMMIT would skip, or chains a transaction
	// to one that the server does not know.
	TransactionLost
	// RolesRefused: it changes roles, which its server cannot replicate.
	RolesRefused
)

// Ending returns the first reason that holds. justMoved says that the session has changed its server so recently that
// any driver may still look up the types of an earlier result.
func (t *Tracker) Ending(justMoved bool) Ending {
	switch {
	case t.types.lately && t.renumbered && (t.types.keeps || justMoved):
		return TypesMoved
	case t.options.Writes && t.usage.CreatesSlot && !t.options.ClusterSlots:
		return SlotStays
	case t.callsUnwrapped && t.options.Wrapped:
		return CalledByNumber
	case t.withdrawn.diverged:
		return CancelledInPart
	case t.doom.tangled:
		return TransactionLost
	case t.refused:
		return RolesRefused
	}
	return GoesOn
}
