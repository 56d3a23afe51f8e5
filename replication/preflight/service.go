package preflight

// Effect is what a problem means for a region that is in service. A fatal problem keeps a new region from
// beginning in any case. But configuration management changes all servers at once, so whatever stops one region in
// service stops them all.
type Effect uint8

// The effects, from the mildest to the worst.
const (
	Advises   Effect = iota // quorate check and paxosctl doctor mention it
	Endangers               // the region goes on and can connect again, but may fail later; HEALTH says so, and the region campaigns last
	Looms                   // the same, but the region cannot connect again
	Stops                   // an acknowledgement could be false, so the region takes no writes from now on
)

// effects lists the checks whose failure cannot make an acknowledgement false.
var effects = map[string]Effect{
	// An invalidated replication slot confirms nothing, and its database is replaced.
	"max_slot_wal_keep_size":        Endangers,
	"idle_replication_slot_timeout": Endangers,
	// A region in service has what its stream and its replay need. The rest is for copies.
	"max_wal_senders":       Endangers,
	"max_replication_slots": Endangers,
	"replication_origins":   Endangers,

	problemFileError:          Endangers,
	problemAfterRestart:       Endangers,
	"output_plugin_libraries": Looms, // a running stream has loaded its plugin
	problemUnreadable:         Looms, // a region that is connected sets a new one back
}

// Effect returns what the problem means for a region in service.
func (p Problem) Effect() Effect {
	if effect, listed := effects[p.Name]; listed {
		return effect
	}
	if p.Fatal {
		return Stops
	}
	return Advises
}

// InService returns the problem as it concerns a region in service: it is fatal only if the region cannot connect with it.
func (p Problem) InService() Problem {
	p.Fatal = p.Effect() >= Looms
	return p
}
