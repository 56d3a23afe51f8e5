package patrol

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/replication/verify"
	"quorate/sidecar/checks/compare"
	"quorate/sidecar/checks/compare/verifypb"
	"quorate/sidecar/host/link"
)

const (
	// freshWithin is how long a reading waits for replay.
	freshWithin = 15 * time.Second
	// Another region may take lookWithin for its readings, and lookFactor times what this one has taken.
	lookWithin = time.Minute
	lookFactor = 10
	// readWithin bounds the readings here. A table without a key is read in one statement.
	readWithin = 2 * time.Hour
	// decideWithin is longer than package compare waits for a region.
	decideWithin = 2 * time.Minute
	// decideCost stands for the work of a comparison through the log, most of whose time is waiting.
	decideCost = 200 * time.Millisecond
	// replyMax has room for the definitions of some 100 000 tables.
	replyMax = 256 << 20
)

// openReader opens a Reader for a short time. A standing connection would be in the way of seeding and repair.
func (p *Patrol) openReader(ctx context.Context, further string) (*verify.Reader, error) {
	session := p.cfg.Shards.Main().Snapshot().Session
	if session == nil {
		return nil, errors.New("its PostgreSQL is not connected")
	}
	return verify.NewReader(ctx, func(ctx context.Context) (*pgx.Conn, error) { return compare.Connect(ctx, session.Server(), further) })
}

func (p *Patrol) awaitFresh(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, freshWithin)
	defer cancel()
	_, err := p.cfg.Shards.Fresh(ctx)
	return err
}

var errInDoubt = errors.New("it does not know yet whether all its commits are effective")

// readAll refuses while the database may show a lost commit. The region undoes such a commit by itself.
func (p *Patrol) readAll(ctx context.Context, r *verify.Reader, parts []verify.Part) ([]verify.Reading, error) {
	view := p.cfg.Doubt.View()
	readings := make([]verify.Reading, len(parts))
	for i, part := range parts {
		readings[i] = r.Read(ctx, part)
	}
	if view.Doubtful() {
		return nil, errInDoubt
	}
	return readings, nil
}

// liveDatabases implements databases. Only Look may be called by several goroutines, each for another region than
// this one.
type liveDatabases struct {
	patrol   *Patrol
	reader   *verify.Reader // nil: not open
	readerIn string         // its further database
	took     time.Duration  // by the longest reading here in this turn

	mu    sync.Mutex
	spent map[string]time.Duration // by region
}

// endTurn closes the connection to this region's server.
func (d *liveDatabases) endTurn() {
	if d.reader != nil {
		d.reader.Close()
	}
	d.reader, d.took = nil, 0
}

func (d *liveDatabases) spend(region string, work time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.spent == nil {
		d.spent = map[string]time.Duration{}
	}
	d.spent[region] += work
}

func (d *liveDatabases) Spent() (longest time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, work := range d.spent {
		longest = max(longest, work)
	}
	clear(d.spent)
	return longest
}

// here reads a further database of this region, or its first one.
func (d *liveDatabases) here(ctx context.Context, further string, read func(context.Context, *verify.Reader) error) (err error) {
	ctx, cancel := context.WithTimeout(ctx, readWithin)
	defer cancel()
	began := time.Now()
	if d.reader != nil && d.readerIn != further {
		d.reader.Close()
		d.reader = nil
	}
	if d.reader == nil {
		if d.reader, err = d.patrol.openReader(ctx, further); err != nil {
			return err
		}
		d.readerIn = further
	}
	err = read(ctx, d.reader)
	d.took = max(d.took, time.Since(began))
	d.spend(d.patrol.cfg.Region.Region, d.reader.Cost(ctx, time.Since(began)))
	if err != nil { // the connection may be lost
		d.reader.Close()
		d.reader = nil
	}
	return err
}

func (d *liveDatabases) Further() (names []string) {
	for _, one := range d.patrol.cfg.Database.Databases() {
		names = append(names, one.Name)
	}
	return names
}

func (d *liveDatabases) Tables(ctx context.Context, further string) (tables []verify.Table, err error) {
	err = d.here(ctx, further, func(ctx context.Context, r *verify.Reader) error {
		tables, err = r.Tables(ctx)
		return err
	})
	return tables, err
}

func (d *liveDatabases) Next(ctx context.Context, t verify.Table, after []string, rowsMax int) (p verify.Part, err error) {
	err = d.here(ctx, t.Database, func(ctx context.Context, r *verify.Reader) error {
		p, err = r.Next(ctx, t, after, rowsMax)
		return err
	})
	return p, err
}

func (d *liveDatabases) Look(ctx context.Context, region string, parts ...verify.Part) (readings []verify.Reading, err error) {
	cfg := &d.patrol.cfg
	if region == cfg.Region.Region {
		if err := d.patrol.awaitFresh(ctx); err != nil { // other regions may lead shards
			return nil, err
		}
		err = d.here(ctx, parts[0].In(), func(ctx context.Context, r *verify.Reader) error {
			readings, err = d.patrol.readAll(ctx, r, parts)
			return err
		})
		return readings, err
	}
	content, err := json.Marshal(parts)
	if err != nil {
		return nil, err
	}
	conn, err := cfg.Shards.Main().Peers().Conn(region)
	if err != nil {
		return nil, err
	}
	client := verifypb.NewPatrolClient(link.Patient(conn, lookWithin+lookFactor*d.took))
	reply, err := client.Look(ctx, &verifypb.LookRequest{ClusterId: cfg.ClusterID, Parts: content}, grpc.MaxCallRecvMsgSize(replyMax))
	if status.Code(err) == codes.DeadlineExceeded {
		d.spend(region, d.took) // not the whole time: a region that was cut off has done nothing
	}
	if err != nil {
		return nil, plainly(err)
	}
	d.spend(region, time.Duration(reply.CostNs))
	if err := json.Unmarshal(reply.Readings, &readings); err != nil {
		return nil, fmt.Errorf("decode its readings: %w", err)
	}
	if len(readings) != len(parts) {
		return nil, fmt.Errorf("it has given %d readings for %d parts", len(readings), len(parts))
	}
	return readings, nil
}

// plainly turns the error of a call into words for operators.
func plainly(err error) error {
	switch status.Code(err) {
	case codes.Unavailable, codes.DeadlineExceeded:
		return errors.New("it does not answer")
	}
	return errors.New(status.Convert(err).Message())
}

func (d *liveDatabases) Decide(ctx context.Context, p verify.Part) (leader string, regions []*verifypb.RegionResult, err error) {
	log := d.patrol.cfg.Shards.Main().Name()
	if p.Table != nil && p.In() == "" {
		err = d.here(ctx, "", func(ctx context.Context, r *verify.Reader) error {
			log, err = r.Log(ctx, p.Table)
			return err
		})
		if err != nil {
			return "", nil, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, decideWithin)
	defer cancel()
	d.spend(d.patrol.cfg.Region.Region, decideCost)
	return d.patrol.cfg.Comparer.Decide(ctx, log, p)
}

func (d *liveDatabases) SchemaChanges() uint64 { return d.patrol.cfg.Database.SchemaChanges() }
