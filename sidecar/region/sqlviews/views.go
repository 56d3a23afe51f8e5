// Package sqlviews publishes the state of the cluster and the newest part of each log in SQL:
// quorate.status, quorate.regions and quorate.log.
package sqlviews

import (
	"context"
	"fmt"
	"io/fs"
	"log/slog"
	"math/bits"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/clients"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/shardlog"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
	"quorate/tick"
)

// Shards are those of this region.
type Shards interface {
	WatchLeaders() *shard.LeaderWatch
	Sessions() []*shard.Session
}

// Publisher writes the views through one connection.
type Publisher struct {
	Region      *config.Config // of this region
	ClusterID   uint64
	Shards      Shards
	Session     func(context.Context, func(*pgx.Conn) error) error // lends one for a step
	Health      *health.Board
	Synchronous func() bool       // whether COMMIT was seen to wait for the sidecar
	Clients     *clients.Registry // nil: there is no gateway
	Log         *slog.Logger

	// Database is the one that Session leads to. A further one shows only main, and asks no other region.
	Database entry.Database
	Due      func() bool // whether to publish although no leader has changed; nil: each second

	conn *pgx.Conn
}

// Run keeps the SQL views current to about a second: the state of the regions, and
// the newest part of the log, packed into a few rows each time. The log costs this
// database nothing else.
func (p *Publisher) Run(ctx context.Context) error {
	v := &views{shown: make(map[*shard.Shard]*view)}
	publishing := pgserver.PeriodicCheck{What: "publish the status in SQL", Log: p.Log}
	leaders := p.Shards.WatchLeaders()
	defer leaders.Close()
	for {
		next := tick.After(time.Second) // taken first, so that a slow publication does not miss its tick and wait for another
		leaders.Mark()
		var parts []*shard.Shard
		for _, se := range p.Shards.Sessions() {
			parts = append(parts, se.Shard())
			if v.shown[se.Shard()] == nil {
				v.shown[se.Shard()] = &view{}
			}
			if p.Database != 0 {
				break
			}
		}
		states := p.statesOf(ctx, parts, v)
		err := p.Session(ctx, func(conn *pgx.Conn) error {
			if conn != p.conn { // the last publication of a lost session may have committed
				p.conn, v.history, v.clients = conn, nil, 0
				for _, shown := range v.shown {
					*shown = view{}
				}
			}
			err := p.publishOnce(ctx, parts, states, v)
			p.Health.NoteWrite(err, time.Now())
			if err == nil && p.Database == 0 {
				leaders.Published()
			}
			return publishing.Outcome(conn, err)
		})
		if ctx.Err() != nil {
			return nil
		} else if err != nil {
			return err
		}
		// A change of leader is published at once, because the hint of every refused
		// write names the leader. When hundreds of shards move, that may not take the
		// processor from opening them.
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(time.Duration(len(parts)) * pauseEach):
		}
		for due := false; !due; {
			select {
			case <-ctx.Done():
				return nil
			case <-next:
				next, due = tick.After(time.Second), p.Due == nil || p.Due()
			case <-leaders.Changed():
				due = true
			}
		}
	}
}

// views is what this connection has published.
type views struct {
	shown    map[*shard.Shard]*view
	appended bool            // to quorate.log, since it was pruned
	prune    time.Time       // not before
	history  fs.FileInfo     // the file that quorate.history shows; nil: none yet
	clients  clients.Version // up to which quorate.clients goes
}

// pruneEvery is how often quorate.log is brought down to its limits. Where that takes long,
// because the log has many rows, it is done less often: for pruneShare of the time.
const (
	pruneEvery = 5 * time.Second
	pruneShare = 0.01
)

// view is what the views show of a shard.
type view struct {
	logEnd
	state string    // without what changes all the time
	at    time.Time // when it was published
}

// restsFor is how long the state of a secondary shard that does not change is shown before
// it is published again: there may be hundreds.
const restsFor = 10 * time.Second

// pauseEach is the pause after a publication, for each shard in it.
const pauseEach = 5 * time.Millisecond

// logEnd is how far quorate.log goes.
type logEnd struct {
	next paxosgroup.Slot // 0: not known yet
	gap  bool            // entries before next are missing
}

// skip leaves out the entries before a slot.
func (l *logEnd) skip(to paxosgroup.Slot) {
	if l.next < to {
		l.next, l.gap = to, true
	}
}

// statesOf returns the states of the shards that are due. It may ask the other regions.
func (p *Publisher) statesOf(ctx context.Context, parts []*shard.Shard, v *views) (states []catalog.State) {
	var beside []*cluster.Regions
	for _, part := range parts[1:] {
		beside = append(beside, part.Peers())
	}
	cluster.AskAll(ctx, p.ClusterID, beside)
	for _, part := range parts {
		shown := v.shown[part]
		if p.Database != 0 {
			states = append(states, p.shows(part, part.LatestStatus()))
			continue
		}
		if part.IsMain() {
			states = append(states, p.shows(part, part.Status(ctx, true)))
			continue
		}
		state := p.shows(part, part.LatestStatus())
		if lasting := lastingOf(state); lasting != shown.state || time.Since(shown.at) > restsFor {
			shown.state, shown.at = lasting, time.Now()
			states = append(states, state)
		}
	}
	return states
}

