package sidecar

import (
	"errors"
	"fmt"
	"time"

	"quorate/paxosgroup"
	"quorate/paxosgroup/peer"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard/durablelog"
)

// replica is this region's identity in the consensus groups, during one start of the sidecar.
type replica struct {
	id           cluster.Identity
	member       *cluster.Member
	lives        *cluster.Lives // of all replicas, as this one knows them
	life         peer.Life      // of this one, including this start
	flushed      func([]peer.Disk) (uint64, []peer.Disk)
	timings      paxosgroup.Timings // with which the groups start
	earlierLease time.Duration      // the lease that earlier starts may have granted
}

// startReplica records this start. It fails if the replica was set back to an earlier state.
func (p *process) startReplica(id cluster.Identity) (*replica, error) {
	cfg, slots := p.cfg, p.slots
	known, err := cluster.LoadLives(cfg.DataDir)
	if err != nil {
		return nil, err
	}
	flushed := func(disks []peer.Disk) (uint64, []peer.Disk) { return durablelog.Flushed(slots, disks) }
	var past peer.Life // including this start
	var earlierLease time.Duration
	timings := timingsOf(cfg)
	err = p.member.Mark(func(id *cluster.Identity) {
		earlierLease = id.LeaseDuration
		id.LeaseDuration = max(earlierLease, timings.LeaseDuration)
		id.Began = true
		id.Start++
		earlier := peer.NoncesMax - 1
		now, disks := flushed(nil)
		id.Nonces = append([]uint64{uint64(pgserver.NewIncarnation())}, id.Nonces[:min(len(id.Nonces), earlier)]...)
		id.BeganAt = append([]uint64{now}, id.BeganAt[:min(len(id.BeganAt), earlier)]...)
		if len(disks) > 0 || len(id.BeganOn) > 0 {
			id.BeganOn = append([][]peer.Disk{disks}, id.BeganOn[:min(len(id.BeganOn), earlier)]...)
		}
		past = peer.Life{Start: id.Start, Nonces: id.Nonces, Began: id.BeganAt, BeganOn: id.BeganOn}
	})
	if err != nil {
		return nil, err
	}
	r := &replica{id: id, member: p.member, lives: known, life: past, flushed: flushed, timings: timings, earlierLease: earlierLease}
	if err := known.Meet(id.ReplicaID, past); errors.Is(err, peer.ErrSuperseded) {
		if len(cfg.Names(func(r config.Region) bool { return r.Name != cfg.Region && !r.IsGateway() })) == 0 {
			return nil, fmt.Errorf("%w, and there is no other region to join: restore the latest content of data_dir %s and of the log in %s", err, cfg.DataDir, cfg.Log.Where())
		}
		return nil, r.supersede("according to this region's own records, " + err.Error())
	} else if err != nil {
		return nil, err
	}
	return r, nil
}

// supersede returns the error that retires this replica, and records it on disk so
// that the replica is not started again.
func (r *replica) supersede(why string) error {
	return errors.Join(fmt.Errorf("%w: %s", errSuperseded, why), r.member.Mark(func(id *cluster.Identity) { id.Superseded = why }))
}
