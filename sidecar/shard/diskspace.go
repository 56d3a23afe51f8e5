package shard

import (
	"context"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster/succession"
	"quorate/sidecar/status/health"
	"quorate/tick"
)

// roomInterval is the interval between checks for free space in a log that grows. After a failed
// attempt to hand leadership over, the next one waits for roomWait, because each
// attempt blocks writes for a moment.
const (
	roomInterval = 100 * time.Millisecond // of main; others are written less, and there may be hundreds
	roomBeside   = 500 * time.Millisecond
	roomWait     = 10 * time.Second
	roomHandOver = 5 * time.Second
)

// handOverWhileDiskFull hands leadership over while PostgreSQL has no room for what clients write,
// or this region's log has none for its next file. The rest of the last file is kept for
// commits in flight: when that is full too, this replica gives up leadership at once and
// learns no more chosen entries, so that a client still waiting in COMMIT here would wait
// until there is room. If no other region takes over, this one leads as long as it can.
func (tr *Transfers) handOverWhileDiskFull(ctx context.Context) error {
	interval := roomInterval
	if !tr.shard.IsMain() {
		interval = roomBeside
	}
	var next time.Time
	for {
		_, written := tr.shard.group.Chosen()
		if err := tick.WaitIdle(ctx, interval, written); err != nil {
			return err
		}
		if time.Now().Before(next) {
			continue
		}
		why := tr.shard.fullDisk()
		if why == "" {
			continue
		}
		st := tr.shard.group.Status()
		if st.Role != paxosgroup.Leader {
			continue
		}
		attempt, cancel := context.WithTimeout(ctx, roomHandOver)
		given := tr.transferToAny(attempt, succession.FullDisk, st.Membership, why)
		if !given && why == serverFull {
			// A hand-over writes too: it closes the fence. Clients get nothing but errors
			// here, and another region can serve them.
			tr.resignToReady(attempt, st.Membership, why)
		}
		cancel()
		if !given {
			next = time.Now().Add(roomWait)
		}
	}
}

const serverFull paxosgroup.Reason = "the disk of its PostgreSQL is full"

// resignToReady resigns to the first successor that answers that it could take over, if there is one.
func (tr *Transfers) resignToReady(ctx context.Context, among paxosgroup.Membership, why paxosgroup.Reason) {
	for _, region := range tr.decide(succession.FullDisk, among).Successors {
		if unready(tr.shard.others.Ask(ctx, region.Name, tr.shard.set.clusterID)) == "" {
			tr.shard.group.ResignTo(region.ID, why)
			return
		}
	}
}

// fullDisk says which disk keeps this region from leading well; "" if none does.
func (s *Shard) fullDisk() paxosgroup.Reason {
	if _, low := s.space.disk.Room(); low {
		return "the disk of its log is nearly full"
	}
	if len(s.set.health.Current(health.ServerDiskFull, time.Now())) > 0 {
		return serverFull
	}
	return ""
}