func (p *Publisher) publishOnce(ctx context.Context, parts []*shard.Shard, states []catalog.State, v *views) error {
	if err := catalog.Publish(ctx, p.conn, states...); err != nil {
		for _, shown := range v.shown {
			shown.at = time.Time{}
		}
		return err
	}
	if err := p.publishLogs(ctx, parts, v); err != nil {
		return err
	}
	if err := p.publishHistory(ctx, v); err != nil {
		return err
	}
	if err := p.publishClients(ctx, v); err != nil {
		return err
	}
	if !v.appended || time.Now().Before(v.prune) {
		return nil
	}
	began := time.Now()
	if _, err := catalog.PruneLog(ctx, p.conn, p.Region.TransactionLog.MaxAge, int64(p.Region.TransactionLog.MaxBytes)); err != nil {
		return err
	}
	took := time.Since(began)
	v.prune, v.appended = time.Now().Add(max(pruneEvery, time.Duration(float64(took)/pruneShare))), false
	return nil
}

// lastingOf leaves out of a state what changes while nothing happens.
func lastingOf(s catalog.State) string {
	s.LeaseLeftSeconds = 0
	s.LogRoom = int64(bits.Len64(uint64(s.LogRoom))) // it follows the disks' free space
	s.Regions = slices.Clone(s.Regions)
	for i := range s.Regions {
		r := &s.Regions[i]
		if r.LastHeard == nil {
			r.Health = "does not answer" // the error differs each time, by the port
		}
		r.LastHeard, r.LogHolds = nil, nil
	}
	return fmt.Sprint(s)
}

// shows returns what the views show of a status.
func (p *Publisher) shows(s *shard.Shard, status admin.ClusterStatus) catalog.State {
	own := status.Own()
	state := catalog.State{
		Shard: s.Name(), Region: own.Name, Role: own.Role, Leader: status.Leader, Ballot: own.Ballot.String(),
		LeaseLeftSeconds: own.LeaseLeft.Seconds(), Chosen: uint64(own.Chosen), Applied: uint64(own.Applied),
		LagSlots: own.LagSlots, LagSeconds: own.Lag.Seconds(), Health: own.Health,
		DurabilityRegions: status.DurabilityRegions, Phase1Quorum: status.Phase1, Phase2Quorum: status.Phase2,
	}
	state.Synchronous = p.Synchronous()
	state.LogRoom = roomOfQuorum(status)
	for _, r := range status.Regions {
		region := catalog.RegionState{
			Region: r.Name, Kind: r.Kind, Role: r.Role, Chosen: uint64(r.Chosen), Applied: uint64(r.Applied),
			LagSlots: r.LagSlots, LagSeconds: r.Lag.Seconds(), Health: r.Health, HealthCodes: r.Problems.Codes(),
		}
		for _, h := range r.LogHolds {
			region.LogHolds = append(region.LogHolds, catalog.LogHold{Kind: h.Kind, Name: h.Name, After: uint64(h.After), Bytes: h.Bytes, AgeSeconds: h.AgeSeconds})
		}
		if region.Kind == "" { // never heard of
			c, _ := cluster.Configured(p.Region, r.Name)
			region.Kind = c.Kind
		}
		if r.Reachable {
			now := time.Now()
			region.LastHeard = &now
		}
		state.Regions = append(state.Regions, region)
	}
	return state
}

// roomOfQuorum returns how much of the log one transaction may take at most, as far as the regions have said.
func roomOfQuorum(status admin.ClusterStatus) int64 {
	var rooms []int64
	for _, r := range status.Regions {
		if config.Votes(r.Kind) {
			rooms = append(rooms, r.LogRoom)
		}
	}
	if rooms == nil {
		return 0
	}
	return shardlog.QuorumRoom(rooms, max(status.Phase1, status.Phase2, 1))
}

// publishLogs shows the newest entries of all logs. What could not be shown is read again
// the next time: quorate.outcome takes a commit that is missing for one that never was.
func (p *Publisher) publishLogs(ctx context.Context, parts []*shard.Shard, v *views) (err error) {
	unsaved := make(map[*logEnd]logEnd)
	defer func() {
		if err != nil {
			for end, before := range unsaved {
				*end = before
			}
		}
	}()
	var batches []catalog.LogBatch
	rows := 0
	for i, part := range parts {
		end := &v.shown[part].logEnd
		unsaved[end] = *end
		batch, err := p.newestRows(ctx, part, end)
		if err != nil {
			return err
		}
		batches, rows = append(batches, catalog.LogBatch{Shard: part.Name(), Rows: batch}), rows+len(batch)
		if rows < logRowsMax && i < len(parts)-1 {
			continue
		}
		if err := catalog.AppendLog(ctx, p.conn, batches...); err != nil {
			return err
		}
		v.appended = v.appended || rows > 0
		batches, rows = nil, 0
		clear(unsaved)
	}
	return nil
}

// newestRows returns the entries of the shard's log that are not shown yet.
func (p *Publisher) newestRows(ctx context.Context, s *shard.Shard, next *logEnd) ([]catalog.LogRow, error) {
	if next.next == 0 {
		last, err := catalog.LogEnd(ctx, p.conn, s.Name())
		if err != nil {
			return nil, err
		}
		next.next = paxosgroup.Slot(last) + 1
		next.skip(s.Group().Status().Base + 1)
		// After a crash the table is empty. Old entries are not filled in again.
		if chosen, _ := s.Group().Chosen(); chosen > logRowsMax {
			next.skip(chosen - logRowsMax)
		}
	}
	return logRows(s, p.Database, next)
}
