package sidecar

import (
	"context"
	"fmt"
	"log/slog"
	"net"

	"golang.org/x/sync/errgroup"

	"quorate/paxosgroup"
	"quorate/paxosgroup/peer"
	"quorate/paxosgroup/runner"
	"quorate/replication/catalog"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/upgrade"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/link"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/durablelog"
)

// consensus is the engine that runs this replica's groups, and its transport.
type consensus struct {
	cfg     *config.Config
	slots   durablelog.Log
	replica *replica

	runner     *runner.Runner
	transport  *peer.Transport
	doubt      *peer.Doubt
	met        chan struct{} // holds a token when another replica has confirmed this one's past
	superseded chan string   // brings the reason when another one has rejected it
}

func (c *consensus) diskOf(group paxosgroup.GroupID) shard.Disk {
	slots := c.slots
	return shard.Disk{
		Bytes: func() int64 { return slots.Space(group) },
		CutTo: func(bytes int64) paxosgroup.Slot { return slots.CutTo(group, bytes) },
		Kept:  func(after paxosgroup.Slot) int64 { return slots.Kept(group, after) },
		Free: func() (free, disk int64) {
			room := slots.Room(group)
			return room.Free, room.Disk
		},
		Room:      func() (full, low bool) { return durablelog.Room(slots, group) },
		Exhausted: func() bool { return slots.Room(group).Exhausted },
	}
}

func (c *consensus) groupConfig(group paxosgroup.GroupID, first paxosgroup.Membership, preferred string, handBack bool) runner.GroupConfig {
	cfg, r := c.cfg, c.replica
	return runner.GroupConfig{
		Core: paxosgroup.Config{
			Group: group, ID: r.id.ReplicaID, Region: cfg.Region,
			WindowSlotsMax: cfg.Current().Consensus.WindowSlotsMax, WindowBytesMax: int(cfg.Current().Consensus.WindowBytesMax),
			EarlierLease: r.earlierLease, AppliesFirst: true, Receiving: c.transport.Receiving,
			PreferredRegion: preferred, HandBack: handBack, Begins: group == mainGroup && r.id.Origin == cfg.Region && !r.id.Founded, Seed: uint64(pgserver.NewIncarnation()),
		}.With(r.timings),
		Bootstrap: first, // ignored once the log holds a base
	}
}

// startGroup is a shard.Starter.
func (c *consensus) startGroup(ctx context.Context, record cluster.ShardRecord) (*runner.Group, shard.Disk, error) {
	first, err := paxosgroup.DecodeMembership(record.Members)
	if err != nil {
		return nil, shard.Disk{}, err
	}
	group := paxosgroup.GroupID(record.Number)
	started, err := c.runner.AddGroup(ctx, c.groupConfig(group, first, record.Leader, true))
	return started, c.diskOf(group), err
}

// open builds the transport and the engine, with main's group.
func (c *consensus) open(p *process, first paxosgroup.Membership, shards *shard.Set) (err error) {
	cfg, log, r := c.cfg, p.log, c.replica
	c.doubt, c.met, c.superseded = peer.NewDoubt(r.id.ReplicaID), make(chan struct{}, 1), make(chan string, 1)
	c.transport, err = peer.New(peer.Config{
		ClusterID: fmt.Sprintf("%016x", r.id.ClusterID), Self: r.id.ReplicaID, Logger: log,
		Deliver: func(from paxosgroup.ReplicaID, batch []peer.GroupMessage) { c.runner.Deliver(from, batch) },
		Dial: func(ctx context.Context, address string, bulk bool) (net.Conn, error) {
			return p.access.Dialer().Dial(ctx, address, link.Use{Silence: peer.DeadAfter, Entries: !bulk})
		},
		Credentials: p.access.Peers(), Vouch: p.access.Replica,
		Life: r.life, Meet: r.lives.Meet, LeaseDuration: r.timings.LeaseDuration,
		LogLevelMax: catalog.LevelMax, Admit: upgrade.Admit,
		Flushed: r.flushed, Heard: r.lives.Heard, HeardOf: r.lives.HeardOf,
		Met: func(by paxosgroup.ReplicaID) {
			c.doubt.Confirm(by)
			select {
			case c.met <- struct{}{}:
			default:
			}
		},
		Superseded: func(by paxosgroup.ReplicaID, why string) {
			select {
			case c.superseded <- fmt.Sprintf("replica %d rejected this one: %s", by, why):
			default: // reported already
			}
		},
	})
	if err != nil {
		return err
	}
	c.slots.BeforeFlush(c.transport.LetAcceptsLeave)
	c.runner, err = runner.New(runner.Config{
		Accepted: shards.NoteAccepted,
		Log:      c.slots, Restored: p.restored, Transport: doubtful{c.transport, c.doubt}, Logger: log,
		Groups: []runner.GroupConfig{c.groupConfig(mainGroup, first, cfg.Current().PreferredLeader, cfg.Current().LeaderHandBack)},
	})
	return err
}

// run runs the groups until ctx ends, or until this replica is superseded.
func (c *consensus) run(ctx context.Context, access *cluster.Access, directory *cluster.Directory, log *slog.Logger) error {
	r, main := c.replica, c.runner.Group(mainGroup)
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return c.runner.Run(ctx) })
	g.Go(func() error { return c.transport.Run(ctx) })
	g.Go(func() error {
		select {
		case why := <-c.superseded:
			return r.supersede(why) // this ends everything that answers in this replica's name
		case <-ctx.Done():
			return nil
		}
	})
	g.Go(func() error { return c.followTimings(ctx, log) })
	g.Go(func() error { return resolve(ctx, c.doubt, c.met, main, log) })
	g.Go(func() error { return r.lives.Run(ctx, r.id.ReplicaID, r.flushed, log) })
	g.Go(func() error { return c.followMembership(ctx, main, access, directory, log) })
	return g.Wait()
}

// followMembership gives the transport the addresses of the group's members, and their
// regions, and the directory the record.
func (c *consensus) followMembership(ctx context.Context, group *runner.Group, access *cluster.Access, directory *cluster.Directory, log *slog.Logger) error {
	for {
		changed, moved := group.StatusChanged(), c.cfg.Changed()
		st := group.Status()
		if err := directory.Take(c.replica.id.ClusterID, st.Membership); err != nil {
			log.Warn("cannot keep a copy of the cluster record", "err", err)
		}
		access.SetMembers(st.Membership)
		c.transport.SetPeers(directory.Peers(st))
		select {
		case <-changed:
		case <-moved:
		case <-ctx.Done():
			return nil
		}
	}
}
