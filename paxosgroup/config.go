package paxosgroup

import (
	"errors"
	"fmt"
	"time"
)

// Config configures a replica. Zero values mean the default.
type Config struct {
	Group  GroupID
	ID     ReplicaID
	Region string

	HeartbeatInterval  time.Duration // default 100 ms
	TickInterval       time.Duration // Tick is called at least this often; default 10 ms
	ElectionTimeoutMin time.Duration // default 150 ms
	ElectionRoundTrips int           // default 4: election timeouts are at least that many round trips and a heartbeat
	LeaseDuration      time.Duration // that this replica grants; default 1.5 s
	ClockDriftPPMMax   int64         // bound on a clock's rate error; default 1000, -1 means none

	WindowSlotsMax int // undecided slots a leader may have; default 8192
	WindowBytesMax int // and bytes of payload; default 16 MiB. A promise carries at most about twice that
	// Limits for what may be in flight to one follower; the window adapts to the link
	// (flow.go). Default 4 × WindowSlotsMax and 2 × WindowBytesMax.
	FollowerSlotsMax int
	FollowerBytesMax int

	PreferredRegion    string // other regions wait a little longer at an election; may be empty
	Begins             bool   // until there has been a leader, only this region could be one
	HandBack           bool   // Status tells the leader when the preferred region could take over
	Seed               uint64 // seeds the replica's random numbers
	RestartedWithState bool   // the replica may have granted a lease before its restart

	// EarlierLease is how long such a lease may last, if LeaseDuration was longer then.
	EarlierLease time.Duration

	// AppliesFirst has a leader open a term after another database's only when SetApplied has reached every earlier slot.
	AppliesFirst bool
	// Unsettled reports whether the database may have commits of its own that this group's log lacks. Nil means never.
	Unsettled func() bool

	// AtRisk reports whether the replica's database may hold commits that another leader, in
	// this group or any other, is free to make void. Nil means never. See Replica.abstains.
	AtRisk func(now Instant) bool

	// Receiving reports whether bytes of a large Promise or Learn message have just arrived from a replica, for this group
	// or another. It only moves deadlines: see prolong.go. Nil means never.
	Receiving func(from ReplicaID) bool

	// Siblings returns the replicas of all groups in this process, with this one. They share their windows: see sharing.go.
	// Nil means that there are no others.
	Siblings func() []*Replica

	ranking Ranking // see SetRanking
}

func (c *Config) fillDefaults() {
	def := func(d *time.Duration, v time.Duration) {
		if *d == 0 {
			*d = v
		}
	}
	def(&c.HeartbeatInterval, 100*time.Millisecond)
	def(&c.TickInterval, 10*time.Millisecond)
	def(&c.ElectionTimeoutMin, 150*time.Millisecond)
	def(&c.LeaseDuration, 1500*time.Millisecond)
	if c.ElectionRoundTrips == 0 {
		c.ElectionRoundTrips = 4
	}
	switch c.ClockDriftPPMMax {
	case 0:
		c.ClockDriftPPMMax = 1000
	case -1:
		c.ClockDriftPPMMax = 0
	}
	if c.WindowSlotsMax == 0 {
		c.WindowSlotsMax = 8192
	}
	if c.WindowBytesMax == 0 {
		c.WindowBytesMax = 16 << 20
	}
	if c.FollowerSlotsMax == 0 {
		c.FollowerSlotsMax = 4 * c.WindowSlotsMax
	}
	if c.FollowerBytesMax == 0 {
		c.FollowerBytesMax = 2 * c.WindowBytesMax
	}
}

func (c Config) validate() error {
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if c.ID == 0 {
		bad("id: must not be zero")
	}
	if c.HeartbeatInterval <= 0 || c.TickInterval <= 0 || c.ElectionTimeoutMin <= 0 {
		bad("heartbeat interval, tick interval and election timeout: must be positive")
	}
	if c.ElectionRoundTrips < 1 {
		bad("election round trips: %d must be positive", c.ElectionRoundTrips)
	}
	if c.LeaseDuration < 3*c.HeartbeatInterval {
		bad("lease duration: %v is less than three heartbeats of %v", c.LeaseDuration, c.HeartbeatInterval)
	}
	if c.LeaseDuration > leaseMax {
		bad("lease duration: %v is more than %v", c.LeaseDuration, leaseMax)
	}
	if c.ClockDriftPPMMax < 0 || c.ClockDriftPPMMax > 100_000 {
		bad("clock drift: %d ppm is not within 0 to 100000", c.ClockDriftPPMMax)
	}
	if c.FollowerSlotsMax < 1 || c.FollowerBytesMax < 1 {
		bad("window of a follower: %d slots and %d bytes must be positive", c.FollowerSlotsMax, c.FollowerBytesMax)
	}
	if c.WindowSlotsMax < 1 || c.WindowBytesMax < 1 {
		bad("window: %d slots and %d bytes must be positive", c.WindowSlotsMax, c.WindowBytesMax)
	}
	return errors.Join(errs...)
}

// leaderLease is how long, from sending, a leader may rely on a grant that runs
// for D from receipt on a clock that may be fast, while its own may be
// slow: D(1-r)/(1+r) is never less than D(1-2r).
func (c Config) leaderLease(granted time.Duration) time.Duration {
	return granted - time.Duration(int64(granted)/1_000_000*2*c.ClockDriftPPMMax) - 1
}

// leaseReserve is the remaining time of a lease at which its holder stops relying on
// shared beats to renew it.
func (c Config) leaseReserve() time.Duration { return c.LeaseDuration / 3 }
