package paxosgroup

// Memory is how much a replica holds of what others send it or make it wait for,
// with the bound of each. W and B stand for Config.WindowSlotsMax and
// WindowBytesMax.
type Memory struct {
	Slots    int // accepted and not known as chosen: 8 W, and the few with which a leader that inherited these opens
	Places   int // room for them: twice that, to the next power of two
	Bytes    int // of their payload: 2 B and an entry; a leader may inherit that, and add B of its own
	Reported int // by promises, and not proposed yet: Slots from each member
	Tail     int // kept at hand to be sent: Slots, and 512 that are chosen already
	Follower int // slots on their way to one follower, the most: Config.FollowerSlotsMax, or one Accept
	Bulk     int // bytes on their way to one follower, the most: Config.FollowerBytesMax, or one Accept
	Flights  int // Accepts on their way to one follower, the most: Config.FollowerSlotsMax
	Again    int // ranges of slots to be sent to one follower again, the most: Config.FollowerSlotsMax
	Own      int // own promises and acceptances that wait for their flush: what the log takes before it is crowded
	Reads    int // that wait: 4096
}

// Memory costs no allocation.
func (r *Replica) Memory() Memory {
	m := Memory{
		Slots: r.log.count, Places: len(r.log.places), Bytes: r.logBytes,
		Reported: len(r.lead.recovered), Tail: len(r.lead.tail.entries), Own: len(r.own), Reads: len(r.reads),
	}
	for _, p := range r.peers {
		f := &p.flow
		m.Follower, m.Bulk = max(m.Follower, f.slots), max(m.Bulk, f.bytes)
		m.Flights, m.Again = max(m.Flights, len(f.flights)), max(m.Again, len(f.again))
	}
	return m
}
