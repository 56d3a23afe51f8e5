package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"google.golang.org/grpc"

	"quorate/deploy/sandbox"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/test/cluster"
)

// quorateCluster is Quorate's contender: a sandbox with r1 leading, unless leadFrom was called.
type quorateCluster struct {
	*sandbox.Supervisor
	dir   string
	bin   string
	leads string // the region that takes the writes
	names []string
	dsns  map[string]string
}

// first is the region that should lead: the delays are counted from there.
const first = "r1"

func (b *bench) startQuorate(ctx context.Context, dir, wan string, regions int) (*quorateCluster, error) {
	return b.startQuorateAs(ctx, quorateOptions(dir, wan, regions))
}

func quorateOptions(dir, wan string, regions int) sandbox.Options {
	o := sandbox.Options{Dir: dir, Regions: &regions, WAN: &wan, Settings: map[string]string{}}
	if wan != sandbox.WANNone {
		o.Settings["peer_compression"] = "on" // as between machines
	}
	return o
}

func (b *bench) startQuorateAs(ctx context.Context, o sandbox.Options) (*quorateCluster, error) {
	return b.startQuorateAfter(ctx, o, func() error { return nil })
}

// startQuorateAfter calls prepare when the sandbox has its ports, and before any of its processes runs.
func (b *bench) startQuorateAfter(ctx context.Context, o sandbox.Options, prepare func() error) (_ *quorateCluster, err error) {
	off, none := false, ""
	o.Feed, o.OTLP, o.Jaeger = cmp.Or(o.Feed, &off), &none, &off
	settings := serverSettings()
	maps.Copy(settings, o.PostgresSettings)
	o.QuorateBin, o.PostgresBin, o.PostgresSettings = cmp.Or(o.QuorateBin, filepath.Join(b.bin, "quorate")), b.pgBin, settings
	dir := o.Dir
	if b.verbose {
		o.Progress = func(line string) { b.progress("%s", line) }
	}
	s, err := sandbox.New(ctx, o)
	if err != nil {
		return nil, err
	}
	c := &quorateCluster{Supervisor: s, dir: dir, bin: b.bin, leads: first, dsns: map[string]string{}}
	defer func() {
		if err != nil {
			c.stop()
		}
	}()
	if err := prepare(); err != nil {
		return nil, err
	}
	startCtx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	if err := s.Start(startCtx); err != nil {
		return nil, err
	}
	if err := s.AwaitReady(startCtx); err != nil {
		return nil, err
	}
	for _, r := range c.regions(ctx) {
		c.names = append(c.names, r.Region)
		c.dsns[r.Region] = r.DSN
	}
	return c, c.leadFirst(ctx)
}

func (c *quorateCluster) name() string { return "quorate" }
func (c *quorateCluster) is() string   { return "Quorate" }
func (c *quorateCluster) dsn() string  { return c.dsns[c.leads] }

// regions returns the status of all members but gateways.
func (c *quorateCluster) regions(ctx context.Context) []sandbox.RegionStatus {
	return slices.DeleteFunc(c.Status(ctx).Regions, func(r sandbox.RegionStatus) bool { return r.Kind == sandbox.KindGateway })
}

// leader returns the region that takes writes, empty if none does.
func (c *quorateCluster) leader(ctx context.Context) string {
	for _, r := range c.Status(ctx).Regions {
		if r.Writable {
			return r.Region
		}
	}
	return ""
}

// leadFirst returns when r1 leads, after transferring leadership to it if necessary.
func (c *quorateCluster) leadFirst(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if c.leader(ctx) == first {
		return nil
	}
	if err := c.awaitSuccessor(ctx, admin.MainShard, first); err != nil {
		return err
	}
	if err := c.transfer(ctx, first); err != nil {
		return err
	}
	return await(ctx, time.Minute, first+" to lead", func() error {
		if at := c.leader(ctx); at != first {
			return fmt.Errorf("%q takes writes", at)
		}
		return nil
	})
}

