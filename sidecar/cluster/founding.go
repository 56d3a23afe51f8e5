package cluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/cluster/upgrade"
	"quorate/sidecar/host/config"
	"quorate/sidecar/status/machine"
)

// takePart turns a prepared sidecar of that cluster into a member.
func (m *Member) takePart(clusterID uint64) error {
	return m.Update(func(now *Identity) (*Identity, error) {
		switch {
		case now == nil || now.ClusterID != clusterID:
			return nil, status.Error(codes.FailedPrecondition, "not prepared for this cluster")
		case now.Life != sidecarpb.Life_LIFE_PREPARED:
			return nil, nil
		}
		member := *now
		member.Life = sidecarpb.Life_LIFE_MEMBER
		return &member, nil
	})
}

func regionNames(cfg *config.Config) []string {
	names := make([]string, len(cfg.Regions))
	for i, r := range cfg.Regions {
		names[i] = r.Name
	}
	return names
}

func regionKinds(cfg *config.Config) []string {
	kinds := make([]string, len(cfg.Regions))
	for i, r := range cfg.Regions {
		kinds[i] = cmp.Or(r.Kind, config.KindVoter)
	}
	return kinds
}

// await returns this sidecar's identity once it is a member or is joining. It creates
// or joins the cluster if necessary, and reports through say what it is waiting for.
func (m *Member) await(ctx context.Context, say func(string)) (Identity, error) {
	m.listening = time.Now()
	for {
		id, changed := m.Current()
		if id != nil && (id.Life == sidecarpb.Life_LIFE_MEMBER && id.Superseded == "" || id.Life == sidecarpb.Life_LIFE_JOINING) {
			return *id, usePermission(m.dataDir)
		}
		waiting, err := m.attempt(ctx, id)
		if err != nil {
			return Identity{}, err
		}
		say(waiting)
		select {
		case <-ctx.Done():
			return Identity{}, ctx.Err()
		case <-changed:
		case <-time.After(200 * time.Millisecond):
		}
	}
}

// AwaitsOthers reports whether this region is ready for a new cluster, and another one is not.
func (m *Member) AwaitsOthers() bool { return m.awaitsOthers.Load() }

// attempt takes one step towards membership, and returns what is still missing.
func (m *Member) attempt(ctx context.Context, id *Identity) (waiting string, err error) {
	awaitsOthers := false
	defer func() { m.awaitsOthers.Store(awaitsOthers) }()
	if id != nil && id.Superseded != "" {
		// The database belongs to this cluster, so an image may replace it.
		return m.joinRunning(ctx)
	}
	regions := m.cfg.Current().Regions
	probes := make(map[string]*sidecarpb.ProbeReply, len(regions))
	var missing []string
	var mismatch error
	for _, r := range regions {
		if r.Name == m.cfg.Region {
			empty, problem := m.dbState()
			p := &sidecarpb.ProbeReply{Region: r.Name, Life: sidecarpb.Life_LIFE_EMPTY, DatabaseEmpty: empty, DatabaseProblem: problem, LogLevelMax: catalog.LevelMax}
			if id != nil {
				p.Life, p.ClusterId, p.ReplicaId = id.Life, id.ClusterID, uint32(id.ReplicaID)
			}
			probes[r.Name] = p
			continue
		}
		p, err := m.probe(ctx, r.Name)
		if err != nil {
			if isMismatch(err) && mismatch == nil {
				mismatch = fmt.Errorf("region %s at %s: %s", r.Name, r.Peer, status.Convert(err).Message())
			}
			missing = append(missing, r.Name+refusal(err))
			continue
		}
		if p.Region != r.Name {
			mismatch = cmp.Or(mismatch, fmt.Errorf("regions: the sidecar at %s is region %q, not %q: correct its address in the configuration", r.Peer, p.Region, r.Name))
			continue
		}
		if err := upgrade.CheckRelease(r.Name, p.LogLevelMax); err != nil {
			missing = append(missing, r.Name+" ("+err.Error()+")")
			continue
		}
		if err := m.takeRecord(p); err != nil {
			return "", err
		}
		probes[r.Name] = p
	}
	if mismatch != nil && m.cfg.Record() == nil { // a record overrules the files that disagree
		return "", mismatch
	}
	if id == nil {
		if now, _ := m.Current(); now != nil { // the cluster was created during the probes, with this region
			return "", nil
		}
		if problem := m.otherDatabase(regions, probes); problem != "" {
			return problem, nil
		}
		if err := machine.Refusal(machine.Machine{Region: m.cfg.Region, Kind: m.cfg.Own().Kind}, machine.Cluster{Record: m.cfg.Record()}); err != nil {
			return "", err
		}
	}
	for _, r := range regions {
		p := probes[r.Name]
		if p == nil || p.Life != sidecarpb.Life_LIFE_MEMBER {
			continue
		}
		// The cluster exists. Prepared sidecars wait to be activated. One without an
		// identity has lost its disk.
		if id != nil {
			if id.ClusterID != p.ClusterId {
				return "", fmt.Errorf("region %s belongs to cluster %016x, this sidecar was prepared for %016x: move data_dir %s away to join as a new replica", r.Name, p.ClusterId, id.ClusterID, m.dataDir)
			}
			return "", m.takePart(p.ClusterId)
		}
		own := probes[m.cfg.Region]
		if own.DatabaseProblem != "" {
			return own.DatabaseProblem, nil
		}
		if !own.DatabaseEmpty {
			return "", errors.New("postgres.dsn: this region has no identity in the running cluster, but its database is not empty: drop it and create it empty, so that it can be seeded from another region")
		}
		if problem := m.reserve(ctx); problem != "" {
			return problem, nil
		}
		return m.joinRunning(ctx)
	}
	if m.cfg.Record() != nil { // the cluster exists, and must not be created again
		return "waiting for a member of the cluster; not reachable: " + fmt.Sprint(missing), nil
	}
	awaitsOthers = probes[m.cfg.Region].GetDatabaseProblem() == "" && slices.ContainsFunc(regions, func(r config.Region) bool {
		return probes[r.Name] == nil || probes[r.Name].GetDatabaseProblem() != ""
	})
	if len(missing) > 0 {
		return "waiting for all regions, to create the cluster; not reachable: " + fmt.Sprint(missing), nil
	}
	if m.cfg.Regions[0].Name != m.cfg.Region {
		return "waiting for region " + m.cfg.Regions[0].Name + " to create the cluster", nil
	}
	if id == nil {
		if why := m.mayNotCreate(); why != "" {
			return why, nil
		}
	}
	return m.found(ctx, id, probes)
}

