// Package diagnoser answers paxosctl doctor and paxosctl trace: for this region, and by asking the others.
package diagnoser

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/replication/pgsession"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/fanout"
	"quorate/snapshot"
)

// Config is what a Diagnoser needs of its sidecar.
type Config struct {
	Settings *config.Config
	Server   *pgserver.Server // nil in a region without a database
	Conn     func(region string) (*grpc.ClientConn, error)
	// Shards fails until the sidecar has joined the cluster.
	Shards func() (*shard.Set, error)
	// Examine examines this region. within is the time after which ctx ends.
	Examine func(ctx context.Context, within time.Duration) *diagnosispb.Report
}

// Diagnoser implements diagnosispb.DiagnosisServer, for operators and for other regions.
type Diagnoser struct {
	diagnosispb.UnimplementedDiagnosisServer
	// Scratch is held while the database in which the schema is tried is in use.
	Scratch sync.Mutex

	cfg       Config
	rates     *diagnosis.Rates
	examining chan struct{} // holds a token while the region is being examined
}

// New returns a Diagnoser, which has started nothing.
func New(cfg Config) *Diagnoser {
	return &Diagnoser{cfg: cfg, rates: diagnosis.NewRates(cfg.Settings.Current().Consensus.ClockDriftPPMMax), examining: make(chan struct{}, 1)}
}

// shards returns the region's shards, or an error for the caller of the service.
func (d *Diagnoser) shards() (*shard.Set, error) {
	set, err := d.cfg.Shards()
	if err != nil {
		return nil, status.Error(codes.Unavailable, "this sidecar has not joined the cluster yet: "+err.Error())
	}
	return set, nil
}

// Clock implements diagnosispb.DiagnosisServer.
func (*Diagnoser) Clock(context.Context, *diagnosispb.ClockRequest) (*diagnosispb.ClockReply, error) {
	return diagnosis.Now(), nil
}

// Examine implements diagnosispb.DiagnosisServer.
func (d *Diagnoser) Examine(ctx context.Context, r *diagnosispb.ExamineRequest) (*diagnosispb.ExamineReply, error) {
	within := diagnosis.Within(r)
	if !r.GetAll() {
		return &diagnosispb.ExamineReply{Reports: []*diagnosispb.Report{d.own(ctx, within)}}, nil
	}
	reports := fanout.Ask(ctx, d.cfg.Settings.Names(nil), fanout.OwnLimit, func(ctx context.Context, region string) (*diagnosispb.Report, error) {
		return d.ask(ctx, region, within), nil
	})
	return &diagnosispb.ExamineReply{Reports: reports.Values()}, nil
}

// TrySchema implements diagnosispb.DiagnosisServer.
func (d *Diagnoser) TrySchema(ctx context.Context, _ *diagnosispb.TrySchemaRequest) (*diagnosispb.TrySchemaReply, error) {
	region := d.cfg.Settings.Region
	if d.cfg.Server == nil {
		return nil, status.Errorf(codes.FailedPrecondition, "region %s has no database: ask another one with --addr", region)
	}
	if !d.Scratch.TryLock() {
		return nil, status.Errorf(codes.ResourceExhausted, "region %s is trying its schema already", region)
	}
	defer d.Scratch.Unlock()
	ctx, cancel := context.WithTimeout(ctx, diagnosis.TrySchemaWithin)
	defer cancel()
	err := d.cfg.Server.TrySchema(ctx)
	if object, ok := errors.AsType[*snapshot.ObjectError](err); ok {
		return &diagnosispb.TrySchemaReply{Findings: []*diagnosispb.Finding{{Severity: diagnosis.SeverityError, Region: region, Check: diagnosis.CheckSchema,
			Problem: "no region can be seeded: " + object.Error(), Fix: "paxosctl doctor --schema # after you have dropped or corrected that object on the leader"}}}, nil
	}
	if err != nil {
		return nil, status.Errorf(codes.Unknown, "region %s: %v", region, pgsession.RedactError(err))
	}
	return &diagnosispb.TrySchemaReply{}, nil
}