// awaitSuccessor returns when a region leads a shard, or its leader would hand it over to that region.
func (c *quorateCluster) awaitSuccessor(ctx context.Context, shard, region string) error {
	d, err := sandbox.Load(c.dir)
	if err != nil {
		return err
	}
	successor := cluster.Successor{Region: region}
	return await(ctx, time.Minute, region+" to be ready to lead "+shard, func() error {
		own, err := c.view(ctx, d, region, &adminpb.StatusRequest{Shard: shard})
		if err != nil {
			return err
		}
		if own.Leader == "" {
			return errors.New("it knows no leader")
		}
		all, err := c.view(ctx, d, own.Leader, &adminpb.StatusRequest{Shard: shard, All: true})
		if err != nil {
			return err
		}
		return successor.Unready(own.Leader, all)
	})
}

// view asks the sidecar of a region for a status.
func (c *quorateCluster) view(ctx context.Context, d *sandbox.Description, region string, request *adminpb.StatusRequest) (none admin.ClusterStatus, _ error) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	r, err := d.Region(region)
	if err != nil {
		return none, err
	}
	how, err := d.Transport(c.dir)
	if err != nil {
		return none, err
	}
	conn, err := grpc.NewClient(r.Address("admin"), grpc.WithTransportCredentials(how), grpc.WithNoProxy())
	if err != nil {
		return none, err
	}
	defer conn.Close()
	st, err := adminpb.NewAdminClient(conn).Status(ctx, request)
	if err != nil {
		return none, err
	}
	return admin.StatusFromProto(st), nil
}

// restartFirst starts r1 after it was killed, and returns when it leads again.
func (c *quorateCluster) restartFirst(ctx context.Context) error {
	return errors.Join(c.StartRegion(ctx, first), c.settle(ctx), c.leadFirst(ctx), c.settle(ctx))
}

// leadFrom has another region take the writes from now on.
func (c *quorateCluster) leadFrom(ctx context.Context, region string) error {
	c.leads = region
	return c.transfer(ctx, region)
}

// transfer hands leadership over, as an operator does.
func (c *quorateCluster) transfer(ctx context.Context, to string) error {
	out, err := exec.CommandContext(ctx, filepath.Join(c.bin, "paxosctl"), "leader", "transfer", "--to", to, "--dir", c.dir).CombinedOutput()
	if err != nil {
		return fmt.Errorf("paxosctl leader transfer --to %s: %w\n%s", to, err, out)
	}
	return nil
}

// settle returns when every region is up and has applied all there is.
func (c *quorateCluster) settle(ctx context.Context) error {
	return await(ctx, 3*time.Minute, "every region to catch up", func() error {
		regions := c.regions(ctx)
		var chosen uint64
		for _, r := range regions {
			chosen = max(chosen, r.Chosen)
		}
		for _, r := range regions {
			if r.Applied < chosen || !slices.Contains([]string{"leading", "following"}, r.State) {
				return fmt.Errorf("%s is %s at slot %d of %d: %s", r.Region, r.State, r.Applied, chosen, r.Health)
			}
		}
		return nil
	})
}

// decoded returns when every region has caught up, and its server has decoded what was written
// there. After a large load that keeps followers busy for longer than to apply it.
func (c *quorateCluster) decoded(ctx context.Context) error {
	if err := c.settle(ctx); err != nil {
		return err
	}
	return await(ctx, 3*time.Minute, "every server to decode its log", func() error {
		for _, name := range c.names {
			if err := exec1(ctx, c.dsns[name], "DO $$ BEGIN ASSERT (SELECT bool_and(sent_lsn > pg_current_wal_lsn() - 1000000::numeric) FROM pg_stat_replication); END $$"); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
		}
		return nil
	})
}

// vacuum vacuums the new tables in every region. PostgreSQL would do it within a minute, in
// the middle of a turn, while physical standbys get it from their primary.
func (c *quorateCluster) vacuum(ctx context.Context) error {
	if err := c.settle(ctx); err != nil {
		return err
	}
	for _, name := range c.names {
		if err := exec1(ctx, c.dsns[name], "VACUUM ANALYZE"); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return nil
}

func (c *quorateCluster) stop() {
	if err := c.Down(); err != nil {
		fmt.Fprintln(os.Stderr, "bench: take the sandbox down:", err)
	}
}
