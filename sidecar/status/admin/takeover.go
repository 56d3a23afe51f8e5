package admin

import "time"

// TakeOverLagMax is how far a follower may be behind and still count as a spare. A new leader first applies its backlog, and
// writes wait meanwhile.
const TakeOverLagMax = 10 * time.Second

// CouldTakeOver reports whether the region leads, or could lead without a long wait for its replay.
func (r RegionStatus) CouldTakeOver() bool {
	return r.CouldLead() && (r.Role == RoleLeader || r.Lag <= TakeOverLagMax)
}
