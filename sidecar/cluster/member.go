package cluster

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
)

// Member creates, finds or rejoins the cluster, and answers the other regions
// meanwhile.
//
// A cluster is created once, with every region up, and the first region of the list
// coordinates. It gives each sidecar an identity (Prepare), and activates them only
// after all have saved theirs (Activate). So a sidecar without an identity has lost its
// disk, and no replica ever votes under its old name without its memory.
type Member struct {
	cfg     *config.Config
	dataDir string
	log     *slog.Logger
	peers   *Clients
	// Directory gets the record that a joining sidecar is told of. Set it before Enter.
	Directory *Directory
	// Database is the name of the replicated one; empty in a witness. Set it before Enter.
	Database string
	// Reserve keeps clients from writing to the empty database; nil in a witness. Set it before Enter.
	Reserve   func(context.Context) error
	reserved  bool      // Reserve has succeeded
	process   uint64    // tells this sidecar from another machine with its name
	listening time.Time // since when await has run
	outgrown  string    // the members of an existing cluster that have called meanwhile

	awaitsOthers atomic.Bool // see AwaitsOthers

	// dbState is called as long as the sidecar belongs to no cluster.
	dbState func() (empty bool, problem string)
	// join, region and transfer are set once the sidecar is a member.
	updating sync.Mutex // held over a change of the identity; taken before mu
	mu       sync.Mutex
	id       *Identity
	changed  chan struct{} // closed and replaced when id changes
	serving  Serving
	sidecarpb.UnimplementedClusterServer
}

func NewMember(cfg *config.Config, id *Identity, peers *Clients, log *slog.Logger, dbState func() (bool, string)) *Member {
	return &Member{cfg: cfg, dataDir: cfg.DataDir, log: log, peers: peers, dbState: dbState, process: rand.Uint64(), id: id, changed: make(chan struct{})}
}

func (m *Member) Serve(s Serving) {
	m.mu.Lock()
	m.serving = s
	m.mu.Unlock()
}

func (m *Member) Current() (*Identity, <-chan struct{}) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.id, m.changed
}

// Update saves, and then sets, the identity that change derives from the current one
// (nil if there is none yet). If change returns nil, nothing changes. Updates run one
// after the other, so that what one has seen still holds when it is written.
func (m *Member) Update(change func(now *Identity) (*Identity, error)) error {
	m.updating.Lock()
	defer m.updating.Unlock()
	now, _ := m.Current()
	next, err := change(now)
	if err != nil || next == nil {
		return err
	}
	if err := next.save(m.dataDir); err != nil {
		return err
	}
	m.mu.Lock()
	m.id = next
	close(m.changed)
	m.changed = make(chan struct{})
	m.mu.Unlock()
	return nil
}

// Mark changes the identity of a sidecar that has one.
func (m *Member) Mark(change func(id *Identity)) error {
	return m.Update(func(now *Identity) (*Identity, error) {
		next := *now
		change(&next)
		if reflect.DeepEqual(next, *now) {
			return nil, nil
		}
		return &next, nil
	})
}

// MarkFounded records that the region's database has been set up. If it is empty later,
// it was lost.
func (m *Member) MarkFounded() error { return m.Mark(func(id *Identity) { id.Founded = true }) }