// Trace implements diagnosispb.DiagnosisServer.
func (d *Diagnoser) Trace(ctx context.Context, r *diagnosispb.TraceRequest) (*diagnosispb.TraceReply, error) {
	set, err := d.shards()
	if err != nil {
		return nil, err
	}
	s, err := set.FindForOperator(cmp.Or(r.GetShard(), admin.MainShard))
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	reply, err := findCommit(ctx, r, s.Commits().Trace, d.elsewhere)
	if err != nil {
		return nil, status.Error(codes.Unknown, err.Error())
	}
	if !r.GetAll() || len(reply.GetPassages()) == 0 {
		return reply, nil
	}
	reply.Passages = s.Commits().Passages(ctx, reply.GetPassages()[0], cmp.Or(reply.GetEntry().GetSlot(), r.GetSlot()))
	for _, p := range reply.GetPassages() {
		diagnosis.BlameRegion(p.GetWait(), p.GetRegion(), reply.GetPassages(), s.Group().Status().Membership)
	}
	return reply, nil
}

// findCommit returns what this region tells of a commit. If r is for all regions and the log
// here does not show the commit, the others are asked, and have half of the time: a witness
// may need all of it to read the large transactions in its log, which regions with a
// database need not read.
func findCommit(ctx context.Context, r *diagnosispb.TraceRequest,
	here func(context.Context, *diagnosispb.TraceRequest) (*diagnosispb.TraceReply, error),
	elsewhere func(context.Context, *diagnosispb.TraceRequest) *diagnosispb.Entry,
) (*diagnosispb.TraceReply, error) {
	ctx, cancel := context.WithTimeout(ctx, diagnosis.TraceWithin)
	defer cancel()
	if !r.GetAll() {
		return here(ctx, r)
	}
	searching, stop := context.WithTimeout(ctx, diagnosis.TraceWithin/2)
	defer stop()
	reply, err := here(searching, r)
	known := reply.GetEntry()
	if err != nil || known.GetKind() != "" {
		return reply, err
	}
	asked := &diagnosispb.TraceRequest{Shard: r.GetShard(), Slot: cmp.Or(known.GetSlot(), r.GetSlot()), Xid: r.GetXid(), Lsn: r.GetLsn()}
	e := elsewhere(ctx, asked)
	if e == nil || e.GetKind() == "" && known != nil {
		return reply, nil
	}
	own, err := here(ctx, &diagnosispb.TraceRequest{Slot: e.GetSlot()})
	if err != nil {
		return nil, err
	}
	reply.Entry, reply.Passages = e, own.GetPassages()
	return reply, nil
}

// elsewhere asks the other regions for a commit that the log does not hold here: yet, or
// any more. It returns nil if they do not know it either.
func (d *Diagnoser) elsewhere(ctx context.Context, r *diagnosispb.TraceRequest) *diagnosispb.Entry {
	entries := fanout.Ask(ctx, d.cfg.Settings.Others(), fanout.OwnLimit, func(ctx context.Context, region string) (*diagnosispb.Entry, error) {
		conn, err := d.cfg.Conn(region)
		if err != nil {
			return nil, err
		}
		reply, err := diagnosispb.NewDiagnosisClient(conn).Trace(ctx, r)
		return reply.GetEntry(), err
	})
	var newest *diagnosispb.Entry
	for _, e := range entries.Values() { // a region that does not answer knows nothing
		if e.GetSlot() > newest.GetSlot() || e.GetSlot() == newest.GetSlot() && newest.GetKind() == "" {
			newest = e
		}
	}
	return newest
}

// own examines this region. Only one examination at a time asks PostgreSQL, because each opens several sessions.
// One that gets no turn within its time reports what the sidecar knows by itself.
func (d *Diagnoser) own(ctx context.Context, within time.Duration) *diagnosispb.Report {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	select {
	case d.examining <- struct{}{}:
		defer func() { <-d.examining }()
	case <-ctx.Done():
	}
	own := d.cfg.Examine(ctx, within)
	own.Findings = append(own.Findings, d.rates.Findings(own.Region)...)
	return own
}

// WatchRates compares the rates of the other regions' clocks with this one's until ctx
// ends.
func (d *Diagnoser) WatchRates(ctx context.Context) error {
	return d.rates.Watch(ctx, func() map[string]grpc.ClientConnInterface {
		others := map[string]grpc.ClientConnInterface{}
		for _, name := range d.cfg.Settings.Others() {
			if conn, err := d.cfg.Conn(name); err == nil { // the status reports a bad address
				others[name] = conn
			}
		}
		return others
	})
}

func (d *Diagnoser) ask(ctx context.Context, region string, within time.Duration) *diagnosispb.Report {
	if region == d.cfg.Settings.Region {
		own := d.own(ctx, within)
		own.Clock = &diagnosispb.Offset{} // all others are measured from this one
		return own
	}
	conn, err := d.cfg.Conn(region)
	if err != nil {
		return diagnosis.Unexamined(region, err)
	}
	return diagnosis.Region(ctx, region, conn, within)
}