// reserve keeps clients from writing to the empty database, and says why if it cannot. It precedes the request
// to join, which has no answer while no region leads.
func (m *Member) reserve(ctx context.Context) (problem string) {
	if m.Reserve == nil || m.reserved {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	if err := m.Reserve(ctx); err != nil {
		return err.Error()
	}
	m.reserved = true
	return ""
}

// otherDatabase says what is wrong if other regions have told the name of their database, and none has this region's.
func (m *Member) otherDatabase(regions []config.Region, probes map[string]*sidecarpb.ProbeReply) (problem string) {
	for _, r := range regions {
		if theirs := probes[r.Name].GetDatabase(); theirs != "" {
			found := machine.Check(machine.Machine{Region: m.cfg.Region, Database: m.Database}, machine.Cluster{Database: theirs})
			if len(found) == 0 {
				return ""
			}
			problem = found[0].Text + ": " + found[0].Fix
		}
	}
	return problem
}

// takeRecord puts the record in force that a member has answered with, if it has one.
func (m *Member) takeRecord(p *sidecarpb.ProbeReply) error {
	if len(p.Membership) == 0 {
		return nil
	}
	newest, err := paxosgroup.DecodeMembership(p.Membership)
	if err != nil {
		return fmt.Errorf("region %s: %w", p.Region, err)
	}
	return m.Directory.Take(p.ClusterId, newest)
}

// found creates the cluster. Every region has answered, and none is a member.
func (m *Member) found(ctx context.Context, id *Identity, probes map[string]*sidecarpb.ProbeReply) (string, error) {
	origin, logLevel := "", catalog.LevelMax
	for _, r := range m.cfg.Regions {
		p := probes[r.Name]
		if int(p.LogLevelMax) < catalog.LevelMax {
			logLevel = catalog.LevelMin
		}
		if p.DatabaseProblem != "" {
			return fmt.Sprintf("region %s: %s", r.Name, p.DatabaseProblem), nil
		}
		if p.DatabaseEmpty {
			continue
		}
		if origin != "" {
			return "", fmt.Errorf("the databases of regions %s and %s both hold tables: one region may start with an existing database, the others must be empty", origin, r.Name)
		}
		origin = r.Name
	}
	own := Identity{
		Cluster: m.cfg.Cluster, Region: m.cfg.Region, ReplicaID: 1, Origin: origin,
		Life: sidecarpb.Life_LIFE_PREPARED, LogLevel: logLevel,
	}
	if id != nil { // a coordinator that was interrupted continues what it began
		own.ClusterID = id.ClusterID
	} else {
		var b [8]byte
		rand.Read(b[:])
		own.ClusterID = binary.LittleEndian.Uint64(b[:])
	}
	first := firstMembership(m.cfg)
	if m.cfg.ClusterRecord {
		first.Record = config.NewRecord(m.cfg.Regions, m.cfg.Shared()).Encode()
	}
	own.Membership = paxosgroup.EncodeMembership(first)
	err := m.Update(func(now *Identity) (*Identity, error) {
		if now != nil && now.Life != sidecarpb.Life_LIFE_PREPARED {
			return nil, fmt.Errorf("this sidecar already belongs to cluster %016x", now.ClusterID)
		}
		prepared := own
		return &prepared, nil
	})
	if err != nil {
		return "", err
	}
	for i, r := range m.cfg.Regions {
		if r.Name == m.cfg.Region {
			continue
		}
		c, err := m.peers.Cluster(r.Name)
		if err != nil {
			return "", err
		}
		callCtx, cancel := context.WithTimeout(ctx, 5*time.Second)
		_, err = c.Prepare(callCtx, &sidecarpb.PrepareRequest{
			Cluster: m.cfg.Cluster, ClusterId: own.ClusterID, ReplicaId: uint32(i + 1), Membership: own.Membership, Origin: origin, LogLevel: uint32(logLevel),
		})
		cancel()
		if err != nil {
			return fmt.Sprintf("region %s does not accept its identity: %s", r.Name, status.Convert(err).Message()), nil
		}
	}
	// All have their identity on disk. A sidecar that has none from now on has lost it.
	if err := m.takePart(own.ClusterID); err != nil {
		return "", err
	}
	m.log.Info("cluster created", "cluster", m.cfg.Cluster, "cluster_id", fmt.Sprintf("%016x", own.ClusterID), "data_from", origin)
	for _, r := range m.cfg.Regions { // only to save time: a sidecar that misses this sees a member at its next probe
		if c, err := m.peers.Cluster(r.Name); err == nil && r.Name != m.cfg.Region {
			callCtx, cancel := context.WithTimeout(ctx, 2*time.Second)
			_, _ = c.Activate(callCtx, &sidecarpb.ActivateRequest{ClusterId: own.ClusterID})
			cancel()
		}
	}
	return "", nil
}

// joinRunning asks the cluster for a new replica id.
func (m *Member) joinRunning(ctx context.Context) (string, error) {
	var last error
	for _, r := range m.cfg.Current().Regions {
		if r.Name == m.cfg.Region {
			continue
		}
		c, err := m.peers.Cluster(r.Name)
		if err != nil {
			return err.Error(), nil // a newer record has removed it
		}
		callCtx, cancel := context.WithTimeout(ctx, 10*time.Second)
		reply, err := c.Join(callCtx, &sidecarpb.JoinRequest{Cluster: m.cfg.Cluster, Region: m.cfg.Region, LogLevelMax: catalog.LevelMax, Process: m.process})
		cancel()
		if err != nil {
			if !isMismatch(last) { // a refusal says more than a region that does not lead
				last = err
			}
			if p, err := m.probe(ctx, r.Name); err == nil { // the leader may have joined since the last record
				if err := m.takeRecord(p); err != nil {
					return "", err
				}
			}
			continue
		}
		m.log.Info("joining as a new replica", "replica", reply.ReplicaId)
		return "", m.Update(func(now *Identity) (*Identity, error) {
			if now != nil && now.Superseded == "" {
				return nil, nil // prepared in the meantime: the cluster was not running after all
			}
			joining := &Identity{
				Cluster: m.cfg.Cluster, ClusterID: reply.ClusterId, Region: m.cfg.Region, ReplicaID: paxosgroup.ReplicaID(reply.ReplicaId),
				Life: sidecarpb.Life_LIFE_JOINING, Membership: reply.Membership, Founded: true,
			}
			for _, p := range reply.Predecessors {
				joining.Predecessors = append(joining.Predecessors, Predecessor{ClusterID: p.ClusterId, ReplicasBelow: paxosgroup.ReplicaID(p.ReplicasBelow)})
			}
			return joining, nil
		})
	}
	return fmt.Sprintf("asking to join the running cluster: %s", status.Convert(last).Message()), nil
}

func (m *Member) probe(ctx context.Context, region string) (*sidecarpb.ProbeReply, error) {
	c, err := m.peers.Cluster(region)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	phase1, phase2 := m.cfg.Quorums()
	return c.Probe(ctx, &sidecarpb.ProbeRequest{
		Cluster: m.cfg.Cluster, Region: m.cfg.Region, Regions: regionNames(m.cfg), Kinds: regionKinds(m.cfg),
		Phase1Quorum: uint32(phase1), Phase2Quorum: uint32(phase2), LeaseDurationNs: int64(m.cfg.Consensus.LeaseDuration),
	})
}

// This code distinguishes mismatches from unreachable peers.
func isMismatch(err error) bool { return status.Code(err) == codes.FailedPrecondition }
