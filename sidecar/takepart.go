package sidecar

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"quorate/paxosgroup"
	"quorate/sidecar/checks/links"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/cputuning"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/durablelog"
	"quorate/sidecar/shard/pacing"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/snapshot"
	"quorate/tracing"
)

// takePart runs the consensus group and the database of a member.
func (p *process) takePart(ctx context.Context, id cluster.Identity) error {
	cfg, slots, log := p.cfg, p.slots, p.log
	first, err := paxosgroup.DecodeMembership(id.Membership)
	if err != nil {
		return fmt.Errorf("%s: %w", cluster.IdentityFile, err)
	}
	if err := p.directory.Take(id.ClusterID, first); err != nil {
		return err
	}
	if _, has := p.restored[mainGroup]; !has {
		if err := durablelog.Start(slots, mainGroup, paxosgroup.Base{Membership: first}); err != nil {
			return err
		}
	}
	rules, err := pacing.ParseRules(os.Getenv(pacing.Variable))
	if err != nil {
		return err
	}
	replica, err := p.startReplica(id)
	if err != nil {
		return err
	}
	tracer, err := tracing.New(ctx, tracing.Config{
		URL: cfg.Tracing.OTLP, ClusterID: fmt.Sprintf("%016x", id.ClusterID), Region: cfg.Region, SampleRatio: cfg.Tracing.SampleRatio, Logger: log,
	})
	if err != nil {
		return err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		tracer.Shutdown(ctx)
	}()

	engine := &consensus{cfg: cfg, slots: slots, replica: replica}
	parts := p.newParts(shard.Config{
		IDs: p.transactionIDs(), Profiles: p.profiles,
		Region: cfg, ClusterID: id.ClusterID, Others: p.back.regions, Clients: p.gateway.Local(), CPUs: cputuning.Process{}, Pacing: rules,
		Registry: p.registry, Tracer: tracer, Logger: log,
		Name: mainShard, Group: mainGroup, Disk: engine.diskOf(mainGroup), Shards: id.Shards, Recovered: id.Recovered, Start: engine.startGroup,
	})
	shards := parts.region.Shards()
	p.access.SetMembers(first)
	if err := engine.open(p, first, shards); err != nil {
		return err
	}
	group := engine.runner.Group(mainGroup)
	parts.join(group, p.directory, func() []string { return p.duties(parts) })
	if p.ids != nil {
		parts.keepIDs(p.ids)
	}
	parts.showProfiles(p.profiles)
	parts.records.CheckEnforcing = p.checkEnforcing
	if err := p.keepReplicationSlots(parts); err != nil {
		return err
	}
	p.registry.MustRegister(shards.Metrics())
	durablelog.RegisterMetrics(p.registry, slots, engine.runner, group)
	return p.serve(ctx, id, engine, parts)
}

// serve answers other regions and clients, and runs the groups and the region.
func (p *process) serve(ctx context.Context, id cluster.Identity, engine *consensus, parts *parts) error {
	cfg, log, shards := p.cfg, p.log, parts.region.Shards()
	images, err := snapshot.NewServer(snapshot.ServerConfig{
		Source: parts.region, HoldSchemaChanges: shards.HoldSchemaChanges, ClusterID: fmt.Sprintf("%016x", id.ClusterID), Logger: log,
	})
	if err != nil {
		return err
	}
	defer images.Close()
	parts.images = images
	if err := p.addArchiver(parts, images); err != nil {
		return err
	}
	p.back.run(parts)
	p.member.Serve(parts)
	p.gateway.Local().ServeDatabases(parts.region.Routes())
	p.gateway.FollowSchema(parts.region.SchemaChanges)
	p.gateway.Join(parts.region.Routes(), id.ClusterID)

	asked := ctx // ends when the sidecar is asked to stop; the parts below continue until it has handed over leadership
	life, end := context.WithCancel(context.WithoutCancel(ctx))
	defer end()
	g, ctx := errgroup.WithContext(life)
	g.Go(func() error {
		defer end()
		select {
		case <-asked.Done():
			// A frozen or retired region has nobody to hand over to, and must not go on serving while it tries.
			if !errors.Is(context.Cause(asked), errRecovering) {
				shards.Leave(ctx)
				p.prepareShutdown(ctx)
			}
		case <-ctx.Done():
		}
		return nil
	})
	g.Go(func() error {
		return cluster.Serve(ctx, cfg, p.access, func(server *grpc.Server) {
			sidecarpb.RegisterClusterServer(server, p.member)
			diagnosispb.RegisterDiagnosisServer(server, p.diagnose)
			engine.transport.Register(server)
			newConsole(p.back, p.diagnose, p.history.Newest).Register(server)
			images.Register(server)
			links.Register(server, p.peers)
			p.history.Register(server)
			p.recovery.Register(server)
			parts.register(server)
			sidecarpb.RegisterRecordsServer(server, p.back.records())
			sidecarpb.RegisterEnrollmentServer(server, &cluster.Enrollment{Records: parts.records, Database: p.back.Gateway().Database, TransactionID: p.transactionIDToReach,
				HBALines: p.linesToShare})
			p.gateway.Register(server)
			p.profiles.Register(server)
			if p.ids != nil {
				p.ids.Register(server)
			}
		})
	})
	g.Go(func() error { return engine.run(ctx, p.access, p.directory, log) })
	watch := links.Watch{Region: cfg, Dialer: p.access.Dialer()}
	p.registry.MustRegister(watch)
	g.Go(func() error { return watch.Run(ctx, parts.region.Health()) })
	g.Go(func() error { return p.diagnose.WatchRates(ctx) })
	g.Go(func() error { return p.profiles.Run(ctx, parts.region.Connected) })
	g.Go(func() error { return p.watchAdmission(ctx, parts) })
	g.Go(func() error { return p.proveSchema(ctx, parts) })
	g.Go(func() error { return parts.watchRegions(ctx, p.back.events) })
	g.Go(func() error { return p.recovery.Run(ctx, p.slots, parts.region) })
	g.Go(func() error { return p.gateway.Local().KeepEarlyCommits(ctx, parts.region.Routes()) })
	g.Go(func() error { return parts.run(ctx, p.db, p.member) })
	return g.Wait()
}
