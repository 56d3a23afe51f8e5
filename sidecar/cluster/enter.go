package cluster

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"quorate/replication/preflight"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// Enter returns this sidecar's identity once it is a member. Until then it only tells
// other sidecars who it is.
func Enter(ctx context.Context, cfg *config.Config, access *Access, member *Member, first *firstLook, say func(string)) (id Identity, err error) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		return Serve(ctx, cfg, access, func(server *grpc.Server) { sidecarpb.RegisterClusterServer(server, member) })
	})
	g.Go(func() error { return first.run(ctx) })
	g.Go(func() error {
		defer stop()
		var err error
		id, err = member.await(ctx, say)
		return err
	})
	err = g.Wait()
	return id, err
}

// firstLook determines what the database holds before the sidecar belongs to a cluster.
type firstLook struct {
	db     *pgserver.Server
	own    string // name of this region
	adopts bool   // see preflight.CheckOptions
	mu     sync.Mutex
	last   lookResult
}

type lookResult struct {
	empty   bool
	problem string // why the region cannot join yet
}

func NewFirstLook(db *pgserver.Server, own string, adopts bool) *firstLook {
	if db == nil { // a witness has no problem with its database, and no data to start from
		return &firstLook{last: lookResult{empty: true}}
	}
	return &firstLook{db: db, own: own, adopts: adopts, last: lookResult{problem: "its database has not been checked yet"}}
}

func (f *firstLook) State() (empty bool, problem string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.last.empty, f.last.problem
}

// run repeats the check until ctx ends.
func (f *firstLook) run(ctx context.Context) error {
	if f.db == nil {
		<-ctx.Done()
		return nil
	}
	for {
		r := f.look(ctx)
		f.mu.Lock()
		f.last = r
		f.mu.Unlock()
		select {
		case <-time.After(500 * time.Millisecond):
		case <-ctx.Done():
			return nil
		}
	}
}

func (f *firstLook) look(ctx context.Context) lookResult {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	conn, err := f.db.Connect(ctx, purpose.SetUp)
	if err != nil {
		return lookResult{problem: err.Error()}
	}
	defer conn.Close(context.WithoutCancel(ctx))
	if err := f.db.RequireOwner(ctx, conn, "", f.own); err != nil {
		return lookResult{problem: err.Error()}
	}
	if err := f.db.Check(ctx, conn, preflight.CheckOptions{Adopts: f.adopts}, func(preflight.Problem) {}); err != nil {
		return lookResult{problem: err.Error()}
	}
	isEmpty := f.db.Empty
	if f.adopts {
		isEmpty = f.db.AllEmpty
	}
	empty, err := isEmpty(ctx, conn)
	if err != nil {
		return lookResult{problem: err.Error()}
	}
	return lookResult{empty: empty}
}
